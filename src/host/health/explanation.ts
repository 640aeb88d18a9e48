/**
 * Explains in plain words why a group is not serving.
 *
 * @module
 */
import { formatProblem, formatStop } from "../../contracts/problem_list.ts";
import type {
  GroupStatus,
  MemberStatus,
  StopReason,
} from "../../contracts/status.ts";
import { jointVote } from "../../core/tracker.ts";
import type { MemberId } from "../../core/types.ts";
import { nameGroup } from "../../util/group_selector.ts";
import { phrase, privately, type Words } from "../../util/phrase.ts";
import type { Snapshots } from "../snapshots/snapshots.ts";
import type { MemberContext } from "../context/context.ts";
import { describeConflict } from "../peers/conflicts.ts";
import type { Problem } from "../../contracts/problems.ts";
import { countOf, nameMembers } from "../../util/wording.ts";
import { describeOutdated } from "./problems.ts";
import { isIncompatible } from "../../rsm/versions.ts";

/**
 * After this much silence on a live connection, a member is probably not
 * running, rather than just busy.
 */
const SILENT_MS = 3_000;

const ELECTING = "no member is leader: an election is in progress";

/** These problems come first, because they can cause all other reasons. */
const ROOT_CAUSES = [
  "machineStalled",
  "stateUnconfirmed",
  "linkStalled",
  "releaseRefused",
  "releaseOutdated",
];

/** An `Explanation` whose reasons still have their fields. */
export interface WordedExplanation {
  readonly serving: boolean;
  readonly reasons: readonly Words[];
}

/** What a member knows in addition to its status. */
interface Observations {
  readonly context: MemberContext;
  readonly snapshots: Snapshots;
  readonly problems: readonly Problem[];
}

export function explain(
  status: GroupStatus,
  { context, snapshots }: Omit<Observations, "problems">,
  problems: readonly Problem[],
): WordedExplanation {
  const observations = { context, snapshots, problems };
  const { reasons, serving } = explainProgress(status, observations);
  const all = [...reasons];
  for (const problem of problems) {
    if (ROOT_CAUSES.includes(problem.code)) all.unshift(formatProblem(problem));
    else all.push(formatProblem(problem));
  }
  return { serving, reasons: all };
}

function explainProgress(
  status: GroupStatus,
  observations: Observations,
): WordedExplanation {
  const { conf, leader, members, id: self, ready, stopped } = status;
  const { context, problems } = observations;
  if (stopped !== null) return explainStop(self, stopped);
  const snapshots = describeSnapshots(status, observations);
  if (conf.voters.length === 0) {
    const [snapshot] = snapshots;
    return snapshot === undefined
      ? explainWaiting(self, context)
      : failing(snapshot);
  }
  if (leader === null && context.peers.isBootstrapping) {
    return explainBootstrap(status, context);
  }
  const leads = leader === self;
  const silent = members.filter(({ id }) =>
    id !== self && !context.isAlive(id)
  );
  const reasons: Words[] = [];
  // A follower hears only from the leader, so it cannot assess the others.
  const knowsOthers = leads || leader === null;
  const hasQuorum = !knowsOthers || hasQuorumWithout(conf, silent);
  // Followers hear only from the leader, so after losing it, give the others
  // time to respond before reporting a lost quorum.
  const isElecting = leader === null && silenceMs(silent) < SILENT_MS;
  const missingEntries = describeMissingEntries(status, context);
  if (leader === null && context.machineWatch.isStalled) {
    // This member is not campaigning, so silence from its peers is expected.
    reasons.push(
      `no leader is known, and member ${self} does not campaign while its state machine hangs: check the other members too`,
    );
  } else if (missingEntries !== null) {
    reasons.push(missingEntries);
  } else if (!hasQuorum && !isElecting) {
    reasons.push(...describeLostQuorum(status, silent, context));
  } else if (leader === null) {
    reasons.push(ELECTING);
  } else if (leads && silent.length > 0) reasons.push(describeSilent(silent));
  reasons.push(...describeConnections(status, context, problems));
  reasons.push(...describeConflicts(status, context));
  reasons.push(...snapshots);
  reasons.push(...describeTransfer(status));
  reasons.push(...describeLostLogs(members));
  reasons.push(...describeVersions(status, context));
  const waiting = status.lastIndex - status.commitIndex;
  if (leads && hasQuorum && waiting > 0) {
    reasons.push(
      `${
        countOf(waiting, "log entry is", "log entries are")
      } waiting to be stored by a quorum`,
    );
  }
  reasons.push(...describeLagging(status, context));
  reasons.push(...describeOwnWork(status, context));
  const isWitness = conf.witnesses.includes(self);
  if (isWitness) {
    reasons.push(`member ${self} is a witness: it votes, but keeps no data`);
  }
  const isExplained = reasons.length > 0 || isIncompatible(status.versions) ||
    problems.some(({ code }) => ROOT_CAUSES.includes(code));
  if (!ready && !isExplained) {
    reasons.push(
      `member ${self} is missing entries that the leader has committed`,
    );
  }
  return { serving: ready && hasQuorum && !isWitness, reasons };
}

