/** Tests write validation and the resulting log bounds. */
import { describe, it } from "node:test";
import { assertEquals, assertThrows } from "@std/assert";
import type { TermRun } from "../../../../src/core/types.ts";
import {
  checkGroupWrite,
  compactBounds,
  type LogBounds,
  termAt,
} from "../../../../storage/common/log_bounds.ts";
import {
  append,
  command,
  createGroup,
  metaAt,
} from "../../../../src/testing/suites/storage_samples.ts";

/**
 * The bounds of a log whose entries have these terms, starting at `firstIndex`.
 */
function makeBounds(
  terms: readonly number[],
  firstIndex = 1,
  prevTerm = 0,
): LogBounds {
  const termRuns: TermRun[] = [];
  for (const [i, term] of terms.entries()) {
    if (i > 0 && terms[i - 1] === term) continue;
    termRuns.push({ term, firstIndex: firstIndex + i });
  }
  const lastIndex = firstIndex + terms.length - 1;
  return { id: 1, firstIndex, lastIndex, prevTerm, termRuns };
}

/** All ascending lists of at most `length` terms from 1 to 3. */
function* ascending(length: number, least = 1): Generator<number[]> {
  yield [];
  if (length === 0) return;
  for (let term = least; term <= 3; term++) {
    for (const rest of ascending(length - 1, term)) yield [term, ...rest];
  }
}

describe("checkGroupWrite()", () => {
  it("updates the bounds correctly for all small logs and writes", () => {
    let tried = 0;
    for (const log of ascending(4)) {
      for (const added of ascending(3)) {
        for (let from = 1; from <= log.length + 1; from++) {
          const before = log[from - 2] ?? 0;
          const entries = added.map((term, i) => command(term, from + i, 0));
          if ((added[0] ?? 3) < before) {
            assertThrows(
              () => checkGroupWrite(append(1, entries), makeBounds(log)),
              RangeError,
            );
            continue;
          }
          const wanted = added.length === 0
            ? log
            : [...log.slice(0, from - 1), ...added];
          assertEquals(
            checkGroupWrite(append(1, entries), makeBounds(log)),
            makeBounds(wanted),
          );
          tried++;
        }
      }
    }
    assertEquals(tried > 500, true);
  });

  it("drops the log up to a snapshot's index, or all of it if the terms differ (thesis §5.3)", () => {
    for (const log of ascending(4)) {
      for (let index = 1; index <= log.length + 2; index++) {
        for (const term of [1, 2, 3]) {
          const write = {
            group: 1,
            snapshot: metaAt(index, term),
            entries: [],
          };
          const kept = log[index - 1] === term ? log.slice(index) : [];
          assertEquals(
            checkGroupWrite(write, makeBounds(log)),
            makeBounds(kept, index + 1, term),
          );
        }
      }
    }
  });

  it("rejects a snapshot before the start of the log (H63)", () => {
    const write = { group: 1, snapshot: metaAt(3, 1), entries: [] };
    const bounds = makeBounds([2, 2], 6, 2);
    assertThrows(() => checkGroupWrite(write, bounds), RangeError, "older");
  });

  it("rejects ids, terms and indexes that are not safe integers in their range", () => {
    const state = { term: 1, vote: null, commit: 0 };
    const bad = [-1, 0.5, NaN, 2 ** 53, Infinity];
    for (const value of bad) {
      for (
        const write of [
          { ...createGroup(1), group: value },
          createGroup(1, value),
          append(1, [{ type: "noop" as const, term: value, index: 1 }]),
          { ...append(1, []), hardState: { ...state, term: value } },
          { ...append(1, []), hardState: { ...state, vote: value } },
          { ...append(1, []), hardState: { ...state, commit: value } },
        ]
      ) {
        const bounds = write.create === undefined ? makeBounds([]) : undefined;
        assertThrows(() => checkGroupWrite(write, bounds), RangeError);
      }
    }
    const voteless = { ...append(1, []), hardState: { ...state, vote: 0 } };
    assertThrows(() => checkGroupWrite(voteless, makeBounds([])), RangeError);
  });
});

describe("compactBounds()", () => {
  it("removes a prefix and keeps the term before the remaining log", () => {
    for (const log of ascending(5)) {
      for (let index = 1; index <= log.length; index++) {
        assertEquals(
          compactBounds(makeBounds(log), index),
          makeBounds(log.slice(index), index + 1, log[index - 1]),
        );
      }
    }
  });
});

describe("termAt()", () => {
  it("returns terms from firstIndex - 1 to lastIndex, and throws outside that range", () => {
    for (const log of ascending(5)) {
      const bounds = makeBounds(log, 11, 1);
      const terms = [1, ...log];
      for (const [i, term] of terms.entries()) {
        assertEquals(termAt(bounds, 10 + i), term);
      }
      assertThrows(() => termAt(bounds, 9), RangeError);
      assertThrows(() => termAt(bounds, 11 + log.length), RangeError);
    }
  });
});
