/**
 * Bugs in the move of a group. The scenario `moves` alone has to find those that
 * list no test.
 *
 * @module
 */
import type { Bug, Mutant } from "../mutant.ts";

const DECISIONS_TEST = "tests/unit/catalog/decisions_test.ts";
const MOVE_TEST = "tests/integration/catalog/group_move_test.ts";
const REPAIR_TEST = "tests/integration/recovery/repaired_tenants_test.ts";

const BUGS: readonly Bug[] = [
  {
    id: "move-is-decided-twice",
    what: "a cancellation overwrites the arrival of a group",
    patches: [{
      find: `if: [{ key: ARRIVALS + id, exists: false }],`,
      replace: ``,
    }],
  },
  {
    id: "repaired-destination-decides-again",
    what: "a move arrives again after a repair has lost its first arrival",
    patches: [{
      find:
        `!list.predatesRecovery({ revision }) && list.unclaimed(name).length === 0;`,
      replace: `revision >= 0;`,
    }],
  },
  {
    id: "rollback-ignores-unclaimed-data",
    what: "a canceled move serves its old copy again beside a newer one",
    tests: [DECISIONS_TEST],
    patches: [{
      find: `list.unclaimed(entry.name).length === 0 ? entry.move : undefined;`,
      replace: `entry.move;`,
    }],
  },
  {
    id: "move-cancels-without-refusal",
    what: "the source serves again while the destination may still accept",
    tests: [MOVE_TEST],
    patches: [{
      find: `await this.#ask("decide", plan)`,
      replace: `await this.#ask("inspect", plan)`,
    }, {
      find: `const isReturned =`,
      replace: `if (verdict === "awaited") return undefined;
  const isReturned =`,
    }, {
      find: `if (arrival.verdict !== "restoring") return arrival;`,
      replace: `if (arrival.verdict !== "restoring") return arrival;
      if (this.#options.cancel) return { ...arrival, verdict: "awaited" };`,
    }],
  },
  {
    id: "moving-group-can-change",
    what: "the source deletes or replaces a group that is moving",
    tests: [DECISIONS_TEST],
    patches: [{
      find: `{ key: MOVING + name, exists: false },`,
      replace: ``,
    }, {
      find: `!entry.move || entry.isCanceled) return;`,
      replace: `entry.group > 0) return;`,
    }],
  },
  {
    id: "moved-name-is-free",
    what: "a name that has moved can be used again without an override",
    patches: [{
      find: `store(MOVED + hashOf(name), to),`,
      replace: ``,
    }],
  },
  {
    id: "move-copies-before-the-fence",
    what: "the destination gets a backup that misses the last writes",
    patches: [{
      find: `await this.#retry(source, "fence", plan);`,
      replace: ``,
    }, {
      find: `section.fence !== "move" || `,
      replace: ``,
    }, {
      find: `return entry.move && own ?`,
      replace: `return entry.isCanceled && own ?`,
    }, {
      find: `entry.move && !member?.status().fenced ? undefined : member`,
      replace: `member`,
    }],
  },
  {
    id: "rollback-replaces-its-successor",
    what: "a second host undoes a canceled move again, and discards new writes",
    tests: [DECISIONS_TEST],
    patches: [{
      find: `old === restore.move.group ?`,
      replace: `old > 0 ?`,
    }],
  },
  {
    id: "move-accepts-any-destination",
    what:
      "the wrong cluster refuses a plan, so the source serves a second copy",
    tests: [MOVE_TEST],
    patches: [{
      find: `to === cluster.deployment && clusterId === cluster.clusterId`,
      replace: `true`,
    }],
  },
  {
    id: "fence-forgets-the-sessions",
    hazard: "H104",
    what: "a retry of an applied command is reported as notAppended",
    patches: [{
      find: `return isNew ? "notAppended" : "unknown";`,
      replace: `return "notAppended";`,
    }],
  },
  {
    id: "client-trusts-a-late-refusal",
    hazard: "H104",
    what: "a command that a proxy has repeated is reported as notAppended",
    tests: ["tests/integration/rpc/moved_test.ts"],
    patches: [{
      find: `tookMs < MIN_FENCE_MS`,
      replace: `tookMs >= 0`,
    }],
  },
];

/** The simulator has neither real URLs nor the repair tool. */
const TESTED_BUGS: readonly Mutant[] = [
  {
    id: "silence-means-lost",
    hazard: "–",
    what: "a move is canceled because its destination cannot be reached",
    tests: [MOVE_TEST],
    patches: [{
      find: `if (orders.lost.includes(to)) return;`,
      replace: `if (orders.force || orders.lost.includes(to)) return;`,
    }],
  },
  {
    id: "force-trusts-any-cluster",
    hazard: "–",
    what: "a forced move ends on the word of the wrong cluster",
    tests: [MOVE_TEST],
    patches: [{
      find: `isOther && verdict === "unknown" ? [plan.to] : [];`,
      replace: `[] as string[];`,
    }],
  },
  {
    id: "repair-trusts-a-log-without-holes",
    hazard: "–",
    what: "a repair revives a tenant whose move was in the lost block",
    tests: [REPAIR_TEST],
    patches: [{
      find: `return !isTruncated && lostFrames === 0;`,
      replace: `return !isTruncated && lostFrames >= 0;`,
    }],
  },
  {
    id: "repair-drops-an-earlier-fence",
    hazard: "–",
    what: "a second repair revives a tenant that the first one has fenced",
    tests: [REPAIR_TEST],
    patches: [{
      find: `countSkipped(lastTerm, term) >= MIN_SKIP;`,
      replace: `countSkipped(lastTerm, term) < -MIN_SKIP;`,
    }],
  },
];

/** All mutants of this file. */
export const MOVE_BUGS: readonly Mutant[] = [
  ...BUGS.map((bug): Mutant => ({
    hazard: "–",
    scenario: "moves",
    tests: [],
    ...bug,
  })),
  ...TESTED_BUGS,
];
