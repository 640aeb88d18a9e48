/**
 * Checks messages when a member sends them. Votes and acknowledgements must
 * match the disk. The messages of a leader must match its log (H01, H24, H28).
 *
 * @module
 */
import type {
  AppendEntries,
  AppendEntriesResponse,
  Heartbeat,
  InstallSnapshot,
  Message,
  Removed,
  RequestVote,
  RequestVoteResponse,
  TimeoutNow,
} from "../../../../src/core/message.ts";
import type { RawNode } from "../../../../src/core/raw_node.ts";
import type { MemberId } from "../../../../src/core/types.ts";
import { fail } from "../../../../src/simulator/base/violation.ts";
import { votesIn } from "../../../../src/simulator/checks/conf_model.ts";
import type { CommittedLog } from "../../../../src/simulator/checks/logs.ts";
import { type LeaderLog, leaderLogTermAt } from "./elections.ts";
import type { MemberView } from "../../../../src/simulator/checks/member_view.ts";
import type { RaftChecks } from "./raft_checks.ts";

export class MessageChecks {
  readonly #raft: RaftChecks;
  readonly #members: readonly MemberView[];
  readonly #transfers: TransferChecks;

  constructor(
    raft: RaftChecks,
    members: readonly MemberView[],
  ) {
    this.#raft = raft;
    this.#members = members;
    this.#transfers = new TransferChecks(raft.committed);
  }

  check(member: MemberView, message: Message): void {
    switch (message.type) {
      case "requestVoteResponse":
        if (!message.reject) this.#checkVote(member, message);
        return;
      case "requestVote":
        return this.#checkCandidate(member, message);
      case "appendEntriesResponse":
        return this.#checkResponse(member, message);
      case "appendEntries":
        return this.#checkAppend(member, message);
      case "heartbeat":
        return this.#checkHeartbeat(member, message);
      case "installSnapshot":
        return this.#checkInstall(member, message);
      case "timeoutNow":
        this.#checkLeads(member, message, "sends `timeoutNow`");
        this.#transfers.named(message);
        return;
      case "removed":
        return this.#checkRemoved(member, message);
      case "readIndexResponse":
        if (message.index > this.#raft.committed.lastIndex) {
          fail(
            "readIndex",
            `Leader ${member.id} sends read index ${message.index}, but only ${this.#raft.committed.lastIndex} is committed`,
          );
        }
        return;
      default:
        return;
    }
  }

