/** Runs the client commands of the tests. */
import { runCommand } from "../../../../examples/kv/cli/command_line.ts";
import { Log } from "../../../../examples/kv/util/log.ts";
import type { ProcessIo } from "../../../../examples/kv/util/process_io.ts";

/** The exit code and the output of a command. */
export interface ClientOutput {
  readonly code: number;
  readonly out: string;
  readonly err: string;
}

/** Runs a client command in this process and returns its output. */
export async function run(
  ...args: string[]
): Promise<ClientOutput> {
  return await runOn({}, ...args);
}

/** Runs a client command with another output, for example a terminal. */
export async function runOn(
  io: Partial<ProcessIo>,
  ...args: string[]
): Promise<ClientOutput> {
  let out = "";
  const err: string[] = [];
  const code = await runCommand(args, {
    out: (line) => void (out += `${line}\n`),
    err: (line) => void err.push(line),
    write: (bytes) => {
      out += new TextDecoder().decode(bytes);
      return Promise.resolve();
    },
    log: new Log(() => {}),
    droppedLines: 0,
    written: () => Promise.resolve(),
    ...io,
  });
  return { code, out: out.replace(/\n$/, ""), err: err.join("\n") };
}
