/**
 * Bugs in the catalog of groups.
 *
 * @module
 */
import type { Mutant } from "../mutant.ts";

const DELETION_TESTS = ["tests/unit/catalog/deletion_test.ts"];
const RESTORE_TESTS = ["tests/integration/catalog/group_restore_test.ts"];
const FORMAT_1_TESTS = ["tests/integration/golden/format_1_test.ts"];

/** All mutants of this file. */
export const CATALOG_BUGS: readonly Mutant[] = [
  {
    id: "unknown-stage-is-no-entry",
    hazard: "–",
    what: "a host takes a later release's catalog entry for a missing one",
    tests: ["tests/unit/catalog/later_release_test.ts"],
    patches: [{
      find: `const stage = this.#parse(STAGE, item);`,
      replace: `const stage = STAGE.safeParse(decodeCbor(item.value)).data;
        if (stage === undefined) return undefined;`,
    }],
  },
  {
    id: "catalog-bootstraps-in-replay",
    hazard: "–",
    what: "a host bootstraps a deleted group while it replays old lists",
    patches: [{
      find: `return isCurrent && isChosen`,
      replace: `return isChosen`,
    }],
  },
  {
    id: "catalog-joins-in-replay",
    hazard: "–",
    what: "a host starts a deleted group while it replays old lists",
    patches: [{
      find: `return isCurrent || hasData ? start : WAIT;`,
      replace: `return start;`,
    }],
  },
  {
    id: "catalog-bootstraps-again",
    hazard: "H80",
    what: "a host without data bootstraps an active group",
    patches: [{
      find: `{ join: true, members: moved }`,
      replace: `{ members: catalog.status().conf.addresses }`,
    }],
  },
  {
    id: "catalog-hands-out-an-attempt",
    hazard: "–",
    what: "a program gets a group that the leader can still give up",
    patches: [{
      find: `!isPermanent(entry) || isLoading`,
      replace: `isLoading`,
    }],
  },
  {
    id: "catalog-hands-out-in-replay",
    hazard: "–",
    what: "a program gets a deleted group while the host replays old lists",
    patches: [{
      find: `if (groups.followed === null) return undefined;`,
      replace: ``,
    }],
  },
  {
    id: "catalog-deletes-the-unlisted",
    hazard: "–",
    what:
      "a host deletes every group that is missing from its version of the list",
    patches: [{
      find: `if (isFinal(endReason)) return { type: "delete" };`,
      replace: `return { type: "delete" };`,
    }],
  },
  {
    id: "catalog-keeps-the-deleted",
    hazard: "–",
    what: "a host stops a deleted group, but keeps its data",
    patches: [{
      find: `await host.destroyGroup(group, { wholeGroup: true });`,
      replace: ``,
    }],
  },
  {
    id: "catalog-deletes-without-fence",
    tests: DELETION_TESTS,
    hazard: "–",
    what: "a name becomes free while its group still has a quorum",
    patches: [{
      find: `await this.#memberOf(entry).fence();`,
      replace: ``,
    }],
  },
  {
    id: "catalog-delete-does-not-wait",
    tests: DELETION_TESTS,
    hazard: "–",
    what: "a deletion succeeds before the group has committed its fence",
    patches: [{
      find: `if (ending) await`,
      replace: `if (ending && isForced) await`,
    }],
  },
  {
    id: "catalog-applies-after-fence",
    tests: DELETION_TESTS,
    hazard: "–",
    what: "a group accepts writes after its fence",
    patches: [{
      find: `this.fence && (control === undefined || control.type === "clear")`,
      replace: `false`,
    }],
  },
  {
    id: "catalog-reads-after-fence",
    hazard: "§6.4",
    tests: DELETION_TESTS,
    what: "a group answers queries after its fence",
    patches: [{
      find:
        `if (this.#planner.fence) throw fenceError(this.#planner.fence, "read");`,
      replace: ``,
    }],
  },
  {
    id: "catalog-captures-after-fence",
    tests: DELETION_TESTS,
    hazard: "–",
    what: "a snapshot or backup hides the fence",
    patches: [{
      find: `this.fence = restored.fence;`,
      replace: ``,
    }],
  },
  {
    id: "catalog-forces-without-all-hosts",
    tests: DELETION_TESTS,
    hazard: "–",
    what: "a forced deletion overlooks a host that is cut off",
    patches: [{
      find: `{ needsAll: true }`,
      replace: `{}`,
    }],
  },
  {
    id: "first-format-live-group-has-ended",
    hazard: "–",
    what: "a host takes a listed group of format 1 for one that has ended",
    tests: FORMAT_1_TESTS,
    patches: [{
      find: `if (kept === group) return undefined;`,
      replace: ``,
    }],
  },
  {
    id: "first-format-deletion-is-forgotten",
    hazard: "–",
    what: "a recovery brings back a group that format 1 has deleted",
    tests: FORMAT_1_TESTS,
    patches: [{
      find: `return endReasonOfIssued(mark.value);`,
      replace: `return undefined;`,
    }],
  },
  {
    id: "first-format-group-never-served",
    hazard: "–",
    what: "a recovery drops an unlisted group of format 1, which has no name",
    tests: FORMAT_1_TESTS,
    patches: [{
      find: `name === null ? this.#guessName(group) : name`,
      replace: `name ?? undefined`,
    }],
  },
  {
    id: "catalog-restores-a-deletion",
    tests: DELETION_TESTS,
    hazard: "–",
    what: "a new cluster waits for the fence of a group that it does not have",
    patches: [{
      find: `stage.stage !== "active" || predatesRecovery`,
      replace: `stage.stage !== "active"`,
    }],
  },
  {
    id: "catalog-waits-for-other-groups",
    tests: ["tests/unit/catalog/isolation_test.ts"],
    hazard: "–",
    what: "a creation waits for the hanging start of another group",
    patches: [{
      find: `(step.name ?? name) === name &&`,
      replace: ``,
    }],
  },
  {
    id: "catalog-forces-a-running-group",
    tests: ["tests/unit/catalog/isolation_test.ts"],
    hazard: "–",
    what: "a host confirms a forced deletion before its member has stopped",
    patches: [{
      find: ` || isForced && step.action === "delete"`,
      replace: ``,
    }],
  },
  {
    id: "catalog-backup-omits-a-group",
    tests: ["tests/integration/admin/group_backup_test.ts"],
    hazard: "–",
    what: "a backup lists a deleted group that it does not contain",
    patches: [{
      find: `if (!missing.every(isIntact)) continue;`,
      replace: ``,
    }],
  },
  {
    id: "catalog-open-is-stale",
    hazard: "H94",
    what: "`open` does not ask a quorum",
    patches: [{
      find: `await groups.catchUp(options);`,
      replace: ``,
    }],
  },
  {
    id: "catalog-replaces-a-name",
    hazard: "–",
    what: "a creation replaces the group that has the name",
    patches: [{
      find: `...names.map((name) => ({ key: NAMES + name, exists: false })),`,
      replace: ``,
    }],
  },
  {
    id: "catalog-retry-applied",
    hazard: "H102",
    what: "a retry with the same idempotency key changes the catalog again",
    tests: ["tests/unit/catalog/catalog_test.ts"],
    patches: [{
      find: `if: keys.map((key) => ({ key, exists: false })),`,
      replace: ``,
    }],
  },
  {
    id: "catalog-activates-late",
    hazard: "–",
    what: "a late activation brings back a deleted group or an old attempt",
    patches: [{
      find: `ifUnchanged(entry, [put(entry.name, { stage: "active", group })])`,
      replace: `put(entry.name, { stage: "active", group })`,
    }],
  },
  {
    id: "catalog-attempts-late",
    hazard: "–",
    what: "a late attempt replaces an active group",
    patches: [{
      find: `entry.revision;
  return ifUnchanged(entry, [`,
      replace: `entry.revision;
  return ((then) => ({ type: "txn", then }))([`,
    }],
  },
  {
    id: "catalog-reuses-a-number",
    hazard: "H87",
    what: "a new attempt has the number of the last one",
    patches: [{
      find: `ISSUED_ABOVE + entry.revision`,
      replace: `ISSUED_ABOVE + entry.created`,
    }],
  },
  {
    id: "catalog-tries-once",
    hazard: "–",
    what: "the leader keeps an initial member that has failed",
    patches: [{
      find: `if (!canSucceed) return`,
      replace: `if (entry.stage === "requested") return`,
    }],
  },
  {
    id: "catalog-bootstraps-a-minority",
    tests: ["tests/unit/catalog/bootstrap_test.ts"],
    hazard: "–",
    what: "a new group stores its data on a minority of the voters",
    patches: [{
      find: `chosen.length > voters.length / 2`,
      replace: `true`,
    }],
  },
  {
    id: "catalog-activates-early",
    tests: ["tests/unit/catalog/bootstrap_test.ts"],
    hazard: "–",
    what: "a group becomes active before all its initial members have data",
    patches: [{
      find: `members.every(({ matchIndex })`,
      replace: `members.some(({ matchIndex })`,
    }],
  },
  {
    id: "catalog-keeps-removed-members",
    hazard: "–",
    what: "groups keep the members that the catalog has removed",
    patches: [{
      find: `to.removed.includes(id)`,
      replace: `to.removed.includes(-id)`,
    }],
  },
  {
    id: "catalog-witness-runs-no-groups",
    hazard: "–",
    what: "a witness does not start the named groups",
    tests: ["tests/unit/catalog/members_test.ts"],
    patches: [{
      find:
        `for (const [name, entry] of changes) this.#backlog.update(name, entry);`,
      replace: ``,
    }],
  },
  {
    id: "catalog-witness-follows-stale-lists",
    hazard: "–",
    what: "a witness returns to an older list",
    tests: ["tests/unit/catalog/witness_list_test.ts"],
    patches: [{
      find: `!update || known !== undefined`,
      replace: `!update`,
    }],
  },
  {
    id: "catalog-waits-for-a-lost-voter",
    hazard: "H81",
    what: "a change waits for a new voter that never returns",
    tests: ["tests/unit/catalog/members_test.ts"],
    patches: [{
      find: `wanted === "voter" ? "staging" : wanted`,
      replace: `wanted`,
    }],
  },
  {
    id: "catalog-shrinks-early",
    hazard: "H86",
    what: "a group drops its old voters before it has new ones",
    tests: ["tests/unit/catalog/members_test.ts"],
    patches: [{
      find: `wanted.length / 2`,
      replace: `0`,
    }],
  },
  {
    id: "catalog-follows-old-members",
    hazard: "–",
    what: "a host that lags gives its groups old members",
    patches: [{
      find: `isCurrent = ready && !behind && own?.address`,
      replace: `isCurrent = own?.address`,
    }],
  },
  {
    id: "catalog-removal-does-not-wait",
    hazard: "–",
    what: "`untilRemoved` resolves while a group needs a removed host",
    patches: [{
      find:
        `if (behind || !isHealthy(member) || hasRemoved(members)) return true;`,
      replace: `return false;`,
    }],
  },
  {
    id: "catalog-removal-unconfirmed",
    hazard: "H79",
    what:
      "`untilRemoved` resolves before a group's quorum knows of the removal",
    tests: ["tests/unit/catalog/members_test.ts"],
    patches: [{
      find: `return !member.confirmRemovals();`,
      replace: `return false;`,
    }],
  },
  {
    id: "catalog-forgets-after-removal",
    hazard: "H79",
    what:
      "a removed host that restarts does not resume the groups that need it",
    tests: ["tests/unit/catalog/members_test.ts"],
    patches: [{
      find: `this.#overview = overview;`,
      replace: ``,
    }],
  },
  {
    id: "catalog-promotes-without-fence",
    tests: RESTORE_TESTS,
    hazard: "–",
    what: "a replaced group still accepts writes",
    patches: [{
      find: `await old.fence();`,
      replace: ``,
    }],
  },
  {
    id: "catalog-accepts-a-minority",
    tests: RESTORE_TESTS,
    hazard: "–",
    what: "a restore succeeds before a majority has the data",
    patches: [{
      find: `usable.length <= voters.length / 2`,
      replace: `false`,
    }],
  },
  {
    id: "catalog-snapshot-omits-fence",
    tests: RESTORE_TESTS,
    hazard: "–",
    what: "a member that restarts forgets a final backup",
    patches: [{
      find: `fence: this.#planner.fence,`,
      replace: ``,
    }],
  },
  {
    id: "catalog-announces-an-empty-member",
    tests: RESTORE_TESTS,
    hazard: "–",
    what: "a program gets a restored group before its data",
    patches: [{
      find: `!isPermanent(entry) || isLoading`,
      replace: `!isPermanent(entry)`,
    }],
  },
  {
    id: "catalog-starts-a-partial-draft",
    tests: ["tests/unit/catalog/next_action_test.ts"],
    hazard: "–",
    what: "a builder starts a draft whose data is incomplete",
    patches: [{
      find: `isCurrent && entry.builder !== id`,
      replace: `isCurrent && !state.isBuilding`,
    }],
  },
  {
    id: "catalog-repeats-revisions",
    tests: RESTORE_TESTS,
    hazard: "–",
    what: "two restores of one backup repeat terms and revisions",
    patches: [{
      find: `known + SPARE_TERMS`,
      replace: `term + SPARE_TERMS`,
    }],
  },
  {
    id: "catalog-restores-twice",
    hazard: "H102",
    tests: RESTORE_TESTS,
    what: "a retried restore discards the writes since the first",
    patches: [{
      find: `if (receipt !== undefined) return`,
      replace: `if (receipt?.revision === -1) return`,
    }],
  },
  {
    id: "catalog-deletion-spares-a-draft",
    tests: RESTORE_TESTS,
    hazard: "–",
    what: "a group appears after its name was deleted",
    patches: [{
      find: `drop(draftOf(name)),`,
      replace: ``,
    }],
  },
  {
    id: "catalog-keeps-a-reservation",
    tests: RESTORE_TESTS,
    hazard: "–",
    what: "a canceled restore blocks its name forever",
    patches: [{
      find: `ifUnchanged({ name, revision: draft.created }, [drop(name)]),`,
      replace: ``,
    }],
  },
];
