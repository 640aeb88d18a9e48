/**
 * Bugs that show only where two features meet. The scenario `moves` alone has to
 * find them, unless they name a test.
 *
 * @module
 */
import type { Bug, Mutant } from "../mutant.ts";

const BUGS: readonly Bug[] = [
  {
    id: "replay-deletes-a-draft",
    what:
      "a host that replays an old list deletes the groups that are drafts in it",
    patches: [{
      find: `if (isFinal(endReason)) return { type: "delete" };`,
      replace:
        `if (isFinal(endReason) || isEnding && !isCurrent) return { type: "delete" };`,
    }, {
      find: `if (isDraftStage && predatesRecovery) {`,
      replace:
        `if (isDraftStage && (predatesRecovery || this.isRecovered?.())) {`,
    }, {
      find: `    this.#members = new MemberSync({`,
      replace:
        `    this.list.isRecovered = () => options.host.records.isRecovered && !this.#isCurrent;
    this.#members = new MemberSync({`,
    }],
  },
  {
    id: "recovery-forgets-unlisted-data",
    what: "a name whose entry was lost comes back empty",
    patches: [{
      find:
        `if (names.isCatalog(group)) more.push(...names.rescueAfter(end()));`,
      replace: ``,
    }],
  },
  {
    id: "recovery-continues-a-creation",
    what: "a creation that a recovery has rewound starts over, empty",
    tests: ["tests/integration/cli/named_groups_test.ts"],
    patches: [{
      find: `...isUnfinished ? [ifUnchanged(entry, [drop(owner)])] : [],`,
      replace: ``,
    }, {
      find: `drop(entry.name),`,
      replace: `put(entry.name, { stage: "requested" }),`,
    }],
  },
  {
    id: "recovery-discards-a-draft",
    what: "a draft is deleted although its promotion may be lost",
    patches: [{
      find: `entry?.stage === "orphaned" ? undefined : numberOf(entry)`,
      replace: `numberOf(entry)`,
    }, {
      find: `.filter(isEnding);`,
      replace:
        `.filter((one) => isEnding(one) || /^(accepted|restoring)$/.test(one.stage));`,
    }],
  },
  {
    id: "recovery-reuses-a-number",
    hazard: "H87",
    // The scenario rarely cuts a log before the skip of an earlier recovery.
    tests: ["tests/integration/cli/named_groups_test.ts"],
    what:
      "a catalog that has lost an earlier skip issues a stored group's number",
    patches: [{
      find: `lost + MIN_SKIP`,
      replace: `MIN_SKIP`,
    }, {
      // The term covers the lost skip too, unless the repair has also lost that.
      find: `countSkipped(forced.lastTerm, term)`,
      replace: `countSkipped(end().term, term)`,
    }, {
      find: `countSkipped(lastTerm, firstTerm)`,
      replace: `countSkipped(term, firstTerm)`,
    }],
  },
  {
    id: "force-trusts-a-lost-removal",
    what: "a forced cluster keeps a member whose removal a repair has lost",
    tests: ["tests/integration/cli/named_groups_test.ts"],
    patches: [{
      find: `newest.index > lastIndex ? stored.snapshot : newest`,
      replace: `newest`,
    }],
  },
  {
    id: "repair-revives-a-lost-configuration",
    what: "the entries that a repair appends make a lost configuration count",
    // The scenario truncates logs itself, instead of running `repair`.
    tests: ["tests/integration/cli/named_groups_test.ts"],
    patches: [{
      find: `lastIndex + more.length + 1`,
      replace: `lastIndex + 1`,
    }],
  },
  {
    id: "force-trusts-a-removed-witness",
    hazard: "H89",
    // The scenario rarely picks a removed witness as the best survivor.
    tests: ["tests/integration/recovery/survivors_test.ts"],
    what: "a forced group starts from the empty snapshot of a former witness",
    patches: [{
      find: `return reader?.bytes === 0;`,
      replace: `return false;`,
    }],
  },
  {
    id: "draft-competes-with-its-predecessor",
    what: "a large group cannot be replaced by a backup that needs a migration",
    // The scenario rarely restores an old backup over a full, upgraded group.
    tests: ["tests/integration/catalog/group_restore_test.ts"],
    patches: [{
      find: `usage.isHidden?.()`,
      replace: `false`,
    }],
  },
  {
    id: "catalog-reuses-a-member-id",
    hazard: "H80",
    what: "a forced catalog gives a new host an id that a named group refuses",
    // The scenario rarely loses a host's addition in the catalog alone.
    tests: ["tests/integration/cli/named_groups_test.ts"],
    patches: [{
      find: `? usedIds : []`,
      replace: `? [] : []`,
    }],
  },
  {
    id: "restores-share-the-same-room",
    what: "restores through different hosts together exceed the quota",
    tests: ["tests/unit/catalog/quota_test.ts"],
    patches: [{
      find: `if (obstacle !== null || this.#checkQuota`,
      replace: `if (obstacle !== "" || this.#checkQuota`,
    }],
  },
  {
    id: "group-stores-no-name",
    what: "a recovery takes a created group for one that never served",
    tests: ["tests/integration/cli/named_groups_test.ts"],
    patches: [{
      find: `await this.#memberOf(entry).recordName(entry.name);`,
      replace: `{}`,
    }],
  },
  {
    id: "creation-ignores-unclaimed-data",
    what: "a name with unclaimed data can be created empty",
    tests: ["tests/integration/cli/named_groups_test.ts"],
    patches: [{
      find: `unclaimed ? [unclaimed.name] : []`,
      replace: `[]`,
    }],
  },
  {
    id: "restore-waits-for-a-failed-group",
    what: "a restore is accepted although the old group cannot be fenced",
    tests: ["tests/unit/catalog/deletion_test.ts"],
    patches: [{
      find: `if (old?.stage !== "active") return;`,
      replace: `if (old?.stage !== "none") return;`,
    }],
  },
  {
    id: "pending-work-is-hidden",
    tests: ["tests/unit/catalog/deletion_test.ts"],
    what: "no problem shows a change that cannot finish",
    patches: [{
      find: `this.problems.reportIfStuck(entry, isOngoing);`,
      replace: ``,
    }],
  },
  {
    id: "removed-host-leaves-a-failed-group",
    what: "a removed host exits although it has the data of a failed group",
    tests: ["tests/unit/catalog/next_action_test.ts"],
    patches: [{
      find: `own?.stopped === null || listed?.mayNeedRemovedHost`,
      replace: `own?.stopped === null || !own && listed?.mayNeedRemovedHost`,
    }],
  },
  {
    id: "draft-migrates",
    what: "a draft migrates before the older hosts have joined it",
    patches: [{
      find: `if (own > stored && this.#options.isHidden()) return true;`,
      replace: ``,
    }],
  },
  {
    id: "draft-raises-its-command-version",
    what:
      "a draft commits a `commandVersion` before the older hosts have joined it",
    tests: ["tests/unit/catalog/restore_test.ts"],
    patches: [{
      find: `...core.conf.addresses, ...hosts`,
      replace: `...core.conf.addresses`,
    }],
  },
  {
    id: "restore-ignores-an-old-host",
    what: "a backup is restored although a host cannot read it",
    tests: ["tests/unit/catalog/restore_test.ts"],
    patches: [{
      find: `if (outdated !== undefined &&`,
      replace: `if (outdated === null &&`,
    }],
  },
  {
    id: "restore-overlooks-a-slow-host",
    what: "a restored group migrates before an old host has responded",
    // The scenario checks versions only without faults, when few hosts are slow.
    tests: ["tests/integration/catalog/group_restore_test.ts"],
    patches: [{
      find: `one.lastContactMs ?? unheardMs`,
      replace: `one.lastContactMs ?? Infinity`,
    }],
  },
  {
    id: "restore-misses-a-lost-skip",
    what: "a recovery skips more than its term tells a later restore",
    tests: ["tests/integration/cli/named_groups_test.ts"],
    patches: [{
      find: `countSkipped(forced.lastTerm, term)`,
      replace: `2 * countSkipped(forced.lastTerm, term)`,
    }],
  },
  {
    id: "creation-keeps-a-lost-number",
    tests: ["tests/unit/catalog/next_step_test.ts"],
    hazard: "H87",
    what: "a creation that began before a recovery reuses a group number",
    patches: [{
      find: `if (predatesRecovery) return propose(changes.withdrawal(entry));`,
      replace: ``,
    }],
  },
  {
    id: "clones-share-task-keys",
    what: "the tasks of two clones have the same keys",
    tests: ["tests/integration/golden/catalog_test.ts"],
    patches: [{
      find: `own?.history ?? `,
      replace: ``,
    }],
  },
  {
    id: "neighbor-shrinks-the-key-limit",
    what: "a full host refuses the idempotency keys of a small group",
    tests: ["tests/unit/host/limits/state_memory_test.ts"],
    patches: [{
      find: `Math.max(share, margin)`,
      replace: `quota(1) * QUOTA_RATIO`,
    }],
  },
  {
    id: "stream-ends-with-its-group",
    what: "a live query or a feed ends quietly when its group is replaced",
    patches: [{
      find:
        `if (!this.#wasDiscarded && this.#member.runner.fence !== "deletion") return;`,
      replace: `if (this.group > 0) return;`,
    }],
  },
];

/** All mutants of this file. */
export const PAIR_BUGS: readonly Mutant[] = BUGS.map((bug) => ({
  hazard: "–",
  scenario: "moves",
  tests: [],
  ...bug,
}));
