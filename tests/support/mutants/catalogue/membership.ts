/**
 * Bugs in membership changes, and in the handling of removed and staging
 * members.
 *
 * @module
 */
import type { Mutant } from "../mutant.ts";

const MEMBERSHIP = "src/core/membership.ts";
const TRACKER = "src/core/tracker.ts";

/** Bugs in proposing, computing and applying membership changes. */
const CHANGES: readonly Mutant[] = [
  {
    id: "change-while-one-is-pending",
    hazard: "H83",
    what: "a leader accepts a membership change while another one is pending",
    patches: [{
      find:
        `if (raft.pendingConfIndex > raft.log.appliedIndex) return "changePending";`,
      replace: ``,
    }],
  },
  {
    id: "inherited-change-overlooked",
    hazard: "H76, H83",
    what: "a new leader ignores pending membership changes of earlier leaders",
    tests: [
      "tests/unit/core/membership/changes_test.ts",
      "tests/unit/core/election_test.ts",
    ],
    patches: [{
      find: `this.pendingConfIndex = this.log.lastIndex;`,
      replace: ``,
    }],
  },
  {
    id: "joint-never-left",
    hazard: "H82",
    what: "no leader proposes to leave a joint configuration",
    patches: [{
      find: `proposeChange(raft, { change: LEAVE_JOINT });`,
      replace: ``,
    }],
  },
  {
    id: "joint-left-twice",
    hazard: "H82",
    what: "a leader repeatedly proposes to leave the same joint configuration",
    patches: [
      {
        find:
          `if (raft.pendingConfIndex > raft.log.appliedIndex) return "changePending";`,
        replace: ``,
      },
      {
        find:
          `if (raft.role !== "leader" || !conf.autoLeave || !isJoint(conf)) return;
  if (raft.pendingConfIndex > raft.log.appliedIndex) return;`,
        replace:
          `if (raft.role !== "leader" || !conf.autoLeave || !isJoint(conf)) return;`,
      },
    ],
  },
  {
    id: "removed-leader-leads-on",
    hazard: "H78, §4.2.2",
    what: "a removed leader never hands over its leadership",
    patches: [{
      find: `if (isVoter(before, raft.id)) beginHandOver(raft);
      return;`,
      replace: `return;`,
    }, {
      find: `return raft.role === "leader" &&
    raft.profile`,
      replace: `return raft.role === "candidate" &&
    raft.profile`,
    }],
  },
  {
    id: "removed-leader-counts-itself",
    hazard: "H78, §4.2.2",
    what: "a leader without a vote still counts its own log in commits",
    patches: [
      {
        find: `import { isVoter, isWitness, Tracker } from "./tracker.ts";`,
        replace:
          `import { isVoter, isWitness, majorityIndex, Tracker } from "./tracker.ts";`,
      },
      {
        find: `const index = this.tracker.quorumMatch();`,
        replace: `const { conf, progress } = this.tracker;
    const index = isVoter(conf, this.id)
      ? this.tracker.quorumMatch()
      : majorityIndex(
        [...conf.voters, this.id],
        (id) =>
          id === this.id
            ? this.log.stableIndex
            : progress.get(id)?.matchIndex,
      );`,
      },
    ],
  },
  {
    id: "two-voters-without-joint",
    hazard: "§4.1, §4.3",
    what: "several voters can change without a joint configuration",
    patches: [{
      find: `? steps.length > 1 || dropsDataVoterWithWitnesses(conf, steps)`,
      replace: `? false`,
    }, {
      find:
        `if (differences(conf.voters, draft.voters) > 1) return "manyVoters";`,
      replace: ``,
    }],
  },
  {
    id: "demoted-voter-vanishes",
    hazard: "§4.3",
    what: "a voter that should become a learner is removed from the group",
    patches: [{
      find: `for (const id of draft.learnersNext) draft.learners.add(id);`,
      replace: ``,
    }],
  },
  {
    id: "demoted-voter-learns-at-once",
    hazard: "§4.3",
    what:
      "a demoted voter becomes a learner before the joint configuration ends",
    patches: [{
      find: `if (draft.outgoing.has(id)) draft.learnersNext.add(id);
  else draft.learners.add(id);`,
      replace: `draft.learners.add(id);`,
    }],
  },
  {
    id: "removed-id-forgotten",
    hazard: "H80",
    what: "the group forgets the ids of removed members",
    patches: [{
      find: `draft.removed.add(id);`,
      replace: ``,
    }],
  },
  {
    id: "removed-in-joint-forgotten",
    hazard: "H80",
    what: "the group forgets the ids of members that a joint change removed",
    patches: [{
      find: `if (!isMember(draft, id)) forget(draft, id);`,
      replace: `if (!isMember(draft, id)) draft.addresses.delete(id);`,
    }],
  },
  {
    id: "progress-lost-by-change",
    hazard: "H85",
    what: "a membership change resets the progress of the remaining members",
    tests: ["tests/unit/core/append_test.ts"],
    patches: [{
      file: TRACKER,
      find: `if (known !== undefined) {`,
      replace: `if (known !== undefined && id === 0) {`,
    }],
  },
  {
    id: "smaller-quorum-unnoticed",
    hazard: "H40",
    what:
      "a leader does not recount its entries when the quorum becomes smaller",
    patches: [{
      file: MEMBERSHIP,
      find: `if (raft.maybeCommit()) afterCommit(raft);`,
      replace: `if (raft.id < 0) afterCommit(raft);`,
    }],
  },
  {
    id: "applied-change-forgotten-at-start",
    hazard: "H69",
    what:
      "a restarted member uses the snapshot's configuration, not a newer one",
    patches: [{
      find: `known.index > restored.snapshot.index`,
      replace: `known.index < restored.snapshot.index`,
    }],
  },
  {
    id: "learners-without-heartbeats",
    hazard: "H31",
    what: "the leader sends no heartbeats to learners",
    patches: [{
      find: `if (id === raft.id) continue;
    const progress`,
      replace: `if (id === raft.id || raft.tracker.conf.learners.includes(id)) {
      continue;
    }
    const progress`,
    }],
  },
];

