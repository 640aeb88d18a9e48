/**
 * The command line of the tools. In a clone of the repository, run
 * `deno task balsa COMMAND …`. The npm package installs this module as the
 * command `balsa`.
 *
 * @module
 */
import process from "node:process";
import { prepareProcess } from "../../src/util/prepare_process.ts";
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

prepareProcess(process);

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