function describeLostQuorum(
  { id, leader }: GroupStatus,
  silent: readonly MemberStatus[],
  { engine: { connections } }: MemberContext,
): string[] {
  const reasons = [`${describeSilent(silent)}: no quorum`];
  if (
    leader === null &&
    silent.some(({ address }) => connections.isConnected(address))
  ) {
    reasons.push(
      `member ${id} may just be cut off from the leader: members that still have a leader ignore its vote requests`,
    );
  }
  return reasons;
}

/**
 * Describes an election that nobody can win, because it needs the vote of a
 * witness whose log is newer than that of every candidate.
 */
function describeMissingEntries(
  { conf, leader, members }: GroupStatus,
  { clock, electionMs, peers }: MemberContext,
): string | null {
  if (leader !== null) return null;
  const lastEntries = peers.lastEntries(clock.now(), electionMs);
  const isNewer = (witness: MemberStatus, voter: MemberStatus) => {
    const own = lastEntries.get(witness.id);
    const their = lastEntries.get(voter.id);
    return own !== undefined && their !== undefined &&
      (own.term - their.term || own.index - their.index) > 0;
  };
  const voters = members.filter(({ role }) => role === "voter");
  const candidates = voters.filter(({ id }) => lastEntries.has(id));
  const down = voters.filter(({ id }) => !lastEntries.has(id));
  const ahead = members.filter((member) =>
    member.role === "witness" &&
    candidates.every((other) => isNewer(member, other))
  );
  if (!candidates.length || !down.length || !ahead.length) return null;
  const lost = members.filter((member) =>
    ahead.includes(member) || !lastEntries.has(member.id)
  );
  if (hasQuorumWithout(conf, lost)) return null;
  const names = down.map(({ address, id }) => `member ${id} at "${address}"`);
  return `the group is waiting for ${
    names.join(" or ")
  }, which has the newest entries: they are missing on ${
    nameAll(candidates)
  }, and a witness has acknowledged them but keeps no data`;
}

function describeTransfer({ transferTarget }: GroupStatus): string[] {
  return transferTarget === null
    ? []
    : [`writes wait while the leadership moves to member ${transferTarget}`];
}

/** Describes outdated members, and an upgrade that waits for older voters. */
function describeVersions(
  { id: self, leader, members, versions }: GroupStatus,
  context: MemberContext,
): string[] {
  if (versions === null) return [];
  const { stored } = versions;
  // A follower hears only from the leader. What it knows of the others is stale.
  const follows = leader !== null && leader !== self;
  const isHeard = (id: MemberId) =>
    id === self || (follows ? id === leader : context.isAlive(id));
  const known = members.flatMap(({ version, ...member }) =>
    version !== null && isHeard(member.id) ? [{ ...member, version }] : []
  );
  const reasons = known.filter(({ id, version }) =>
    id !== self && version < stored
  )
    .map(({ id, version }) => describeOutdated(id, version, stored));
  if (versions.checkedPercent !== undefined) {
    reasons.push(
      `member ${self} is checking its release against the stored data (${versions.checkedPercent}% done)`,
    );
  }
  const newest = Math.max(...known.map(({ version }) => version));
  const older = known.filter(({ role, version }) =>
    role === "voter" && version >= stored && version < newest
  );
  if (older.length > 0) {
    reasons.push(
      `the upgrade to version ${newest} waits for ${
        nameAll(older)
      }, and can still be rolled back`,
    );
  }
  const rest = members.filter(({ id, role }) =>
    role !== "witness" && !isHeard(id)
  );
  if (rest.length > 0 && known.some(({ version }) => version < newest)) {
    const advice = follows ? `: ask the leader, member ${leader}` : "";
    reasons.push(`${nameAll(rest)} may run an older release too${advice}`);
  }
  if (context.upgrades.isHolding && versions.checkedPercent === undefined) {
    reasons.push(
      `writes wait while member ${self} looks for a leader that keeps version ${stored} of the state`,
    );
  }
  return reasons;
}

