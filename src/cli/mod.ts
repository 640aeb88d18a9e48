/**
 * The parts of `balsa` from which the package `@balsa/kv` builds its own command
 * line. They are not part of the public API, and any release may change them.
 *
 * @example
 * ```ts
 * import { formatMs } from "@balsa/raft/internal/cli";
 * import { assertEquals } from "@std/assert";
 *
 * assertEquals(formatMs(1_500), "1.5 s");
 * ```
 *
 * @ignore
 * @module
 */
export {
  type Call,
  type FlagSpec,
  type Program,
  variableOf,
} from "./command.ts";
export {
  adminSections,
  ENDPOINT,
  GROUP,
  JSON_FORM,
  TLS_FILES,
  TOKEN_FILE,
  WAIT,
} from "./commands.ts";
export {
  linesOf,
  parseCertificates,
  parsePair,
  parseTokens,
} from "./credential_files.ts";
export { EXIT, type ExitCode, ExitError, usage } from "./exit.ts";
export { parseTime } from "./forms.ts";
export { formatMs, parseOrNull, tableOf, writeOutput } from "./output.ts";
export { type CommandIo, openProcessIo } from "./process_io.ts";
export { runProgram } from "./program.ts";
export { ReloadedFiles, type ReloadedFilesOptions } from "./reloaded_files.ts";
export { unreachable } from "./servers.ts";
