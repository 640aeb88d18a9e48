/**
 * Bugs in restoring a backup and in repairing a data directory.
 *
 * @module
 */
import type { Mutant } from "../mutant.ts";

/** All mutants of this file. */
export const RECOVERY_BUGS: readonly Mutant[] = [
  {
    id: "restore-mixes-backups",
    hazard: "–",
    what: "members that were restored from different backups form one cluster",
    tests: ["tests/integration/recovery/restore_test.ts"],
    patches: [{
      find: `[deployment, group, addresses, digest]`,
      replace: `[deployment, group, addresses]`,
    }],
  },
  {
    id: "restore-skips-in-one-term",
    hazard: "–",
    what: "different skip entries have the same index and term",
    tests: ["tests/integration/recovery/restore_test.ts"],
    patches: [{
      find: `{ index, term: firstTerm }`,
      replace: `{ index, term: term + 1 }`,
    }],
  },
  {
    id: "recovery-ignores-the-clock",
    hazard: "–",
    what: "two restores of one backup hand out the same numbers",
    tests: ["tests/unit/codec/recovery_term_test.ts"],
    patches: [{
      find: `isUsable ? now :`,
      replace: `isUsable ? last + FALLBACK_TERMS :`,
    }],
  },
  {
    id: "recovery-repeats-ids",
    hazard: "–",
    what: "a recovered group hands out the ctx.id of a lost command",
    tests: ["tests/integration/recovery/unique_numbers_test.ts"],
    patches: [{
      find: `this.#state.idOffset + `,
      replace: ``,
    }],
  },
  {
    id: "late-restore-wins-an-election",
    hazard: "H80",
    what: "a member that is restored again overwrites the log of its group",
    tests: ["tests/unit/core/election_restored_test.ts"],
    patches: [{
      find: ` && !isOnlyRestored`,
      replace: ``,
    }],
  },
  {
    id: "restore-admits-old-members",
    hazard: "–",
    what: "a cluster with the old name does not refuse the old member ids",
    tests: ["tests/integration/recovery/restore_test.ts"],
    patches: [{
      find: `voters: ids,
    removed,`,
      replace: `voters: ids,`,
    }],
  },
  {
    id: "restore-ignores-a-swapped-file",
    hazard: "–",
    what: "a backup that was replaced after its verification is restored",
    tests: ["tests/integration/recovery/restore_test.ts"],
    patches: [{
      find: `if (read.digest === digest) continue;`,
      replace: `if (read.groups.length === groups.length) continue;`,
    }],
  },
  {
    id: "incomplete-recovery-starts",
    hazard: "–",
    what: "a member starts from the data of an interrupted recovery",
    tests: ["tests/integration/recovery/storages_test.ts"],
    patches: [{
      find: `if (this.#recovery?.isFinished !== false) return;`,
      replace: `if (this.#lastIndex !== null) return;`,
    }],
  },
  {
    id: "incomplete-recovery-counts-as-data",
    hazard: "–",
    what: "an interrupted recovery is never finished",
    tests: ["tests/integration/recovery/storages_test.ts"],
    patches: [{
      find:
        `if ((await readRecovery(target))?.isFinished === false) return false;`,
      replace: ``,
    }],
  },
  {
    id: "recovery-overwrites-data",
    hazard: "–",
    what: "a recovery overwrites data that has accepted writes",
    tests: ["tests/integration/recovery/start_test.ts"],
    patches: [{
      find: `return isUsed ||`,
      replace: `return isUsed &&`,
    }],
  },
  {
    id: "force-on-any-storage",
    hazard: "–",
    what: "a plan creates a cluster on a server that it is not for",
    tests: ["tests/integration/recovery/storages_test.ts"],
    patches: [{
      find: `(storageId ?? owner.storageId)`,
      replace: `(owner.storageId ?? storageId)`,
    }],
  },
  {
    id: "force-reuses-a-name",
    hazard: "–",
    what: "a server that has lost its new storage forces a second cluster",
    tests: ["tests/integration/recovery/storages_test.ts"],
    patches: [{
      find: `record.storageId !== targetId`,
      replace: `record.storageId === targetId`,
    }],
  },
  {
    id: "retired-storage-starts",
    hazard: "–",
    what: "the survivor can revive the old cluster",
    tests: ["tests/integration/recovery/storages_test.ts"],
    patches: [{
      find: `throw retired(record.successor);`,
      replace: `continue;`,
    }],
  },
  {
    id: "recovery-starts-a-second-cluster",
    hazard: "–",
    what: "two servers that were recovered separately both accept writes",
    tests: ["tests/integration/recovery/mistakes_test.ts"],
    patches: [{
      find:
        `await host.discovery.requireOnlyCluster(settings, stored, hasRun);`,
      replace: ``,
    }],
  },
  {
    id: "restore-takes-another-address",
    hazard: "–",
    what: "data that was restored on the wrong server starts there",
    tests: ["tests/integration/recovery/mistakes_test.ts"],
    patches: [{
      find: `if (!hasRun && address !== host.address) {`,
      replace: `if (address === undefined) {`,
    }],
  },
  {
    id: "repair-finishes-a-recovery",
    hazard: "–",
    what: "a repair makes the data of an interrupted recovery look complete",
    tests: ["tests/integration/recovery/storages_test.ts"],
    patches: [{
      find: `!await hasAnyRun(members)`,
      replace: `await hasAnyRun(members)`,
    }],
  },
  {
    id: "database-starts-beside-a-log",
    hazard: "–",
    what: "a key-value storage starts empty beside a restored log",
    tests: ["tests/integration/recovery/storages_test.ts"],
    patches: [{
      find: `if (holdsLog(place))`,
      replace: `if (holdsLog(place) && !place)`,
    }],
  },
  {
    id: "log-starts-beside-a-database",
    hazard: "–",
    what: "a log starts empty beside a restored key-value storage",
    tests: ["tests/integration/recovery/storages_test.ts"],
    patches: [{
      find: `requireNoDatabase(fileSystem, directory);`,
      replace: ``,
    }],
  },
  {
    id: "repair-lets-the-member-vote",
    hazard: "H80",
    what:
      "an unregistered member rejoins its group after losing votes and entries",
    tests: ["tests/integration/recovery/salvage_test.ts"],
    patches: [{
      find: `isRegistered || others.length > 0`,
      replace: `isRegistered`,
    }],
  },
  {
    id: "repair-reuses-revisions",
    hazard: "–",
    what: "the only member assigns the revisions of its lost entries again",
    tests: ["tests/integration/recovery/repair_test.ts"],
    patches: [{
      find: `catalog.countSkip(group, skipped)`,
      replace: `1`,
    }],
  },
  {
    id: "repair-overwrites-tombstones",
    hazard: "H80",
    what: "the tombstones of lost members replace those of destroyed members",
    tests: ["tests/integration/recovery/salvage_test.ts"],
    patches: [{
      find: `(stored?.lastIndex ?? 0) + 1`,
      replace: `1`,
    }],
  },
  {
    id: "repair-keeps-an-emptied-group",
    hazard: "H80",
    what: "a group that has lost all its data is kept as if it were new",
    tests: ["tests/integration/recovery/salvage_test.ts"],
    patches: [{
      find: `if (lastIndex === 0 && trace.hasData) return [];`,
      replace: ``,
    }],
  },
];
