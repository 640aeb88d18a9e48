/**
 * Measures two properties of a cluster: the memory that each member needs, and
 * how long no write succeeds after the leader was killed.
 *
 * @module
 */
import process from "node:process";
import { readResidentBytes } from "./processes.ts";
import { KEY_LENGTH } from "./requests.ts";
import {
  type Context,
  grpcServers,
  httpServer,
  sendLoad,
  type Target,
  VALUE_BYTES,
  withServer,
} from "./servers.ts";
import {
  type Cell,
  formatCell,
  type Spread,
  spread,
  type Table,
} from "./stats.ts";
import type { Api, Subject } from "./subjects.ts";
import { sleep, until } from "../tests/support/waiting.ts";

const WRITERS = 256;
const MIB = 1 << 20;
const MANY_WRITES = 500_000;

/**
 * Measures the memory before and after many writes of new keys, and after a
 * time without requests. Also counts the elections during the writes: a healthy
 * leader must not be replaced. Only Linux provides the memory of other processes.
 */
export async function measureMemory(context: Context): Promise<Table[]> {
  if (process.platform !== "linux") return [];
  const writes = context.isQuick ? MANY_WRITES / 50 : MANY_WRITES;
  const idleSeconds = context.isQuick ? 2 : 10;
  const rows: Cell[][] = [];
  for (const { name, start } of comparedServers(context)) {
    await withServer(context, start, async (subject) => {
      const before = memoryOf(subject);
      const { term } = await subject.leader();
      const { failures, perSecond } = await sendLoad(subject, {
        work: "write",
        inFlight: WRITERS,
        valueBytes: VALUE_BYTES,
        warmupSeconds: 0,
        seconds: 3_600,
        requests: writes,
        run: 0,
      });
      const after = memoryOf(subject);
      const elections = (await subject.leader()).term - term;
      await sleep(1_000 * idleSeconds);
      const idle = memoryOf(subject);
      const perKey = (after.median - before.median) * MIB / writes;
      const overhead = Math.round(perKey - KEY_LENGTH - VALUE_BYTES);
      rows.push([
        ...[name, before, after, idle, overhead],
        ...[Math.round(perSecond), elections, failures],
      ]);
    });
  }
  return [{
    title: "Memory",
    head: [
      "server",
      "MiB before",
      `MiB after ${formatCell(writes)} writes`,
      `MiB ${idleSeconds} s later`,
      "bytes per key, without content",
      "writes per s",
      "elections",
      "refused writes",
    ],
    rows,
  }];
}

/** Returns the memory of all members in MiB. */
export function memoryOf({ pids }: Subject): Spread {
  return spread(pids.map((pid) => readResidentBytes(pid) / MIB));
}

/**
 * Kills the leader while clients write to all members. Measures the longest
 * time without a successful write.
 */
export async function measureFailover(context: Context): Promise<Table[]> {
  const rows: Cell[][] = [];
  for (const { name, start } of comparedServers(context)) {
    const gaps: number[] = [];
    while (gaps.length < context.rounds) {
      await withServer(context, start, async (subject) => {
        gaps.push(await longestGap(subject));
      });
    }
    rows.push([name, spread(gaps), gaps.length]);
  }
  return [{
    title: "Failover",
    head: ["server", "ms without a write", "kills"],
    rows,
  }];
}

/** Number of clients that write during a failover. */
export const CLIENTS = 16;
/** How long clients wait for a response before they ask another member. */
const WAIT_TIMEOUT_MS = 200;
const RETRY_MS = 2;
const LOAD_BEFORE_MS = 3_000;
const LOAD_AFTER_MS = 4_000;

async function longestGap(subject: Subject): Promise<number> {
  let killedAt = Infinity;
  let writtenAt = performance.now();
  let longest = 0;
  let isOver = false;
  const clients = Array.from({ length: CLIENTS }, async (_, client) => {
    const write = newWriter(subject, client);
    for (let at = 0; !isOver; at++) {
      await write(`${client}-${at}`);
      const now = performance.now();
      if (now > killedAt) longest = Math.max(longest, now - writtenAt);
      writtenAt = now;
    }
  });
  await sleep(LOAD_BEFORE_MS);
  await killLeader(subject);
  killedAt = performance.now();
  await sleep(LOAD_AFTER_MS);
  isOver = true;
  await Promise.all(clients);
  return longest;
}

export async function killLeader({ leader, pids }: Subject): Promise<void> {
  const pid = pids[(await leader()).position];
  if (pid === undefined) throw new Error("Cannot measure: no leader");
  process.kill(pid, "SIGKILL");
}

/** Returns a function that retries a write on the next member until it succeeds. */
export function newWriter(
  { api, ports }: Subject,
  firstMember: number,
): (key: string, tenant?: number) => Promise<void> {
  let member = firstMember;
  return async (key, tenant) => {
    const startedAt = performance.now();
    await until(async () => {
      const origin = `http://127.0.0.1:${ports[member % ports.length]}`;
      // With a fixed timeout, no write would ever succeed on a slow computer.
      const timeoutMs = Math.max(
        WAIT_TIMEOUT_MS,
        Math.round((performance.now() - startedAt) / 10),
      );
      const request = putRequest(api, origin, key, tenant);
      const isWritten = await tryWrite(request, timeoutMs);
      if (!isWritten) member++;
      return isWritten;
    }, { what: "write to any member", everyMs: RETRY_MS });
  };
}

function putRequest(
  api: Api,
  origin: string,
  key: string,
  tenant: number | undefined,
): Request {
  const value = "v".repeat(VALUE_BYTES);
  if (api === "grpc") {
    const fullKey = tenant === undefined ? key : `${tenant}/${key}`;
    const body = JSON.stringify({ key: btoa(fullKey), value: btoa(value) });
    return new Request(`${origin}/v3/kv/put`, { method: "POST", body });
  }
  if (tenant === undefined) {
    return new Request(`${origin}/kv/${key}`, { method: "PUT", body: value });
  }
  const url = `${origin}/cluster/${tenant}?key=${key}&value=${value}`;
  return new Request(url, { method: "PUT" });
}

/** Returns false if the request failed or took too long. */
async function tryWrite(request: Request, timeoutMs: number): Promise<boolean> {
  const signal = AbortSignal.timeout(timeoutMs);
  try {
    const response = await fetch(request, { signal });
    await response.arrayBuffer();
    return response.ok;
  } catch {
    return false;
  }
}

/** Returns the two servers of etcd's API, or without the peers, the example. */
function comparedServers(context: Context): Target[] {
  return (context.withPeers ? grpcServers(context) : [httpServer(context)])
    .map((target) => ({ ...target, name: target.name.replace(/,.*/, "") }));
}
