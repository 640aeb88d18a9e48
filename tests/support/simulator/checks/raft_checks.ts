/**
 * Checks the safety rules of Raft. It examines every member after every step,
 * and unlike the members, it can read all disks.
 *
 * @module
 */
import type { RawNode } from "../../../../src/core/raw_node.ts";
import type { Ready } from "../../../../src/core/ready.ts";
import type {
  ConfState,
  Entry,
  LogIndex,
  MemberId,
  Role,
  SnapshotMeta,
  Term,
} from "../../../../src/core/types.ts";
import type { MarkCounter } from "../../../../src/simulator/base/marks.ts";
import {
  type CheckName,
  fail,
} from "../../../../src/simulator/base/violation.ts";
import { ConfChecks } from "./conf_checks.ts";
import {
  isQuorum,
  rolesKey,
} from "../../../../src/simulator/checks/conf_model.ts";
import type { CommittedLog } from "../../../../src/simulator/checks/logs.ts";
import type { Oracle } from "../../../../src/simulator/checks/oracle.ts";
import { type LeaderLog, VoteRegister } from "./elections.ts";
import type { MemberView } from "../../../../src/simulator/checks/member_view.ts";

/**
 * The core's self-check is O(n), so it runs only when a visible field changes,
 * or after this many steps.
 */
const MAX_UNCHECKED_STEPS = 8;

/** Visible fields of a member after its last step. */
interface Seen {
  role: Role;
  term: Term;
  commit: LogIndex;
  applied: LogIndex;
  last: LogIndex;
  conf: ConfState | undefined;
  /** Whether a Ready was taken since the member was elected. */
  readySinceElected: boolean;
}

export interface RaftCheckParts {
  /** All members that were ever added. The list may grow. */
  readonly members: readonly MemberView[];
  readonly oracle: Oracle;
  readonly marks: MarkCounter;
  /** A leader that is no longer a voter may lead for this many more ticks. */
  readonly handOverTicks: number;
  /** Disabled checks. */
  readonly mute: readonly CheckName[];
}

/** Checks one group over the whole run. */
export class RaftChecks {
  readonly committed: CommittedLog;
  readonly leaderLogs: Map<Term, LeaderLog> = new Map();
  readonly #oracle: Oracle;
  readonly voteRegister: VoteRegister = new VoteRegister();
  readonly #members: readonly MemberView[];
  readonly #marks: MarkCounter;
  readonly confs: ConfChecks;
  readonly #skipsOwnTermCheck: boolean;
  readonly #seen: Seen[] = [];
  /** The last committed index whose commit has been checked. */
  #checkedCommit: LogIndex = 0;
  #unchecked = 0;

  constructor({ members, oracle, marks, handOverTicks, mute }: RaftCheckParts) {
    this.#oracle = oracle;
    this.committed = oracle.committed;
    this.confs = new ConfChecks(members, this.committed, marks, handOverTicks);
    this.#members = members;
    this.#marks = marks;
    this.#skipsOwnTermCheck = mute.includes("commitOfOwnTerm");
  }

  /** The newest term that had a leader. */
  get newestTerm(): Term {
    return this.#oracle.newestTerm;
  }

