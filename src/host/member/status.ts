/**
 * Builds the status of a member.
 *
 * @module
 */
import type { GroupStatus, MemberStatus } from "../../contracts/status.ts";
import type { CoreStatus, ProgressStatus } from "../../core/status.ts";
import type { MemberId } from "../../core/types.ts";
import type { Snapshots } from "../snapshots/snapshots.ts";
import type { MemberContext } from "./context.ts";
import type { Freshness } from "./freshness.ts";
import type { MessageGate } from "./message_gate.ts";
import type { StateChecks } from "./state_checks.ts";

/** What the status of a member describes besides its context. */
export interface StatusSources {
  readonly checks: StateChecks;
  readonly freshness: Freshness;
  readonly gate: MessageGate;
  readonly snapshots: Snapshots;
}

/** Builds a status object that never changes. */
export function describeMember(
  context: MemberContext,
  { checks, freshness, gate, snapshots }: StatusSources,
  now: number,
): GroupStatus {
  const { announcer: { snapshotProblem, stopped }, electionMs } = context;
  // While a snapshot is being restored, the core has a higher applied index.
  const { appliedIndex, features, versions } = context.runner;
  const core = context.core.status();
  const leader = context.core.liveLeader;
  const staleMs = freshness.staleMs(now);
  // Under load, a healthy member is always a few entries behind.
  const isRecent = (staleMs ?? Infinity) < electionMs;
  const ready = core.role === "leader"
    // Once a leader has applied an entry of its own term, it has also applied
    // everything that earlier leaders had committed.
    ? context.core.termAt(appliedIndex) === core.term &&
      (isRecent || appliedIndex >= core.commitIndex)
    : leader !== null && (isRecent || freshness.caughtUp(appliedIndex));
  return {
    group: context.group,
    id: core.id,
    role: core.role,
    term: core.term,
    leader,
    firstIndex: core.firstIndex,
    snapshotIndex: snapshots.index,
    snapshotBytes: snapshots.bytes,
    snapshotProblem,
    stateProblem: checks.problem,
    lastIndex: core.lastIndex,
    stableIndex: core.stableIndex,
    commitIndex: core.commitIndex,
    appliedIndex,
    logBytes: snapshots.logBytes,
    conf: core.conf,
    transferTarget: core.transferTarget,
    quiesced: core.quiesced,
    members: describeMembers(context, core, gate, now),
    staleMs,
    ready: ready && stopped === null && !checks.isSuspect,
    features,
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
  const progress = new Map<MemberId, ProgressStatus>(
    core.progress.map((one) => [one.id, one]),
  );
  return core.conf.addresses.map(({ id, address }) => {
    const known = progress.get(id);
    const lastContactMs = id === core.id ? 0 : peers.lastContactMs(id, now);
    const replacedMs = now - gate.replacedAt(id);
    return {
      id,
      address,
      // The address in the configuration is outdated if the member moved.
      clientAddress: engine.clientAddressAt(peers.addressOf(id) ?? address),
      role: roleIn(core, id),
      matchIndex: known?.matchIndex ?? null,
      state: known?.state ?? null,
      lastContactMs,
      lostLog: known !== undefined &&
        (known.lostLog || replacedMs < (lastContactMs ?? Infinity)),
      lagging: known?.lagging ?? false,
      version: versions &&
        (id === core.id ? versions.own : peers.versionOf(id)),
    };
  });
}

function roleIn(core: CoreStatus, id: MemberId): MemberStatus["role"] {
  const { conf } = core;
  if (conf.witnesses.includes(id)) return "witness";
  if (conf.staging.includes(id)) return "staging";
  return conf.voters.includes(id) || conf.votersOutgoing.includes(id)
    ? "voter"
    : "learner";
}
