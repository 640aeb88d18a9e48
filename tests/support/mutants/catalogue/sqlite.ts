/**
 * Bugs in the replicated database.
 *
 * @module
 */
import type { Mutant } from "../mutant.ts";

/** All mutants of this file. */
export const SQLITE_BUGS: readonly Mutant[] = [
  {
    id: "sqlite-prompt-autocommits",
    hazard: "–",
    what: "the prompt sends the statements of a transaction one by one",
    tests: ["tests/integration/sqlite/operator_test.ts"],
    patches: [{
      find: `isOpen ? "queued" : state`,
      replace: `state`,
    }],
  },
  {
    id: "sqlite-ignores-base",
    hazard: "–",
    what: "a round is accepted although it ran on an old version",
    tests: ["tests/integration/sqlite/connection/traps_test.ts"],
    scenario: "sqlite",
    patches: [{
      find: `if (base !== version) return false;`,
      replace: ``,
    }],
  },
  {
    id: "sqlite-ignores-order-of-parts",
    hazard: "–",
    what: "a part is accepted after a gap, or a second time",
    // No simulated writer does this: it awaits each part, and its session drops duplicates.
    tests: ["tests/integration/sqlite/machine_test.ts"],
    patches: [{
      find: ` && position === this.#staged?.parts.length`,
      replace: ``,
    }],
  },
  {
    id: "sqlite-keys-on-means-off",
    hazard: "–",
    what: "PRAGMA foreign_keys = ON switches cascades off",
    tests: ["tests/integration/sqlite/differential_test.ts"],
    patches: [{
      find: `this.areExpected = TRUE.test(value);`,
      replace: `this.areExpected = false;`,
    }],
  },
  {
    id: "sqlite-blames-old-orphans",
    hazard: "–",
    what: "an imported orphan row fails an unrelated call",
    tests: ["tests/integration/sqlite/differential_test.ts"],
    patches: [{
      find: `areOld(after, before, { isKept })`,
      replace: `areOld(after, [], { isKept })`,
    }],
  },
  {
    id: "sqlite-failed-migration-shares-round",
    hazard: "–",
    what: "a failed migration undoes the earlier calls of its round",
    tests: ["tests/integration/sqlite/rounds_test.ts"],
    patches: [{
      find:
        `if (first.options.needsOwnRound && this.queue.outcomes.size > 0) break;`,
      replace: ``,
    }],
  },
  {
    id: "sqlite-keeps-failed-migration",
    hazard: "–",
    what: "the commits of a failed migration stay in the scratch copy",
    tests: ["tests/integration/sqlite/connection/existing_test.ts"],
    patches: [{
      find: `if (this.#isolated !== "failed") this.markCurrent();`,
      replace: `this.markCurrent();`,
    }],
  },
  {
    id: "sqlite-mixes-rounds",
    hazard: "–",
    what: "a part continues the staged parts of another round",
    tests: ["tests/integration/sqlite/machine_test.ts"],
    scenario: "sqlite",
    patches: [{
      find: `round === stagedRound && `,
      replace: ``,
    }],
  },
  {
    id: "sqlite-snapshot-omits-parts",
    hazard: "–",
    what: "a snapshot omits the staged parts",
    tests: ["tests/integration/sqlite/machine_test.ts"],
    scenario: "sqlite",
    patches: [{
      find: `for (const read of parts) yield writer.frame(["staged", read()]);`,
      replace: ``,
    }],
  },
  {
    id: "sqlite-restore-keeps-scratch",
    hazard: "–",
    what: "the scratch copy counts as current after a restore",
    tests: ["tests/integration/sqlite/machine_test.ts"],
    scenario: "sqlite",
    patches: [{
      find: `for (const copy of this.#copies) copy.invalidateFrom(0);`,
      replace: `this.reader.invalidateFrom(0);`,
    }],
  },
  {
    id: "sqlite-keeps-cut-blocks",
    hazard: "–",
    what: "the blocks that a refused round has cut off are not repaired",
    tests: ["tests/integration/sqlite/machine_test.ts"],
    patches: [{
      find: `this.invalidateFrom(blockCount);`,
      replace: ``,
    }],
  },
  {
    id: "sqlite-keeps-refused-blocks",
    hazard: "–",
    what: "the changes of a refused round stay in the scratch copy",
    tests: ["tests/integration/sqlite/differential_test.ts"],
    scenario: "sqlite",
    patches: [{
      find: `for (const block of touched) this.invalidate(block);`,
      replace: ``,
    }],
  },
  {
    id: "sqlite-snapshot-saves-no-blocks",
    hazard: "–",
    what: "a snapshot contains blocks of later versions",
    tests: ["tests/integration/sqlite/machine_test.ts"],
    scenario: "sqlite",
    patches: [{
      find: `this.#savers.add(save);`,
      replace: ``,
    }],
  },
  {
    id: "sqlite-ignores-fence",
    hazard: "–",
    what: "the leader runs a batch although its sender has a later receipt",
    tests: ["tests/integration/sqlite/forwarding_test.ts"],
    scenario: "sqlite",
    patches: [{
      find: `(summary.receipts.get(member)?.version ?? 0) > after`,
      replace: `false`,
    }],
  },
  {
    id: "sqlite-reruns-despite-receipt",
    hazard: "–",
    what: "a member runs calls whose receipt came while it waited for a turn",
    tests: ["tests/integration/sqlite/late_parts_test.ts"],
    scenario: "sqlite",
    patches: [{
      find: `    this.#takeReceipt();`,
      replace: ``,
    }],
  },
  {
    id: "sqlite-denies-forwarded-call",
    hazard: "–",
    what: "a forwarded call that times out is reported as not appended",
    tests: ["tests/integration/sqlite/late_parts_test.ts"],
    scenario: "sqlite",
    patches: [{
      find: `this.forwarded?.calls.includes(call)`,
      replace: `false`,
    }],
  },
  {
    id: "sqlite-denies-proposed-call",
    hazard: "–",
    what: "a proposed call that times out is reported as not appended",
    tests: ["tests/integration/sqlite/late_parts_test.ts"],
    scenario: "sqlite",
    patches: [{
      find: `this.outcomes.has(call) ||`,
      replace: `false ||`,
    }],
  },
  {
    id: "sqlite-spreads-damage",
    hazard: "–",
    what: "a round proposes the damaged bytes of the scratch copy",
    tests: ["tests/integration/sqlite/scratch_damage_test.ts"],
    patches: [{
      find: `await this.#hasDamage(touched, oldCount)`,
      replace: `false`,
    }],
  },
  {
    id: "sqlite-spreads-moved-damage",
    hazard: "–",
    what: "a vacuum or migration checks only the blocks that it overwrites",
    tests: ["tests/integration/sqlite/scratch_damage_test.ts"],
    patches: [{
      find: `const blocks = this.#isolated === undefined`,
      replace: `const blocks = true`,
    }],
  },
  {
    id: "sqlite-sees-damage-in-header",
    hazard: "–",
    what: "the header of an intact scratch copy counts as damaged",
    tests: ["tests/integration/sqlite/scratch_damage_test.ts"],
    patches: [{
      find:
        `stamp(content, viewOf(state.read(0)).getUint32(HEADER.changeCounter));`,
      replace: ``,
    }],
  },
  {
    id: "sqlite-leader-never-renews",
    hazard: "–",
    what: "the leader loses its turn during a slow callback",
    tests: ["tests/integration/sqlite/slow_test.ts"],
    patches: [{
      find: `if (this.isLeader) this.#lock.extend(member);`,
      replace: `if (this.isLeader) return;`,
    }],
  },
  {
    id: "sqlite-ignores-renewals",
    hazard: "–",
    what: "a follower loses its turn during a slow callback",
    tests: ["tests/integration/sqlite/slow_test.ts"],
    patches: [{
      find: `this.#lock.extend(request.renews);`,
      replace: ``,
    }],
  },
  {
    id: "sqlite-mixes-up-outcomes",
    hazard: "–",
    what: "a query gets the outcome of another if an earlier one has given up",
    tests: ["tests/integration/sqlite/reader_test.ts"],
    patches: [{
      find: `this.#settle(queries[at] as Query`,
      replace: `this.#settle(batch[at] as Query`,
    }],
  },
  {
    id: "sqlite-reader-skips-refresh",
    hazard: "–",
    what: "a query that waits behind a slow one reads its old version",
    tests: ["tests/integration/sqlite/slow_test.ts"],
    patches: [{
      find: `this.#copy.use(() => this.#answer(batch))`,
      replace: `this.#copy.use(async () => {
        await this.#answer(batch);
        await this.#answer([...this.#queries]);
      })`,
    }],
  },
  {
    id: "sqlite-read-only-skips-barrier",
    hazard: "–",
    what: "a read-only transaction reads an outdated state",
    tests: ["tests/integration/sqlite/read_only_test.ts"],
    patches: [{
      find: `if (rules.readOnly) await group.barrier({ signal, timeoutMs });`,
      replace: ``,
    }],
  },
  {
    id: "sqlite-read-only-writes",
    hazard: "–",
    what: "a read-only transaction accepts a write",
    tests: ["tests/integration/sqlite/read_only_test.ts"],
    patches: [{
      find:
        `if (rules.readOnly) this.#database.exec("PRAGMA query_only = ON");`,
      replace: ``,
    }],
  },
];