function describeLostLogs(members: readonly MemberStatus[]): string[] {
  return members.filter(({ lostLog }) => lostLog).map(({ id }) =>
    `member ${id} has lost log entries and does not count toward a quorum: replace it`
  );
}

/**
 * Describes the members that respond to the leader, but do not store its
 * entries.
 */
function describeLagging(
  { lastIndex, members }: GroupStatus,
  context: MemberContext,
): string[] {
  return members
    .filter(({ id, lagging, lostLog, state }) =>
      lagging && !lostLog && state !== "snapshot" && context.isAlive(id) &&
      !context.isUnreachable(id)
    )
    .map(({ id, matchIndex }) =>
      `member ${id} responds, but has stored only ${matchIndex} of ${lastIndex} log entries: if it does not catch up, check its disk`
    );
}

/** Describes unfinished work of this member. */
function describeOwnWork(
  { appliedIndex, commitIndex, id }: GroupStatus,
  { machineWatch }: MemberContext,
): string[] {
  const wait = machineWatch.describe();
  const reasons: string[] = [];
  // A hung machine is among the problems.
  if (wait !== null && !machineWatch.isStalled) reasons.push(wait);
  if (appliedIndex < commitIndex) {
    reasons.push(
      `member ${id} still has to apply ${
        countOf(
          commitIndex - appliedIndex,
          "committed entry",
          "committed entries",
        )
      }`,
    );
  }
  return reasons;
}

export function explainStop(
  self: MemberId,
  reason: StopReason,
): WordedExplanation {
  return failing(phrase`member ${self} has stopped: ${formatStop(reason)}`);
}

/** Adds the reason why a draining member is not ready. */
export function explainDraining(
  { id, stopped }: GroupStatus,
  explanation: WordedExplanation,
): WordedExplanation {
  if (stopped !== null) return explanation;
  const reason =
    `member ${id} is shutting down: it still serves calls, but clients should use another member`;
  return { ...explanation, reasons: [reason, ...explanation.reasons] };
}

function failing(reason: Words): WordedExplanation {
  return { serving: false, reasons: [reason] };
}

/** Explains why a new member has no configuration yet. */
function explainWaiting(
  self: MemberId,
  { clock, engine }: MemberContext,
): WordedExplanation {
  const refusal = engine.events.refusals.latest(clock.now());
  const reasons: Words[] = [
    `member ${self} is waiting for the leader of its group to contact it`,
  ];
  // The refused host may be the leader's.
  if (refusal !== null) {
    reasons.push(
      phrase`its host has refused a connection from ${refusal.remote}: ${
        privately(refusal.reason, refusal.code)
      }`,
    );
  }
  return { serving: false, reasons };
}

/** Names the initial members that have not confirmed the bootstrap. */
function explainBootstrap(
  status: GroupStatus,
  context: MemberContext,
): WordedExplanation {
  const conflicts = context.peers.conflicts.current(context.clock.now());
  const disagrees = ({ address }: MemberStatus) =>
    conflicts.some((conflict) => conflict.address === address);
  const isSilent = ({ id, lastContactMs }: MemberStatus) =>
    !context.isAlive(id) && (lastContactMs ?? Infinity) >= SILENT_MS;
  const missing = status.members.filter((member) =>
    disagrees(member) || isSilent(member)
  );
  const members = status.members.filter((member) => !disagrees(member));
  const reasons = [
    missing.length === 0
      ? ELECTING
      : `the group cannot bootstrap without ${
        nameAll(missing)
      }: every initial member must confirm that it has no data and the same \`members\``,
    ...describeConflicts(status, context),
    ...describeConnections({ ...status, members }, context),
    ...describeOwnWork(status, context),
  ];
  return { serving: false, reasons };
}

