/**
 * Compares an idle Raft group per tenant, in the key-value example, with a key prefix
 * per tenant in one etcd cluster.
 *
 * @module
 */
import process from "node:process";
import { watchCpu } from "./load.ts";
import { CLIENTS, killLeader, memoryOf, newWriter } from "./members.ts";
import { type Context, type Target, withServer } from "./servers.ts";
import { type Cell, spread, sum, type Table } from "./stats.ts";
import { startEtcd, startExample, type Subject } from "./subjects.ts";
import { sleep, until } from "../tests/support/waiting.ts";

const ETCD = "etcd";
/** The lower ids belong to the example's own groups. */
const FIRST_TENANT = 1_000;
/** Outlasts the garbage collections after the last write. */
const REST_MS = 35_000;
/** Each host compares the states of at most two written groups per second. */
const STATE_CHECKS_MS = 180_000;

function tenantCount({ isQuick }: Context): number {
  return isQuick ? 20 : 1_000;
}

/**
 * Measures what idle tenants cost, and how long it takes to write to all of them
 * before and after a member is killed. It reads `/proc`, so it needs Linux.
 */
export async function measureIdleGroups(context: Context): Promise<Table[]> {
  if (process.platform !== "linux") return [];
  const tenants = tenantCount(context);
  const rows: Cell[][] = [];
  for (const { name, start } of tenantServers(context)) {
    let idleCosts: Cell[] = [];
    const healthyMs: number[] = [];
    const failoverMs: number[] = [];
    for (let round = 0; round < context.rounds; round++) {
      await withServer(context, start, async (subject) => {
        const writeToAll = () =>
          forEachTenant(tenants, (client) => {
            const write = newWriter(subject, client);
            return (tenant) => write("key", tenant);
          });
        await writeToAll();
        healthyMs.push(await writeToAll());
        // Resting takes too long to repeat in every round.
        if (round === 0) {
          const restMs = REST_MS + (name === ETCD ? 0 : STATE_CHECKS_MS);
          await sleep(context.isQuick ? 0 : restMs);
          idleCosts = await measureIdle(context, subject);
        }
        // A quiesced group is the usual case, and quiescing takes a second.
        await sleep(2_000);
        await killLeader(subject);
        failoverMs.push(await writeToAll());
      });
    }
    rows.push([
      name,
      tenants,
      ...idleCosts,
      spread(healthyMs),
      spread(failoverMs),
    ]);
  }
  return [{
    title: "Idle groups",
    head: [
      ...["server", "tenants", "idle: % of a core", "MiB per member"],
      ...["ms to write to all", "the same after a kill"],
    ],
    rows,
  }];
}

/** Returns the CPU load of all members together, and the memory of each. */
async function measureIdle(
  { seconds }: Context,
  subject: Subject,
): Promise<Cell[]> {
  const usedMs = watchCpu(subject.pids);
  const ms = 2_000 * seconds;
  await sleep(ms);
  return [100 * sum(usedMs()) / ms, memoryOf(subject)];
}

function tenantServers(context: Context): Target[] {
  const start = async (directory: string) => {
    const subject = await startExample(context.runtime, directory);
    await createGroups(subject, tenantCount(context));
    return subject;
  };
  const peers = context.withPeers ? [{ name: ETCD, start: startEtcd }] : [];
  return [{ name: "Balsa", start }, ...peers];
}

async function createGroups(
  { ports }: Subject,
  tenants: number,
): Promise<void> {
  await forEachTenant(tenants, (client) => async (clusterId) => {
    const url = `http://127.0.0.1:${ports[client % ports.length]}/clusters`;
    const body = JSON.stringify({ clusterId });
    // A busy catalog refuses some calls, and the route is safe to retry.
    await until(async () => {
      const response = await fetch(url, { method: "POST", body });
      await response.arrayBuffer();
      return response.ok;
    }, { what: `create group ${clusterId}`, everyMs: 100 });
  });
}

/** Lets concurrent clients share the tenants. Returns the duration in ms. */
async function forEachTenant(
  tenants: number,
  newClient: (client: number) => (tenant: number) => Promise<void>,
): Promise<number> {
  const startedAt = performance.now();
  let next = 0;
  await Promise.all(Array.from({ length: CLIENTS }, async (_, client) => {
    const visit = newClient(client);
    while (next < tenants) await visit(FIRST_TENANT + next++);
  }));
  return performance.now() - startedAt;
}
