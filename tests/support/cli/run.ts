/** Runs commands in this process, and serves them prepared responses. */
import { createServer, type RequestListener } from "node:http";
import type { Program } from "../../../src/cli/command.ts";
import { BALSA } from "../../../src/cli/commands.ts";
import type { CommandIo } from "../../../src/cli/process_io.ts";
import { runProgram } from "../../../src/cli/program.ts";

/** The exit code and output of a command. */
export interface Ran {
  readonly code: number;
  readonly out: string;
  readonly err: string;
}

/**
 * Runs a command and captures its output. `io` overrides parts of the I/O, for
 * example to imitate a terminal.
 */
export async function capture(
  run: (io: CommandIo) => Promise<number>,
  io: Partial<CommandIo> = {},
): Promise<Ran> {
  let out = "";
  const err: string[] = [];
  const code = await run({
    out: (line) => void (out += `${line}\n`),
    err: (line) => void err.push(line),
    write: (text) => {
      out += text;
      return Promise.resolve();
    },
    written: () => Promise.resolve(),
    ...io,
  });
  return { code, out: out.replace(/\n$/, ""), err: err.join("\n") };
}

/** Runs a program as a shell would. */
export function runAs(
  program: Program,
  args: readonly string[],
  io?: Partial<CommandIo>,
): Promise<Ran> {
  return capture((io) => runProgram(program, args, io), io);
}

/** Runs a command of `balsa`. */
export function balsa(...args: string[]): Promise<Ran> {
  return runAs(BALSA, args);
}

/** Runs a test with an HTTP server, and passes it the server's `HOST:PORT`. */
export async function withServer(
  listener: RequestListener,
  test: (address: string) => Promise<void>,
): Promise<void> {
  const server = createServer(listener);
  await new Promise<void>((resolve) => {
    server.listen(0, "127.0.0.1", () => resolve());
  });
  const bound = server.address();
  try {
    await test(`127.0.0.1:${typeof bound === "object" ? bound?.port : 0}`);
  } finally {
    server.closeAllConnections();
    await new Promise((resolve) => server.close(resolve));
  }
}