/**
 * Bugs in how removed and staging members are treated, and in the preconditions
 * of membership changes.
 */
const MEMBERS: readonly Mutant[] = [
  {
    id: "removed-member-heard",
    hazard: "H09, §4.2.3",
    what: "a member responds removed members like current members",
    patches: [{
      find:
        `if (!isBarred(raft, message.from) || message.from === raft.id) return false;`,
      replace: `if (message.from > 0) return false;`,
    }],
  },
  {
    id: "removed-member-not-told",
    hazard: "H09, H79",
    what: "removed members are never notified of their removal",
    patches: [{
      find: `function sendRemovalNotice(raft: Raft, to: MemberId): void {
`,
      replace: `function sendRemovalNotice(raft: Raft, to: MemberId): void {
  if (to > 0) return;
`,
    }],
  },
  {
    id: "removed-member-campaigns",
    hazard: "H09",
    what: "a member that knows of its removal still campaigns",
    tests: ["tests/unit/core/removal/removal_test.ts"],
    patches: [{
      find: `this.removal.notice === null &&
      `,
      replace: ``,
    }],
  },
  {
    id: "removed-id-comes-back",
    hazard: "H80",
    what: "a leader accepts a change that adds a removed id again",
    tests: ["tests/unit/core/validate_change_test.ts"],
    patches: [{
      find: `if (removed.has(id)) return "removedMember";`,
      replace: ``,
    }],
  },
  {
    id: "change-against-other-conf",
    hazard: "H90",
    what:
      "a leader accepts a change that expects another configuration version",
    patches: [{
      find:
        `if (expect !== undefined && expect !== conf.version) return "conflict";`,
      replace: ``,
    }],
  },
  {
    id: "change-without-live-quorum",
    hazard: "H81, H86",
    what: "a leader accepts a change whose new quorum may not be alive",
    patches: [{
      find:
        `if (force !== true && isAtRisk(conf, result, isLive)) return "quorumAtRisk";`,
      replace: ``,
    }],
  },
  {
    id: "staging-promoted-at-once",
    hazard: "H81, §4.2.1",
    what: "a staging member becomes a voter before it has caught up",
    patches: [{
      find: `conf.staging.find((id) => isCaughtUp(raft, id));`,
      replace: `conf.staging.at(0);`,
    }],
  },
  {
    id: "staging-never-promoted",
    hazard: "H81, §4.2.1",
    what: "a staging member never becomes a voter",
    patches: [{
      find: `if (conf.staging.length === 0 || isJoint(conf)) return;`,
      replace: `if (conf.staging.length >= 0) return;`,
    }],
  },
];

