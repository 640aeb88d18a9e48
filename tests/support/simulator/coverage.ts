/**
 * Hits the coverage marks that can be seen from outside the simulator: in the
 * options, the messages, the cores and the committed log.
 *
 * @module
 */
import type {
  AppendEntriesResponse,
  Message,
} from "../../../src/core/message.ts";
import type { RawNode } from "../../../src/core/raw_node.ts";
import type { Ready } from "../../../src/core/ready.ts";
import type { LogIndex, MemberId, Term } from "../../../src/core/types.ts";
import type { MarkCounter } from "../../../src/simulator/base/marks.ts";
import type { ConfAt } from "../../../src/simulator/checks/logs.ts";
import type { Oracle } from "../../../src/simulator/checks/oracle.ts";
import type { Packet } from "../../../src/simulator/platform/network.ts";
import type {
  GroupListener,
  SimGroup,
} from "../../../src/simulator/world/group.ts";
import {
  around,
  type SimMember,
  STEPS,
} from "../../../src/simulator/world/member.ts";
import type { World } from "../../../src/simulator/world/world.ts";
import type { ProtocolChecks } from "./checks/protocol.ts";
import type { RaftChecks } from "./checks/raft_checks.ts";
import type { Mark } from "./marks.ts";

type Marks = MarkCounter<Mark>;
type Role = "voters" | "learners" | "learnersNext" | "staging";

/** If two ticks of a member are further apart than this, ticks were skipped. */
const TICK_GAP_MS = 300;

/** Ticks between two samples of a leader's view of its followers. */
const SAMPLE_TICKS = 20;

/** Call it before the run. */
export function watchCoverage(
  { groups, options }: World,
  checks: readonly ProtocolChecks[],
  marks: Marks,
): void {
  const all = options.flags.flat();
  const isMixed = all.some((one) =>
    one.preVote !== all[0]?.preVote || one.checkQuorum !== all[0]?.checkQuorum
  );
  if (isMixed) marks.hit("mixedFlags");
  if (groups.length > 1) marks.hit("severalGroups");
  for (const { group, raft } of checks) {
    if (group.conf.witnesses.length > 0) marks.hit("initialWitness");
    group.listen(new MessageCoverage(group, marks));
    group.listen(new CoreCoverage(group, raft, marks));
  }
}

class MessageCoverage implements GroupListener {
  readonly #group: SimGroup;
  readonly #marks: Marks;
  /** Highest acknowledged index, by term and follower. */
  readonly #acknowledged = new Map<string, LogIndex>();

  constructor(group: SimGroup, marks: Marks) {
    this.#group = group;
    this.#marks = marks;
  }

  sees(message: Message): void {
    const marks = this.#marks;
    switch (message.type) {
      case "requestVoteResponse":
        if (message.reject) marks.hit("voteRejected");
        return;
      case "requestPreVoteResponse": {
        if (!message.reject) return marks.hit("preVoteGranted");
        const leader = this.#group.memberOf(message.from)?.core?.leader;
        return marks.hit(
          leader ? "preVoteRejectedWhileLed" : "preVoteRejected",
        );
      }
      case "appendEntriesResponse":
        if (message.reject && message.index - message.hintIndex > 1) {
          marks.hit("fastBacktrack");
        }
        return;
      case "installSnapshot":
        marks.hit("snapshotSent");
        if (message.snapshot.conf.votersOutgoing.length > 0) {
          marks.hit("jointSnapshotSent");
        }
        return;
      case "timeoutNow":
        return marks.hit("transferTriggered");
      case "removed":
        return marks.hit("removedTold");
    }
  }

  arrives({ copy, generation, message }: Packet): void {
    const core = this.#group.memberOf(message.to)?.core;
    if (core === undefined || message.type === "host") return;
    const sender = this.#group.memberOf(message.from);
    if (generation < (sender?.generation ?? 0)) {
      this.#marks.hit("oldGenerationMessage");
    }
    if (message.term > 0 && message.term < core.term) {
      this.#marks.hit("oldTermMessage");
    } else if (message.type === "appendEntriesResponse") {
      this.#noteResponse(message);
    } else if (message.type === "propose" && copy) {
      this.#marks.hit("proposalRepeated");
    } else this.#noteAppend(message, core);
  }

