/**
 * Exit codes of the program, which it shares with `balsa`.
 *
 * @module
 */
export { messageOf } from "@balsa/raft/internal";
export { EXIT, type ExitCode, ExitError } from "@balsa/raft/internal/cli";