function hasQuorumWithout(
  { voters, votersOutgoing }: GroupStatus["conf"],
  lost: readonly MemberStatus[],
): boolean {
  const isPresent = (id: MemberId) => !lost.some((member) => member.id === id);
  return jointVote(voters, votersOutgoing, isPresent) === "won";
}

/**
 * Describes failed connections, and silent members whose hosts are connected.
 * A member's messages can arrive even if the connection to it has failed.
 * A follower describes only its connection to the leader.
 */
function describeConnections(
  { conf, leader, members, id: self }: GroupStatus,
  context: MemberContext,
  problems: readonly Problem[] = [],
): Words[] {
  const { engine: { connections }, machineWatch, peers } = context;
  const follows = leader !== null && leader !== self;
  return members.flatMap(
    ({ id, address: configured, lastContactMs }): Words[] => {
      if (id === self || follows && id !== leader) return [];
      const address = peers.addressOf(id) ?? configured;
      const state = connections.states.get(address);
      if (state?.type === "handshakeRefused") {
        return [
          phrase`the connection to member ${id} at "${address}" is refused (${
            privately(state.reason)
          }): both hosts need the same deployment and secret, valid certificates and compatible versions`,
        ];
      }
      if (state?.type === "unreachable") {
        const name = follows ? `the leader, member ${id}` : `member ${id}`;
        return [
          phrase`member ${self} cannot connect to ${name} at "${address}": ${
            privately(state.reason)
          }`,
        ];
      }
      // A stalled link already explains the silence.
      const isStalled = problems.some(({ subject }) =>
        subject === `from ${address}`
      );
      if (follows || isStalled) return [];
      // Without a leader, only voters are contacted, so learners may be silent.
      const mustRespond = leader === self ||
        conf.voters.includes(id) && !machineWatch.isStalled;
      const isSilent = !context.isAlive(id) &&
        (lastContactMs ?? Infinity) >= SILENT_MS;
      if (!mustRespond || !isSilent || !connections.isConnected(address)) {
        return [];
      }
      return [
        `member ${id} does not respond, although its host at "${address}" is connected: check that ${
          nameGroup(context.name)
        } runs there, that the configuration of member ${id} contains member ${self}, that member ${id} can connect to member ${self}, and that no other process runs as member ${self}`,
      ];
    },
  );
}

/** Describes each member that is receiving a snapshot. */
function describeSnapshots(
  { members, id: self }: GroupStatus,
  { context, snapshots: { isReceiving } }: Observations,
): string[] {
  const others = members.filter(({ id, state }) =>
    id !== self && state === "snapshot" && context.isAlive(id)
  );
  const progress = context.announcer.snapshotProgress;
  const { bytes = 0, kind, id: other, total } = progress ?? {};
  const receivers = others.map(({ id }) => id);
  if (isReceiving) receivers.push(self);
  return receivers.map((id) => {
    const isOfTransfer = id === self
      ? kind === "receiving"
      : kind === "sending" && other === id;
    const percent = isOfTransfer && total
      ? Math.floor(100 * bytes / total)
      : 100;
    // `progress` may still be the last event of an earlier transfer, which
    // shows 100 %.
    const done = percent < 100 ? `, ${percent} % so far` : "";
    return `member ${id} is still receiving a snapshot${done}: until it has all data, it cannot confirm new writes`;
  });
}

function describeConflicts(
  { group, lastIndex }: GroupStatus,
  { clock, peers }: MemberContext,
): string[] {
  const conflicts = peers.conflicts.current(clock.now());
  const own = { group, hasData: lastIndex > 0 };
  return conflicts.map((conflict) => describeConflict(conflict, own));
}

function nameAll(members: readonly MemberStatus[]): string {
  return nameMembers(members.map(({ id }) => id));
}

/** Describes how long the given members have been silent. */
function describeSilent(silent: readonly MemberStatus[]): string {
  const names = nameAll(silent);
  const ms = silenceMs(silent);
  return ms === Infinity
    ? `no message from ${names} so far`
    : `no message from ${names} for ${(ms / 1000).toFixed(1)} s`;
}

/** Returns the milliseconds since the last message from any of these members. */
function silenceMs(silent: readonly MemberStatus[]): number {
  return Math.min(
    ...silent.map(({ lastContactMs }) => lastContactMs ?? Infinity),
  );
}