  #noteResponse({ term, from, index, reject }: AppendEntriesResponse): void {
    const key = `${term} ${from}`;
    const newest = this.#acknowledged.get(key) ?? 0;
    if (reject) {
      if (index <= newest) this.#marks.hit("staleRejection");
      return;
    }
    if (index < newest) this.#marks.hit("staleAck");
    else this.#acknowledged.set(key, index);
  }

  #noteAppend(message: Message, core: RawNode): void {
    if (message.type !== "appendEntries" || core.role !== "follower") return;
    const { entries, prevLogIndex, prevLogTerm } = message;
    if (entries.length === 0) this.#marks.hit("emptyAppend");
    if (
      prevLogIndex >= core.commitIndex &&
      prevLogIndex + entries.length < core.lastIndex &&
      (core.termAt(prevLogIndex) ?? 0) === prevLogTerm
    ) this.#marks.hit("shortAppendAfterLonger");
  }
}

class CoreCoverage implements GroupListener {
  readonly #group: SimGroup;
  readonly #raft: RaftChecks;
  readonly #marks: Marks;
  readonly #candidates = new Map<Term, Set<MemberId>>();
  /** Number of committed configurations that have been examined. */
  #confCount = 1;

  constructor(group: SimGroup, raft: RaftChecks, marks: Marks) {
    this.#group = group;
    this.#raft = raft;
    this.#marks = marks;
  }