  started(member: MemberView, core: RawNode): void {
    const { hardState } = member.disk;
    this.#seen[member.id] = {
      role: "follower",
      term: hardState.term,
      commit: 0,
      applied: 0,
      last: member.disk.durable.lastIndex,
      conf: undefined,
      readySinceElected: false,
    };
    if (core.lastIndex !== member.disk.durable.lastIndex) {
      fail(
        "logAccuracy",
        `Member ${member.id} restarted with last index ${core.lastIndex}, but its disk ends at ${member.disk.durable.lastIndex}`,
      );
    }
    this.observe(member, core);
  }

  /** Called after each step of a core, once the oracle has seen it. */
  observe(member: MemberView, core: RawNode): void {
    const seen = this.#lastSeen(member.id);
    const { role, term, commitIndex, appliedIndex, lastIndex } = core;
    if (term < seen.term) {
      fail(
        "monotonicTerm",
        `Member ${member.id} went back from term ${seen.term} to ${term}`,
      );
    }
    if (role === "leader" && (role !== seen.role || term !== seen.term)) {
      this.#elected(member, core, seen);
    }
    if (role === "leader") this.#leads(member, core, seen);
    if (commitIndex !== seen.commit) {
      this.#commitMoved(member, core, seen.commit);
    }
    if (appliedIndex < seen.applied || appliedIndex > commitIndex) {
      fail(
        "commitMonotonic",
        `Member ${member.id} has applied ${appliedIndex}; it had applied ${seen.applied} before, and its commit index is ${commitIndex}`,
      );
    }
    if (lastIndex > 0 && core.termAt(lastIndex) === undefined) {
      fail(
        "currentIndex",
        `Member ${member.id} has no entry at its last index ${lastIndex}`,
      );
    }
    if (core.conf !== seen.conf || appliedIndex !== seen.applied) {
      this.confs.settled(member, core);
    }
    if (core.conf !== seen.conf) this.confs.switched(member, core);
    const isChanged = role !== seen.role || term !== seen.term ||
      commitIndex !== seen.commit || appliedIndex !== seen.applied ||
      lastIndex !== seen.last;
    if (isChanged || ++this.#unchecked >= MAX_UNCHECKED_STEPS) {
      this.#unchecked = 0;
      core.check();
    }
    seen.role = role;
    seen.term = term;
    seen.commit = commitIndex;
    seen.applied = appliedIndex;
    seen.last = lastIndex;
    seen.conf = core.conf;
  }

  /** Called when the host has taken a Ready and is about to write it. */
  readyTaken(member: MemberView, core: RawNode, ready: Ready): void {
    const seen = this.#lastSeen(member.id);
    const { written } = member.disk;
    const { snapshot } = ready;
    if (snapshot !== undefined) this.#logReplaced(member, snapshot);
    const first = ready.entries[0];
    if (first !== undefined) {
      const last = snapshot?.index ?? written.lastIndex;
      if (first.index > last + 1 || first.index < 1) {
        fail(
          "entryIds",
          `Member ${member.id} writes entries from ${first.index} on, but its log ends at ${last}`,
        );
      }
      if (first.index <= last) {
        this.#suffixReplaced(member, core, ready, seen);
      }
      const before = snapshot?.term ?? written.termAt(first.index - 1);
      checkEntryIds(member.id, ready.entries, before);
    }
    if (seen.role === "leader") seen.readySinceElected = true;
    const command = ready.entries.find(({ type }) => type === "command");
    if (command === undefined || !this.committed.isWitness(member.id)) return;
    fail(
      "witnessPayload",
      `Witness ${member.id} stores the payload of entry ${command.index}`,
    );
  }

  /**
   * Called when the core has no further Ready for the host. The written log
   * must now equal the core's log.
   */
  readysDrained(member: MemberView, core: RawNode): void {
    const { written } = member.disk;
    const last = core.lastIndex;
    if (
      last === written.lastIndex &&
      (core.termAt(last) ?? 0) === written.lastTerm
    ) return;
    fail(
      "logAccuracy",
      `The log of member ${member.id} ends at (index ${last}, term ${
        core.termAt(last)
      }), but the written log ends at (index ${written.lastIndex}, term ${written.lastTerm})`,
    );
  }

  /** Records a vote. Each voter has one vote in each term. */
  votes(term: Term, voter: MemberId, candidate: MemberId): void {
    const before = this.voteRegister.note(term, voter, candidate);
    if (before === undefined) return;
    this.#marks.hit("voteRepeated");
    if (before === candidate) return;
    fail(
      "oneVotePerTerm",
      `Member ${voter} votes for ${candidate} in term ${term}, but had already voted for ${before}`,
    );
  }

  /**
   * Returns true if a quorum of `conf` stores the entry (index, term) durably
   * now.
   */
  onQuorum(conf: ConfState, index: LogIndex, term: Term): boolean {
    const has = (id: MemberId) => {
      const view = this.#members.find((member) => member.id === id);
      if (view === undefined) return false;
      // Deleted data counts as well, because the member may have acknowledged
      // it before the deletion.
      const heldThrough = view.isDestroyed ? view.loss?.heldThrough ?? 0 : 0;
      return index <= heldThrough || view.disk.durable.termAt(index) === term;
    };
    return isQuorum(conf, has);
  }

  checkSnapshot(teller: string, { index, term, conf }: SnapshotMeta): void {
    const { committed } = this;
    const expected = committed.confAt(index);
    if (
      index <= committed.lastIndex && term === committed.termAt(index) &&
      rolesKey(conf) === rolesKey(expected.conf)
    ) return;
    fail(
      "snapshotTruth",
      `${teller} has (index ${index}, term ${term}) and configuration ${
        rolesKey(conf)
      }, but the committed log has term ${
        committed.termAt(index)
      } there, and entry ${expected.index} made the configuration ${
        rolesKey(expected.conf)
      }`,
    );
  }

  #lastSeen(id: MemberId): Seen {
    const seen = this.#seen[id];
    if (seen === undefined) {
      throw new RangeError(
        `Cannot observe member ${id}: the member was never started`,
      );
    }
    return seen;
  }

  #elected(member: MemberView, core: RawNode, seen: Seen): void {
    const { term } = core;
    const before = this.leaderLogs.get(term);
    if (before !== undefined) {
      fail(
        "electionSafety",
        `Member ${member.id} (generation ${member.generation}) leads term ${term}, but member ${before.id} (generation ${before.generation}) already led it`,
      );
    }
    this.votes(term, member.id, member.id);
    seen.readySinceElected = false;
    this.#checkCompleteness(member, core);
    this.confs.elected(
      member,
      core,
      (voter) => this.voteRegister.hasVotedFor(term, voter, member.id),
    );
    const inherited = this.#termsBelow(term, core);
    this.leaderLogs.set(term, {
      id: member.id,
      generation: member.generation,
      inherited,
      lastIndex: core.lastIndex,
    });
  }

  /** Terms of the entries before the first entry of `term`. */
  #termsBelow(term: Term, core: RawNode): Term[] {
    const terms: Term[] = [];
    for (let index = 1; index <= core.lastIndex; index++) {
      const known = core.termAt(index) ?? this.committed.termAt(index);
      if (known >= term) break;
      terms.push(known);
    }
    return terms;
  }

  #checkCompleteness(member: MemberView, core: RawNode): void {
    const index = this.committed.lastIndexBefore(core.term);
    if (index === 0) return;
    if (core.termAt(index) === this.committed.termAt(index)) return;
    fail(
      "leaderCompleteness",
      `Member ${member.id} leads term ${core.term}, but its log has term ${
        core.termAt(index)
      } at index ${index}, where an entry of term ${
        this.committed.termAt(index)
      } was committed`,
    );
  }

  #leads(member: MemberView, core: RawNode, seen: Seen): void {
    const { term, lastIndex } = core;
    if (core.conf !== seen.conf) this.confs.leaderConfChanged(member, core);
    if (seen.role === "leader" && seen.term === term && lastIndex < seen.last) {
      fail(
        "leaderAppendOnly",
        `Leader ${member.id} of term ${term} truncated its log from ${seen.last} to ${lastIndex}`,
      );
    }
    const reign = this.leaderLogs.get(term);
    if (reign !== undefined) reign.lastIndex = lastIndex;
  }

  /**
   * Called when a snapshot replaces the log. This is wrong if the log already
   * holds the entries of the snapshot.
   */
  #logReplaced({ id, disk }: MemberView, snapshot: SnapshotMeta): void {
    const { written } = disk;
    const { index } = snapshot;
    this.checkSnapshot(`The snapshot that member ${id} installs`, snapshot);
    if (written.digestAt(index) !== this.committed.digestAt(index)) return;
    fail(
      "committedNotPopped",
      `Member ${id} replaces its log, which ends at ${written.lastIndex}, with a snapshot of index ${index}, although the log holds the same entries`,
    );
  }

  #suffixReplaced(
    member: MemberView,
    core: RawNode,
    { entries, hardState }: Ready,
    seen: Seen,
  ): void {
    const { written } = member.disk;
    const [first] = entries;
    if (first === undefined) return;
    if (first.term !== written.termAt(first.index)) {
      this.#marks.hit("conflictTruncated");
    }
    if (seen.role === "leader" && seen.readySinceElected) {
      fail(
        "leaderAppendOnly",
        `Leader ${member.id} of term ${core.term} replaces entries of its log from ${first.index} on`,
      );
    }
    // The sender may not know commits of later terms, so check only those up to
    // its own term. That is the member's term, unless this Ready changes it.
    // Then the last entry's term is a safe lower bound.
    const isTermKnown = hardState === undefined ||
      hardState.term === member.disk.hardState.term;
    const term = isTermKnown ? core.term : entries.at(-1)?.term ?? 0;
    if (
      first.index <= this.committed.lastIndexBefore(term + 1) &&
      written.digestAt(first.index) === this.committed.digestAt(first.index)
    ) {
      fail(
        "committedNotPopped",
        `Member ${member.id} replaces entries from ${first.index} on, but entries up to ${this.committed.lastIndex} are committed`,
      );
    }
  }

  #commitMoved(member: MemberView, core: RawNode, before: LogIndex): void {
    const { commitIndex: index, role, term } = core;
    if (index < before || index > core.lastIndex) {
      fail(
        "commitMonotonic",
        `Member ${member.id} moved its commit index from ${before} to ${index}, and its log ends at ${core.lastIndex}`,
      );
    }
    if (role === "leader" && index > this.#checkedCommit) {
      this.#leaderCommitted(member, core, index);
    }
    if (index > this.committed.lastIndex) {
      fail(
        "commitOnQuorum",
        `Member ${member.id} (${role} of term ${term}) has commit index ${index}, but the group has only committed ${this.committed.lastIndex}`,
      );
    }
    if ((core.termAt(index) ?? 0) !== this.committed.termAt(index)) {
      fail(
        "committedForever",
        `Member ${member.id} considers (index ${index}, term ${
          core.termAt(index)
        }) committed, but the group has committed term ${
          this.committed.termAt(index)
        } there`,
      );
    }
  }

  #leaderCommitted(member: MemberView, core: RawNode, index: LogIndex): void {
    const { term } = core;
    const { written, durable } = member.disk;
    if (core.termAt(index) !== term && !this.#skipsOwnTermCheck) {
      fail(
        "commitOfOwnTerm",
        `Leader ${member.id} of term ${term} commits (index ${index}, term ${
          core.termAt(index)
        }) by counting replicas, although the entry has another term`,
      );
    }
    if (!this.onQuorum(core.conf, index, core.termAt(index) ?? 0)) {
      fail(
        "commitOnQuorum",
        `Leader ${member.id} commits (index ${index}, term ${term}), but no quorum has stored it durably`,
      );
    }
    const last = this.#checkedCommit;
    if (written.digestAt(last) !== this.committed.digestAt(last)) {
      fail(
        "committedForever",
        `The log of leader ${member.id} of term ${term} differs from the committed log, which ends at index ${last}`,
      );
    }
    if (durable.lastIndex < index) this.#marks.hit("commitWithoutLeaderDisk");
    if (core.conf.votersOutgoing.length > 0) this.#marks.hit("jointCommit");
    this.#checkedCommit = index;
  }
}

/** Checks that indexes are contiguous and terms never decrease. */
function checkEntryIds(
  id: MemberId,
  entries: readonly Entry[],
  termBefore: Term,
): void {
  let index = (entries[0]?.index ?? 1) - 1;
  let term = termBefore;
  for (const entry of entries) {
    index++;
    if (entry.index !== index || entry.term < term || entry.term < 1) {
      fail(
        "entryIds",
        `Member ${id} writes (index ${entry.index}, term ${entry.term}) after (index ${
          index - 1
        }, term ${term})`,
      );
    }
    term = entry.term;
  }
}
