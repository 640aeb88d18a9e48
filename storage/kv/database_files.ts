/**
 * File state that the SQLite and Deno KV storage engines have in common.
 *
 * @module
 */
import type { Problem } from "../../src/contracts/problems.ts";
import type { FileCheck } from "../node/file_guard.ts";
import type { JournalGuard } from "./journal_guard.ts";

/** The files of an open database, and their guards. */
export interface DatabaseFiles {
  /** The path as it was given. */
  readonly name: string;
  readonly path: string;
  readonly problems: () => Problem[];
  /** Throws if one of the files was removed or replaced. */
  readonly check: FileCheck;
  readonly journal: JournalGuard;
}