  /**
   * A candidate's term, vote and log must be durable before it asks for votes.
   */
  #checkCandidate(member: MemberView, message: RequestVote): void {
    const { term, lastLogIndex, lastLogTerm } = message;
    const { hardState, durable } = member.disk;
    this.#transfers.asks(message);
    if (hardState.term > term) return;
    // If the term already has a leader, that leader may have replaced entries
    // of the candidate after the candidate created this request.
    const isLogThere = this.#raft.leaderLogs.has(term) ||
      durable.termAt(lastLogIndex) === lastLogTerm;
    if (
      hardState.term < term || hardState.vote !== member.id || !isLogThere
    ) {
      fail(
        "durableBeforeSent",
        `Member ${member.id} asks for votes in term ${term} with (index ${lastLogIndex}, term ${lastLogTerm}), but its disk has term ${hardState.term}, a vote for ${hardState.vote}, and an entry of term ${
          durable.termAt(lastLogIndex)
        } there`,
      );
    }
  }

  #checkVote(member: MemberView, message: RequestVoteResponse): void {
    const { term, to } = message;
    const { hardState } = member.disk;
    // A newer term on disk means that the vote was persisted and this message
    // is just late.
    if (
      hardState.term < term || hardState.term === term && hardState.vote !== to
    ) {
      fail(
        "durableBeforeSent",
        `Member ${member.id} sends its vote of term ${term} to ${to}, but its disk has term ${hardState.term} and a vote for ${hardState.vote}`,
      );
    }
    this.#raft.votes(term, member.id, to);
  }

  #checkResponse(member: MemberView, message: AppendEntriesResponse): void {
    const { term, index, reject } = message;
    const { hardState, durable } = member.disk;
    if (hardState.term < term) {
      fail(
        "durableBeforeSent",
        `Member ${member.id} responds in term ${term}, but its disk has term ${hardState.term}`,
      );
    }
    if (reject) return;
    // In a later term, the member may have replaced the entries.
    if (hardState.term > term || index === 0) return;
    const leadership = this.#raft.leaderLogs.get(term);
    const theirs = leadership === undefined
      ? 0
      : leaderLogTermAt(leadership, term, index);
    if (durable.lastIndex < index || durable.termAt(index) !== theirs) {
      fail(
        "durableBeforeSent",
        `Member ${member.id} acknowledges index ${index} in term ${term}, but its disk has term ${
          durable.termAt(index)
        } there, the leader's log has term ${theirs}, and the disk ends at ${durable.lastIndex}`,
      );
    }
  }

  #checkAppend(member: MemberView, message: AppendEntries): void {
    const { term, prevLogIndex, prevLogTerm, entries, commitIndex } = message;
    const leadership = this.#checkLeads(member, message, "sends entries");
    this.#checkPayload(member, message);
    if (commitIndex > this.#raft.committed.lastIndex) {
      fail(
        "messageTruth",
        `Leader ${member.id} sends commit index ${commitIndex}, but only ${this.#raft.committed.lastIndex} is committed`,
      );
    }
    const last = entries[entries.length - 1];
    if (
      leaderLogTermAt(leadership, term, prevLogIndex) !== prevLogTerm ||
      last !== undefined &&
        (leaderLogTermAt(leadership, term, last.index) !== last.term ||
          last.index !== prevLogIndex + entries.length)
    ) {
      fail(
        "messageTruth",
        `Leader ${member.id} of term ${term} sends entries after (index ${prevLogIndex}, term ${prevLogTerm}) that are not in its log`,
      );
    }
  }

  #checkHeartbeat(member: MemberView, message: Heartbeat): void {
    const { commitIndex, to } = message;
    this.#checkLeads(member, message, "sends heartbeats");
    const follower = this.#members.find(({ id }) => id === to);
    // The leader assumes that a member with a lost disk still holds all entries
    // that the member acknowledged (H80).
    const has = Math.max(
      follower?.disk.durable.lastIndex ?? 0,
      follower?.loss?.heldThrough ?? 0,
    );
    if (commitIndex > has || commitIndex > this.#raft.committed.lastIndex) {
      fail(
        "messageTruth",
        `Leader ${member.id} sends commit index ${commitIndex} to ${to}, which holds entries up to ${has}; ${this.#raft.committed.lastIndex} is committed`,
      );
    }
  }

  /**
   * Only the leader sends a snapshot, and the snapshot holds committed entries.
   */
  #checkInstall(member: MemberView, message: InstallSnapshot): void {
    const { snapshot } = message;
    this.#checkLeads(member, message, "sends a snapshot");
    this.#raft.checkSnapshot(
      `The snapshot from member ${member.id}`,
      snapshot,
    );
  }

  /**
   * Members send `removed` only to members that the group has removed (H80).
   */
  #checkRemoved(member: MemberView, { to, reason, version }: Removed): void {
    // An outsider is a host started with an empty disk and a different list of
    // initial members.
    const isOutsider = !this.#members.some(({ id }) => id === to);
    if (reason === "otherGroup" && isOutsider) return;
    // After a disk loss, a member has no log and compares only the initial members.
    const isEmptied = member.loss?.wasInjected === true;
    if (reason === "otherMembers" && isOutsider && isEmptied) return;
    if (reason !== "removed") return this.#checkLost(member, to);
    const { conf } = this.#raft.committed.lastConf;
    if (conf.removed.includes(to) && version <= conf.version) return;
    fail(
      "messageTruth",
      `Member ${member.id} tells ${to} that version ${version} removed it, but version ${conf.version} has the removed members ${conf.removed}`,
    );
  }

  /** Checks that the disk of member `to` was really replaced (H80). */
  #checkLost(member: MemberView, to: MemberId): void {
    const lost = this.#members.find(({ id }) => id === to)?.loss;
    if (lost?.wasInjected === true || lost?.wasUnmounted === true) return;
    fail(
      "lostDisk",
      `Member ${member.id} tells member ${to} that the disk of ${to} was replaced, which is not true`,
    );
  }

  /**
   * Witnesses receive no payloads. All other members receive all payloads
   * (H89).
   */
  #checkPayload(member: MemberView, { to, entries }: AppendEntries): void {
    if (entries.length === 0) return;
    const isWitness = this.#raft.committed.isWitness(to);
    const wrong = isWitness ? "command" : "omitted";
    const entry = entries.find(({ type }) => type === wrong);
    if (entry === undefined) return;
    fail(
      "witnessPayload",
      `Leader ${member.id} sends ${
        isWitness ? "a payload to the witness" : "no payload to the data member"
      } ${to} at index ${entry.index}`,
    );
  }

  #checkLeads(
    member: MemberView,
    { term }: Message,
    action: string,
  ): LeaderLog {
    const leadership = this.#raft.leaderLogs.get(term);
    if (leadership?.id === member.id) return leadership;
    return fail(
      "messageTruth",
      `Member ${member.id} ${action} in term ${term}, but the leader of that term is ${leadership?.id}`,
    );
  }
}

