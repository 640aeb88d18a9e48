/**
 * The `balsa` command-line tool. It operates any service that mounts the admin
 * app, and works on data directories and backups. The npm package installs it as
 * a command; see `docs/reference/cli.md`.
 *
 * ```sh
 * balsa status --endpoint http://127.0.0.1:8001/admin
 * ```
 *
 * @module
 */
import process from "node:process";
import { prepareProcess } from "../util/prepare_process.ts";
import { BALSA } from "./commands.ts";
import { openProcessIo } from "./process_io.ts";
import { runProgram } from "./program.ts";

prepareProcess(process);
const io = openProcessIo();
runProgram(BALSA, process.argv.slice(2), io).then(async (code) => {
  await io.written();
  process.exit(code);
});