/** Witnesses (thesis §11.7.2). */
const WITNESSES: readonly Mutant[] = [
  {
    id: "witness-campaigns",
    hazard: "H89",
    what: "a witness campaigns to become leader",
    patches: [{
      find: `!isWitness(conf, this.id) &&`,
      replace: ``,
    }],
  },
  {
    id: "witness-majority",
    hazard: "H89",
    what: "a configuration can have a majority of witnesses",
    patches: [{
      find: `if (count >= majority(draft.voters.size)) return "witness";`,
      replace: ``,
    }],
  },
  {
    id: "witness-becomes-data-member",
    hazard: "H89",
    what: "a change can turn a witness into a data member, or the reverse",
    patches: [{
      find:
        `if (old.witnesses.has(id) !== draft.witnesses.has(id)) return "witness";`,
      replace: ``,
    }],
  },
  {
    id: "witness-gets-payload",
    hazard: "H89",
    what: "a witness receives and stores the payloads of commands",
    patches: [
      {
        find: `const sent = isWitness(raft.tracker.conf, to)`,
        replace: `const sent = to === 0`,
      },
      {
        find: `if (isWitness(conf, id)) return withoutPayload(entries);`,
        replace: ``,
      },
    ],
  },
  {
    id: "witness-counts-before-data",
    hazard: "H89",
    what:
      "a witness gets and counts entries before the data voters that keep up",
    patches: [{
      find: `if (isWaitedFor) limit`,
      replace: `if (isWaitedFor && id === 0) limit`,
    }],
  },
  {
    id: "witness-sent-before-data",
    hazard: "H89",
    what: "a witness gets entries before the data voters that keep up",
    patches: [{
      find: `return Math.min(
      dataLimit(this),
      witnessLimit(this, this.#self, electionTicks),
    );`,
      replace: `return dataLimit(this) + 0 * electionTicks;`,
    }],
  },
  {
    id: "witness-sent-before-leader",
    hazard: "H89",
    what: "a witness gets entries before any data voter has stored them",
    patches: [{
      find: `return Math.min(
      dataLimit(this),
      witnessLimit(this, this.#self, electionTicks),
    );`,
      replace: `return witnessLimit(this, this.#self, electionTicks);`,
    }],
  },
  {
    id: "witness-reads",
    hazard: "H89",
    what: "a witness can request reads although it has no data",
    tests: ["tests/unit/core/membership/witness_test.ts"],
    patches: [{
      find:
        `if (leader === null || isWitness(raft.tracker.conf, id)) return false;`,
      replace: `if (leader === null) return false;`,
    }, {
      find:
        `if (isWitness(raft.tracker.conf, message.from)) return "accepted";`,
      replace: ``,
    }],
  },
  {
    id: "transfer-to-witness",
    hazard: "H89, H113",
    what: "a leader transfers its leadership to a witness",
    tests: ["tests/unit/core/membership/witness_test.ts"],
    patches: [{
      find: `target !== raft.id &&
    !raft.tracker.conf.witnesses.includes(target);`,
      replace: `target !== raft.id;`,
    }],
  },
  {
    id: "data-member-without-payload",
    hazard: "H89",
    what: "a leader sends entries without payloads to data members",
    patches: [{
      find: `const sent = isWitness(raft.tracker.conf, to)`,
      replace: `const sent = raft.tracker.conf.witnesses.length > 0`,
    }],
  },
];

/** All mutants of this file. */
export const MEMBERSHIP_MUTANTS: readonly Mutant[] = [
  ...CHANGES,
  ...MEMBERS,
  ...WITNESSES,
];
