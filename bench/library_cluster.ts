/**
 * Three members in one process, with logs on disk and TCP. `go/raft.go` is the
 * counterpart for hashicorp/raft.
 *
 * @module
 */
import { join } from "node:path";
import { freePorts } from "../tests/support/ports.ts";
import { type LoadFigures, measureCalls } from "./load.ts";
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
  await measureCalls(callers, { count: load.warmupCalls });
  return await measureCalls(callers, { seconds: load.seconds });
}
