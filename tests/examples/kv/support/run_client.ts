/** Runs the client commands of the tests. */
import { KV } from "../../../../contrib/etcd/cli/commands.ts";
import type { CommandIo } from "../../../../src/cli/process_io.ts";
import { runCommand } from "../../../../src/cli/program.ts";
import { capture, type Ran } from "../../../cli/run.ts";

/** Runs a client command in this process. Rejects if the command throws. */
export function run(...args: string[]): Promise<Ran> {
  return runOn({}, ...args);
}

/** Runs a client command with another output, for example a terminal. */
export function runOn(io: Partial<CommandIo>, ...args: string[]): Promise<Ran> {
  return capture((io) => runCommand(KV, args, io), io);
}
