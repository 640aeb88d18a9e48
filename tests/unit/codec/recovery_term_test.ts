import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import * as fc from "fast-check";
import {
  countSkipped,
  FIRST_RECOVERY_TERM,
  LAST_RECOVERY_TERM,
  MIN_SKIP,
  recoveryTerm,
} from "../../../src/codec/recovery_term.ts";

const NOW = Date.UTC(2030, 0);
const SEED = { seed: 1 };

/** A backup, or the end of a history. */
interface State {
  readonly term: number;
  readonly revision: number;
}

function recover({ revision, term }: State, wallMs: number): State {
  const next = recoveryTerm(term, wallMs);
  return { term: next, revision: revision + countSkipped(term, next) };
}

describe("recoveryTerm()", () => {
  it("continues above every earlier history, whichever backup is restored", async () => {
    const step = fc.record({
      backup: fc.nat(),
      seconds: fc.integer({ min: 3_600, max: 1e7 }),
      elections: fc.nat(20),
      writes: fc.nat(1e7),
    });
    await fc.assert(
      fc.property(fc.array(step, { maxLength: 60, size: "max" }), (steps) => {
        const backups: State[] = [{ term: 1, revision: 1 }];
        let now = NOW;
        for (const { backup, elections, seconds, writes } of steps) {
          now += seconds * 1_000;
          const first = recover(backups[backup % backups.length] as State, now);
          for (const { revision, term } of backups) {
            assert(first.term > term && first.revision > revision);
          }
          // The skips do not add up.
          assert(first.revision < now * 1_000 + MIN_SKIP);
          backups.push({
            term: first.term + elections,
            revision: first.revision + writes,
          });
        }
      }),
      SEED,
    );
  });

  it("skips a safe amount that differs every second, whatever the clock says", async () => {
    const term = fc.oneof(fc.nat(100), fc.integer({ min: 1e9, max: 2e9 }));
    const time = fc.oneof(fc.nat(), fc.integer({ min: 0, max: 8e15 }));
    const nearby = fc.integer({ min: 0, max: 5e12 });
    await fc.assert(
      fc.property(term, fc.oneof(time, nearby), (last, wallMs) => {
        const next = recoveryTerm(last, wallMs);
        assert(next >= FIRST_RECOVERY_TERM && next <= LAST_RECOVERY_TERM);
        assert(countSkipped(last, next) >= MIN_SKIP);
        assert(next !== recoveryTerm(last, wallMs + 1_000));
      }),
      { ...SEED, numRuns: 2_000 },
    );
  });

  it("has room for 10,000 recoveries that each restore the previous one at once", () => {
    let state = { term: 1, revision: 1 };
    for (let n = 0; n < 10_000; n++) state = recover(state, NOW + n * 1_000);
    assert(state.term <= LAST_RECOVERY_TERM);
    assert(Number.isSafeInteger(state.revision));
  });

  it("adds the revisions that an operator asks for", () => {
    const [usual, raised] = [recoveryTerm(5, NOW), recoveryTerm(5, NOW, 1e12)];
    assertEquals(countSkipped(usual, raised), 1e12);
  });
});
