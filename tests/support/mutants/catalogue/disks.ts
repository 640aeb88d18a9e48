/**
 * Bugs in the handling of lost disks.
 *
 * @module
 */
import type { Mutant } from "../mutant.ts";

/**
 * Bugs in the rules for initial members with an empty disk. Such an initial
 * member may have lost an earlier disk.
 */
const EMPTIED: readonly Mutant[] = [
  {
    id: "majority-bootstraps",
    hazard: "H80",
    what: "a majority of empty initial members elects a first leader",
    tests: ["tests/unit/core/profile_test.ts"],
    patches: [{
      find: `? tracker.unanimousResult()`,
      replace: `? tracker.voteResult()`,
    }],
  },
  {
    id: "first-vote-repeated",
    hazard: "H80",
    what: "a first leader that has lost its disk is elected in its old term",
    tests: ["tests/unit/core/membership/disk_test.ts"],
    patches: [{
      find: `message.from && !needsAllVotes(raft);`,
      replace: `message.from;`,
    }],
  },
  {
    id: "wiped-member-elects",
    hazard: "H80",
    what:
      "an initial member with an empty disk votes for a candidate that has entries",
    tests: ["tests/unit/core/membership/disk_test.ts"],
    patches: [{
      find: `const grant = canVote && canCompareLogs &&`,
      replace: `const grant = canVote &&`,
    }],
  },
  {
    id: "wiped-member-campaigns",
    hazard: "H80",
    what:
      "an initial member that may have lost its disk campaigns with a partial log",
    tests: ["tests/unit/core/membership/disk_test.ts"],
    patches: [{
      find: `!(this.mayHaveLostLog && this.log.lastIndex > 0) &&`,
      replace: ``,
    }],
  },
  {
    id: "wiped-member-refilled-by-any-entry",
    hazard: "H80",
    what:
      "an initial member with an empty disk counts as recovered after one entry",
    tests: ["tests/unit/core/membership/disk_test.ts"],
    patches: [{
      find:
        `if (holdsTerm && matched >= leaderCommit) raft.mayHaveLostLog = false;`,
      replace: `if (holdsTerm || matched > 0) raft.mayHaveLostLog = false;`,
    }],
  },
];

/** Bugs of leaders whose follower has lost acknowledged entries. */
const LOST: readonly Mutant[] = [
  {
    id: "lost-log-unnoticed",
    hazard: "H80",
    what: "a leader never notices that a member has lost its log",
    tests: ["tests/unit/core/membership/disk_test.ts"],
    patches: [{
      find: `return this.loss === "proven";`,
      replace: `return false;`,
    }],
  },
  {
    id: "lost-log-asked-at-once",
    hazard: "H80",
    what:
      "a leader does not pause between probes of a member that lost its log",
    tests: ["tests/unit/core/membership/disk_test.ts"],
    patches: [{
      find: `if (progress.maybeDeny(index, message.recheck === true)) {`,
      replace: `if (index < 0) {`,
    }],
  },
  {
    id: "lost-log-at-first-denial",
    hazard: "H26, H80",
    what: "a leader concludes from one rejection that a member lost its log",
    tests: ["tests/unit/core/membership/disk_test.ts"],
    patches: [{
      find: `this.loss = "suspected";`,
      replace: `this.loss = "proven";`,
    }],
  },
  {
    id: "lost-log-by-copies",
    hazard: "H26, H80",
    what: "a leader takes copies of one rejection as proof of a lost log",
    tests: ["tests/unit/core/replication_replayed_rejection_test.ts"],
    patches: [{
      find: `else if (isRecheck) this.loss = "proven";`,
      replace: `else this.loss = "proven";`,
    }],
  },
];

/** All mutants of this file. */
export const DISKS: readonly Mutant[] = [...EMPTIED, ...LOST];
