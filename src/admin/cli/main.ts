/**
 * The command line `balsa`. It operates any program that mounts the admin app,
 * and works on data directories and backups. `docs/reference/cli.md` lists its commands.
 *
 * ```sh
 * deno run -A jsr:@balsa/raft/cli status --endpoint http://127.0.0.1:8001/admin
 * ```
 *
 * The npm package installs this module as the command `balsa`.
 *
 * @module
 */
import process from "node:process";
import { prepareProcess } from "../../util/prepare_process.ts";
import { BALSA } from "./commands.ts";
import { openProcessIo } from "./process_io.ts";
import { runProgram } from "./program.ts";

prepareProcess(process);
const io = openProcessIo();
runProgram(BALSA, process.argv.slice(2), io).then(async (code) => {
  await io.written();
  process.exit(code);
});
