/**
 * The true state of a group, which no single member knows.
 *
 * @module
 */
import type { RawNode } from "../../core/raw_node.ts";
import type { ConfState, Entry, Term } from "../../core/types.ts";
import { fail } from "../base/violation.ts";
import { CommittedLog, type CommonLog } from "./logs.ts";
import type { MemberView } from "./member_view.ts";

/** Follows one group over the whole run. */
export class Oracle implements CommonLog {
  readonly committed: CommittedLog;
  /** The newest term that had a leader. */
  newestTerm: Term = 0;
  /** Prefix digests with and without each entry, keyed by index and term. */
  readonly #prefixes = new Map<string, { digest: number; previous: number }>();

  constructor(conf: ConfState) {
    this.committed = new CommittedLog(conf);
  }

  /** Called after each step of a core. */
  observe({ disk }: MemberView, { commitIndex, role, term }: RawNode): void {
    if (role !== "leader") return;
    this.newestTerm = Math.max(this.newestTerm, term);
    if (commitIndex <= this.committed.lastIndex) return;
    this.committed.extend(disk.written, commitIndex, term);
  }

  /**
   * Called when the entries of a Ready are in the member's log. Entries with the
   * same index and term must have the same prefix.
   */
  entriesWritten({ disk, id }: MemberView, entries: readonly Entry[]): void {
    for (const { index, term } of entries) {
      const digest = disk.written.digestAt(index);
      const previous = disk.written.digestAt(index - 1);
      const key = `${index}/${term}`;
      const first = this.#prefixes.getOrInsert(key, { digest, previous });
      if (first.digest === digest) continue;
      fail(
        "logMatching",
        `Member ${id} stores (index ${index}, term ${term}), but its log up to this entry differs from the log of another member`,
      );
    }
  }

  omittedDigest({ index, term }: Entry, previous: number): number {
    const known = this.#prefixes.get(`${index}/${term}`);
    if (known?.previous === previous) return known.digest;
    return fail(
      "logMatching",
      `A witness stores (index ${index}, term ${term}), but no other member has this entry after the same earlier entries`,
    );
  }
}
