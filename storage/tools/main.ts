/**
 * The command line of the tools. In a clone of the repository, run
 * `deno task balsa COMMAND …`. In the installed package, this module runs with
 * `deno`, `node` and `bun`.
 *
 * @module
 */
import process from "node:process";
import type { ToolIo } from "./cli/io.ts";
import { runTool, splitCommand } from "./cli/run.ts";

// `deno task` passes the separator `--` on to the program.
const words = process.argv.slice(2);
const args = words[0] === "--" ? words.slice(1) : words;

// Stop a dump if the reader closes the pipe, as in `balsa dump … | head`. Other
// commands must finish, because their changes and exit codes matter.
process.stdout.on("error", () => {
  if (splitCommand(args)[0] === "dump") process.exit(0);
});

// The first process of a container gets no signal without a listener. Commands
// that clean up add their own.
if (process.pid === 1) {
  for (const [signal, code] of [["SIGINT", 130], ["SIGTERM", 143]] as const) {
    process.on(signal, () => {
      if (process.listenerCount(signal) === 1) process.exit(code);
    });
  }
}

// Without this setting, Deno and Bun send requests to localhost through the
// proxy in `http_proxy`.
process.env.no_proxy = [
  process.env.no_proxy ?? process.env.NO_PROXY ?? "",
  ...["localhost", "127.0.0.1", "::1"],
].join();

const io: ToolIo = {
  out: (line) =>
    new Promise((resolve) => {
      process.stdout.write(`${line}\n`, () => resolve());
    }),
  err: (line) => {
    process.stderr.write(`${line}\n`);
  },
  bar: process.stderr.isTTY
    ? (text) => void process.stderr.write(`\r\x1b[K${text}`)
    : undefined,
};

runTool(args, io).then((code) => process.exit(code));