export class TransferChecks {
  readonly #committed: CommittedLog;
  /** Leadership transfer targets, each with the old leader's term. */
  readonly #successors = new Set<string>();

  constructor(committed: CommittedLog) {
    this.#committed = committed;
  }

  /**
   * Called when a leader tells a successor to campaign. The successor must be
   * allowed to lead.
   */
  named({ from, to, term }: TimeoutNow): void {
    this.#successors.add(`${to} after ${term}`);
    // The leader may not know the newest configuration, so search all
    // configurations.
    const mayLead = this.#committed.confs.some(({ conf }) =>
      votesIn(conf, to) &&
      !conf.witnesses.includes(to)
    );
    if (mayLead) return;
    fail(
      "messageTruth",
      `Leader ${from} of term ${term} tells ${to} to campaign, but ${to} was never a data voter`,
    );
  }

  /**
   * Checks that a vote request has `transfer` set only if the leader of the
   * previous term told the candidate to campaign.
   */
  asks({ from, term, transfer }: RequestVote): void {
    const isNamed = this.#successors.has(`${from} after ${term - 1}`);
    if (!transfer || isNamed) return;
    fail(
      "messageTruth",
      `Member ${from} asks for votes in term ${term} as a successor, but no leader of term ${
        term - 1
      } told it to campaign`,
    );
  }
}

/**
 * Called when a member has processed a message. Checks that the member does not
 * ignore a vote request from the target of a leadership transfer.
 */
export function checkHeard(core: RawNode, message: Message): void {
  if (message.type !== "requestVote" || !message.transfer) return;
  const { from, to, term } = message;
  if (core.term >= term || core.conf.removed.includes(from)) return;
  fail(
    "messageTruth",
    `Member ${to} of term ${core.term} ignores the vote request of ${from}, the successor for term ${term}`,
  );
}

type LossyMember = Pick<MemberView, "id" | "disk" | "loss">;

/**
 * Called when a candidate counts a vote. If the voter lost its disk, the
 * candidate must hold the entries that the voter had acknowledged.
 */
export function checkCounted(
  members: readonly LossyMember[],
  committed: CommittedLog,
  { from: voter, to: candidate }: RequestVoteResponse,
): void {
  const missingThrough =
    members.find(({ id }) => id === voter)?.loss?.missingThrough ?? 0;
  const index = Math.min(missingThrough, committed.lastIndex);
  if (index === 0 || !votesIn(committed.lastConf.conf, candidate)) return;
  const log = members.find(({ id }) => id === candidate)?.disk.durable;
  if (log?.digestAt(index) === committed.digestAt(index)) return;
  fail(
    "lostDisk",
    `Member ${candidate} counts the vote of ${voter}, whose disk was lost, but is missing some of the ${index} committed entries that ${voter} had acknowledged`,
  );
}
