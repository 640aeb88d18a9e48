/**
 * Three members in one process, with logs on disk and TCP. `go/raft.go` is the
 * counterpart for hashicorp/raft.
 *
 * @module
 */
import { join } from "node:path";
import { defineMachine, Table } from "@balsa/raft";
import { startMember } from "@balsa/raft/member";
import * as z from "zod";
import { freePorts } from "../tests/support/ports.ts";
import { type LoadFigures, measureCalls } from "./load.ts";

/** `go/raft.go` writes the same keys in the same order. */
const KEYS = 10_000;
const KEY_STRIDE = 7_919;

// The log holds a command's changes, so only stored bytes are replicated.
const newRows = defineMachine({
  state: { rows: new Table<number, Uint8Array>() },
  commands: {
    put: {
      input: z.tuple([z.int(), z.instanceof(Uint8Array)]),
      run: (state, [key, value]) => void state.rows.set(key, value),
    },
  },
});

interface LibraryLoad {
  readonly directory: string;
  readonly inFlight: number;
  readonly valueBytes: number;
  readonly warmupCalls: number;
  readonly seconds: number;
}

/** Calls `member.commands` on the leader. The members run until the process ends. */
export async function measureCommands(load: LibraryLoad): Promise<LoadFigures> {
  const members = (await freePorts(3)).map((port) => `127.0.0.1:${port}`);
  const started = await Promise.all([1, 2, 3].map((id) => {
    const directory = join(load.directory, `${id}`);
    const tcp = { insecure: true };
    return startMember({ id, members, directory, tcp, machine: newRows() });
  }));
  await Promise.all(started.map((member) => member.ready));
  const leader = started.find((member) => member.status().role === "leader");
  if (leader === undefined) throw new Error("Cannot measure: no leader");

  let count = 0;
  const put = () => {
    const key = ++count * KEY_STRIDE % KEYS;
    // The value differs from the stored one, so that no write can be skipped.
    const value = new Uint8Array(load.valueBytes).fill(count % 251);
    return leader.commands.put([key, value]);
  };
  const callers = Array.from({ length: load.inFlight }, () => put);
  await measureCalls(callers, { count: load.warmupCalls });
  return await measureCalls(callers, { seconds: load.seconds });
}
