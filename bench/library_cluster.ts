/**
 * Three members in one process, with logs on disk and TCP. `go/raft.go` is the
 * counterpart for hashicorp/raft.
 *
 * @module
 */
import { join } from "node:path";
import process from "node:process";
import { freePorts } from "../tests/support/ports.ts";
import { type LoadFigures, summarizeLoad } from "./load.ts";
import { type Sample, START_SAMPLE } from "./sample_machines.ts";

interface LibraryLoad {
  readonly directory: string;
  readonly sample: Sample;
  readonly inFlight: number;
  readonly valueBytes: number;
  readonly warmupCalls: number;
  readonly seconds: number;
}

/** Calls `member.commands` on the leader. The members run until the process ends. */
export async function measureCommands(load: LibraryLoad): Promise<LoadFigures> {
  const members = (await freePorts(3)).map((port) => `127.0.0.1:${port}`);
  const workloads = await Promise.all([1, 2, 3].map((id) => {
    const place = { id, members, directory: join(load.directory, `${id}`) };
    return START_SAMPLE[load.sample](place, load.valueBytes);
  }));
  await Promise.all(workloads.map(({ member }) => member.ready));
  const leader = workloads.find((it) => it.member.status().role === "leader");
  if (leader === undefined) throw new Error("Cannot measure: no leader");
  await leader.prepare?.();

  const callers = Array.from({ length: load.inFlight }, leader.newCaller);
  const run = async (calls: number, endAt: number) => {
    const took: number[] = [];
    await Promise.all(callers.map(async (call) => {
      for (let last = performance.now(); last < endAt && took.length < calls;) {
        await call();
        const now = performance.now();
        took.push(now - last);
        last = now;
      }
    }));
    return took;
  };
  await run(load.warmupCalls, Infinity);

  const before = process.cpuUsage();
  const startedAt = performance.now();
  const took = await run(Infinity, startedAt + 1_000 * load.seconds);
  const seconds = (performance.now() - startedAt) / 1_000;
  const { system, user } = process.cpuUsage(before);
  return summarizeLoad({ failures: 0, took }, seconds, [
    (system + user) / 1_000,
  ]);
}