  started(member: SimMember): void {
    const { core } = member;
    if (core === undefined) return;
    this.#watchSteps(core);
    this.#watchTicks(core);
    markCalls(member, core, this.#marks);
    around(core, "ready", (ready) => markReady(core, ready(), this.#marks));
  }

  #watchSteps(core: RawNode): void {
    let seen: Pick<RawNode, "role" | "term"> = {
      role: "follower",
      term: core.term,
    };
    for (const name of [...STEPS, "step", "tick"] as const) {
      around(core, name, (run, ..._parameters) => {
        const result = run();
        if (core.role !== seen.role || core.term !== seen.term) {
          this.#roleChanged(core, seen);
          seen = { role: core.role, term: core.term };
        }
        this.#markChanges();
        return result;
      });
    }
    around(core, "step", (step, { type }) => {
      const before = core.commitIndex;
      const result = step();
      const isNews = type === "heartbeat" && core.commitIndex > before;
      if (isNews) this.#marks.hit("commitByHeartbeat");
      return result;
    });
  }

  #watchTicks(core: RawNode): void {
    const { time } = this.#group;
    let ticks = 0;
    let tickedAt = time.now;
    around(core, "tick", (tick) => {
      tick();
      if (time.now - tickedAt > TICK_GAP_MS) this.#marks.hit("ticksLeftOut");
      tickedAt = time.now;
      if (ticks++ % SAMPLE_TICKS !== 0 || core.role !== "leader") return;
      const isFull = core.status().progress.some(({ paused }) => paused);
      if (isFull) this.#marks.hit("appendWindowFull");
    });
  }

  #roleChanged(core: RawNode, seen: Pick<RawNode, "role" | "term">): void {
    const { id, role, term } = core;
    if (role === "leader") this.#elected(core);
    if (seen.role === "leader") {
      this.#marks.hit("leaderSteppedDown");
      if (term === seen.term) this.#marks.hit("leaderLostQuorum");
    }
    if (seen.role === "candidate" && role !== "leader") {
      this.#marks.hit("candidateFailed");
      if (
        (this.#candidates.get(seen.term)?.size ?? 0) > 1 &&
        !this.#raft.leaderLogs.has(seen.term)
      ) this.#marks.hit("splitVote");
    }
    if (role !== "candidate") return;
    this.#candidates.set(term, new Set(this.#candidates.get(term)).add(id));
  }

  #elected(core: RawNode): void {
    const { members, oracle } = this.#group;
    const inheritedIndex =
      this.#raft.leaderLogs.get(core.term)?.inherited.length ??
        0;
    this.#marks.hit("leaderElected");
    if (this.#raft.leaderLogs.size > 1) this.#marks.hit("leaderOfLaterTerm");
    if (inheritedIndex > oracle.committed.lastIndex) {
      this.#marks.hit("priorTermEntriesAtElection");
      const next = oracle.committed.lastIndex + 1;
      if (this.#raft.onQuorum(core.conf, next, core.termAt(next) ?? 0)) {
        this.#marks.hit("figure8Threat");
      }
    }
    const longer = members.some(({ disk }) =>
      disk.durable.lastIndex > inheritedIndex
    );
    if (longer) this.#marks.hit("shorterLogElected");
  }

  #markChanges(): void {
    const { oracle } = this.#group;
    const { confs } = oracle.committed;
    for (; this.#confCount < confs.length; this.#confCount++) {
      const [before, after] = confs.slice(this.#confCount - 1);
      if (before && after) markChange(oracle, before, after, this.#marks);
    }
  }
}

/** Watches the host's calls to the core. */
function markCalls(member: SimMember, core: RawNode, marks: Marks): void {
  around(core, "reportSnapshot", (report, _, wasDelivered) => {
    if (!wasDelivered) marks.hit("snapshotReportedFailed");
    report();
  });
  around(core, "transferLeadership", (transfer, to) => {
    const { own = 0, stored = 0 } = member.machine?.handlers.versions ?? {};
    if (core.role === "leader" && own !== stored) {
      const version = member.handle?.status().members
        .find(({ id }) => id === to)?.version ?? -1;
      if (version >= stored && own < stored) {
        marks.hit("handedOverByOutdated");
      }
      if (version >= stored && version < own) {
        marks.hit("handedToOlderRelease");
      }
    }
    return transfer();
  });
  around(core, "suspectLeader", (suspect, id) => {
    if (core.leader === id) marks.hit("leaderRefused");
    suspect();
  });
  around(core, "wake", (wake) => {
    if (core.absent.length > 0) marks.hit("quiescedWithoutMember");
    wake();
  });
  around(core, "dropLease", (drop) => {
    marks.hit("clockJumped");
    drop();
  });
}

function markReady(core: RawNode, ready: Ready, marks: Marks): Ready {
  if (ready.bootstrapConf !== undefined) marks.hit("bootstrapLearned");
  for (const { purpose } of ready.loads) {
    marks.hit(purpose === "apply" ? "loadForApply" : "loadForFollower");
  }
  const first = ready.entries[0];
  if (first !== undefined && first.index > core.stableIndex + 1) {
    marks.hit("readysOverlapped");
  }
  return ready;
}

function markChange(
  { committed }: Oracle,
  before: ConfAt,
  after: ConfAt,
  marks: Marks,
): void {
  const isNow = (list: Role, from: Role) =>
    after.conf[list].some((id) => before.conf[from].includes(id));
  if (isNow("voters", "staging")) marks.hit("stagingPromoted");
  if (isNow("voters", "learners")) marks.hit("learnerPromoted");
  if (isNow("learners", "voters") || isNow("learnersNext", "voters")) {
    marks.hit("voterDemoted");
  }
  if (after.conf.witnesses.length > before.conf.witnesses.length) {
    marks.hit("witnessAdded");
  }
  if (after.conf.removed.length > before.conf.removed.length) {
    marks.hit("memberRemoved");
  }
  if (after.conf.voters.length === 1 && before.conf.voters.length > 1) {
    marks.hit("downToOneVoter");
  }
  const termAt = (index: LogIndex) => committed.termAt(index);
  const { votersOutgoing } = before.conf;
  if (votersOutgoing.length === 0) return;
  marks.hit("jointLeft");
  if (termAt(before.index) !== termAt(after.index)) {
    marks.hit("jointLeftByAnother");
  }
}
