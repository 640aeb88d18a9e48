/**
 * Builds the status of a member.
 *
 * @module
 */
import type { GroupStatus, MemberStatus } from "../../contracts/status.ts";
import type { CoreStatus } from "../../core/status.ts";
import type { ConfState, MemberId } from "../../core/types.ts";
import type { Snapshots } from "../snapshots/snapshots.ts";
import type { MemberContext } from "../context/context.ts";
import type { Freshness } from "../reads/freshness.ts";
import type { MessageGate } from "./message_gate.ts";
import type { StateChecks } from "./state_checks.ts";

/** The components that contribute to a member's status. */
export interface StatusSources {
  readonly checks: StateChecks;
  readonly freshness: Freshness;
  readonly gate: MessageGate;
  readonly snapshots: Snapshots;
}

/** Returns true if the member has applied what its group has committed. */
export function isCaughtUp(
  context: MemberContext,
  freshness: Freshness,
  now: number,
): boolean {
  const { core, electionMs, runner: { appliedIndex } } = context;
  // Under load, a healthy member is always a few entries behind.
  const isRecent = (freshness.staleMs(now) ?? Infinity) < electionMs;
  // A new leader's commit index may be too low, especially after a crash. Only an
  // entry of its term is sure to follow everything that earlier leaders
  // committed.
  const hasEarlierTerms = core.termAt(appliedIndex) === core.term;
  return core.role === "leader"
    ? hasEarlierTerms &&
      (isRecent || appliedIndex >= core.commitIndex)
    : context.hasLeader &&
      (isRecent || hasEarlierTerms && freshness.caughtUp(appliedIndex));
}

/**
 * Returns true if a member that is behind is only busy: it has made up for its last
 * time without a leader, and keeps applying the log. A backlog matters only once a
 * follower's calls time out, or overload would make all members unready at once.
 */
function isOnlyBusy(
  context: MemberContext,
  { freshness, snapshots }: StatusSources,
  { lastIndex, role, stalled, term }: CoreStatus,
  now: number,
): boolean {
  const { core, machineWatch, runner: { appliedIndex } } = context;
  // A member that is behind with nothing to apply is not receiving the entries.
  if (lastIndex <= appliedIndex) return false;
  if (stalled || machineWatch.isStalled) return false;
  if (snapshots.isReceiving || snapshots.isInstalling) return false;
  if (role === "leader") return core.termAt(appliedIndex) === term;
  // `staleMs` grows while the group is quiesced, and can be twice the real delay,
  // because `Milestones` skips values.
  const staleMs = Math.min(freshness.staleMs(now) ?? Infinity, context.awakeMs);
  return context.hasLeader && freshness.hasRejoined(appliedIndex) &&
    staleMs < 2 * context.settings.timeoutMs;
}

/**
 * Returns true if a member is about to become a voter. Until it is one, the
 * group cannot afford to lose another voter.
 */
export function isJoining(
  { staging, voters, votersOutgoing }: ConfState,
  id: MemberId,
): boolean {
  return staging.includes(id) || votersOutgoing.length > 0 &&
      voters.includes(id) && !votersOutgoing.includes(id);
}

/**
 * Returns the status that callers see while the member drains. The member itself
 * continues to use the original one, because it still serves calls.
 */
export function drained(status: GroupStatus): GroupStatus {
  return { ...status, ready: false, draining: true };
}

/** Builds a status object that never changes. */
export function describeMember(
  context: MemberContext,
  sources: StatusSources,
  now: number,
): GroupStatus {
  const { checks, freshness, gate, snapshots } = sources;
  const { announcer: { stopped }, quota } = context;
  // While a snapshot is being restored, the core has a higher applied index.
  const { appliedIndex, versions } = context.runner;
  const core = context.core.status();
  const behind = !isCaughtUp(context, freshness, now);
  return {
    group: context.group,
    id: core.id,
    role: core.role,
    term: core.term,
    leader: context.core.liveLeader,
    historyId: context.historyId,
    firstIndex: core.firstIndex,
    snapshotIndex: snapshots.index,
    snapshotBytes: snapshots.bytes,
    stateBytes: quota?.bytes ?? null,
    maxStateBytes: quota?.maxBytes ?? null,
    lastIndex: core.lastIndex,
    stableIndex: core.stableIndex,
    commitIndex: core.commitIndex,
    appliedIndex,
    logBytes: context.logSize.bytes,
    conf: core.conf,
    transferTarget: core.transferTarget,
    quiesced: core.quiesced,
    members: describeMembers(context, core, gate, now),
    staleMs: freshness.staleMs(now),
    ready: stopped === null && !checks.isSuspect &&
      (!behind || isOnlyBusy(context, sources, core, now)),
    behind,
    draining: false,
    versions,
    stopped,
  };
}

function describeMembers(
  { engine, peers, runner: { versions } }: MemberContext,
  core: CoreStatus,
  gate: MessageGate,
  now: number,
): MemberStatus[] {
  return core.conf.addresses.map(({ id, address }) => {
    const known = core.progress.find((peer) => peer.id === id);
    const lastContactMs = id === core.id ? 0 : peers.lastContactMs(id, now);
    const replacedMs = now - gate.replacedAt(id);
    return {
      id,
      address,
      // The address in the configuration is outdated if the member moved.
      clientAddress: engine.connections.clientAddressAt(
        peers.addressOf(id) ?? address,
      ),
      role: roleIn(core.conf, id),
      matchIndex: known?.matchIndex ?? null,
      state: known?.state ?? null,
      lastContactMs,
      lostLog: known !== undefined &&
        (known.lostLog || replacedMs < (lastContactMs ?? Infinity)),
      lagging: known?.lagging ?? false,
      version: core.conf.witnesses.includes(id) ? null : versions &&
        (id === core.id ? versions.own : peers.versionOf(id)),
    };
  });
}

function roleIn(conf: ConfState, id: MemberId): MemberStatus["role"] {
  if (conf.witnesses.includes(id)) return "witness";
  if (conf.staging.includes(id)) return "staging";
  return conf.voters.includes(id) || conf.votersOutgoing.includes(id)
    ? "voter"
    : "learner";
}
