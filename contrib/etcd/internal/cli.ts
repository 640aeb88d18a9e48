/**
 * Adds the library internals that the command line uses. Every command loads
 * them, so what only `kv serve` needs belongs in `server.ts`.
 *
 * @module
 */
export * from "./client.ts";
export { Problem } from "../../../src/admin/problem.ts";
export { idempotencyKey, writeHeaders } from "../../../src/admin/schemas.ts";
export {
  type Call,
  type FlagSpec,
  type Program,
  variableName,
} from "../../../src/cli/command.ts";
export {
  adminSections,
  ENDPOINT,
  GROUP,
  JSON_FORM,
  TLS_FILES,
  TOKEN_FILE,
  WAIT,
} from "../../../src/cli/commands.ts";
export {
  EXIT,
  type ExitCode,
  ExitError,
  usage,
} from "../../../src/cli/exit.ts";
export { parseTime } from "../../../src/cli/forms.ts";
export { formatMs, formatTable, writeOutput } from "../../../src/cli/output.ts";
export { type CommandIo, openProcessIo } from "../../../src/cli/process_io.ts";
export { runProgram } from "../../../src/cli/program.ts";
export { unreachable } from "../../../src/cli/servers.ts";
export { escapeControls } from "../../../src/util/log.ts";
export { prepareProcess } from "../../../src/util/prepare_process.ts";
export { onStopRequest, onStopSignal } from "../../../src/util/signals.ts";
export { isWebSocketUrl } from "../../../src/util/websocket_url.ts";
