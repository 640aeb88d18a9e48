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
import type { Subject } from "./subjects.ts";
import { sleep } from "../tests/support/waiting.ts";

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
function memoryOf({ pids }: Subject): Spread {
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

const CLIENTS = 16;
/** How long clients wait for a response before they ask another member. */
const WAIT_TIMEOUT_MS = 200;
const RETRY_MS = 2;
const LOAD_BEFORE_MS = 3_000;
const LOAD_AFTER_MS = 4_000;

async function longestGap(subject: Subject): Promise<number> {
  const { pids } = subject;
  let killedAt = Infinity;
  let writtenAt = 0;
  let longest = 0;
  let isOver = false;
  const clients = Array.from({ length: CLIENTS }, async (_, client) => {
    let member = client;
    for (let at = 0; !isOver; at++) {
      if (await write(subject, member % pids.length, `${client}-${at}`)) {
        const now = performance.now();
        if (now > killedAt) longest = Math.max(longest, now - writtenAt);
        writtenAt = now;
      } else {
        member++;
        await sleep(RETRY_MS);
      }
    }
  });
  await sleep(LOAD_BEFORE_MS);
  const leader = pids[(await subject.leader()).position];
  if (leader === undefined) throw new Error("Cannot measure: no leader");
  process.kill(leader, "SIGKILL");
  killedAt = performance.now();
  await sleep(LOAD_AFTER_MS);
  while (writtenAt < killedAt) await sleep(RETRY_MS);
  isOver = true;
  await Promise.all(clients);
  return longest;
}

/** Sends a write to a member. Returns false if it failed or took too long. */
async function write(
  { api, ports }: Subject,
  member: number,
  key: string,
): Promise<boolean> {
  const value = "v".repeat(VALUE_BYTES);
  const signal = AbortSignal.timeout(WAIT_TIMEOUT_MS);
  const [url, request] = api === "grpc"
    ? [`http://127.0.0.1:${ports[member]}/v3/kv/put`, {
      method: "POST",
      body: JSON.stringify({ key: btoa(key), value: btoa(value) }),
    }]
    : [`http://127.0.0.1:${ports[member]}/kv/${key}`, {
      method: "PUT",
      body: value,
    }];
  try {
    const response = await fetch(url, { ...request, signal });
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
