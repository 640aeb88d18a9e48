/**
 * Swarm testing: each seed draws its own cluster and its own selection of
 * faults, so that frequent faults do not hide the bugs that rare faults cause.
 *
 * @module
 */
import { type CoreConfig, DEFAULT_CONFIG } from "../../core/config.ts";
import {
  CHANGE_KINDS,
  type ClientOptions,
  type ClockOptions,
  type DiskOptions,
  FAULT_KINDS,
  type FaultOptions,
  type InternalSimOptions,
  type LimitOptions,
  LOSS_KINDS,
  type MemberFlags,
  type NetworkOptions,
  OTHER_KINDS,
  PARTITION_SHAPES,
  type ProtocolFaultKind,
  RIVAL_KINDS,
  type SessionOptions,
  TAIL_SHAPES,
} from "./options.ts";
import { SimRandom } from "../base/prng.ts";

/**
 * Budget of ticks for all members together, so that every run costs about the
 * same.
 */
const MEMBER_TICKS = 4_000;

const MIN_TICKS = 300;
const MAX_TICKS = 2_500;

const TICK_MS = 50;

/** The most clock drift that leases tolerate. */
const MAX_LEASE_DRIFT = 0.05;

const MAX_MEMBERS = 7;

const MAX_JOINERS = 8;

export function drawOptions(seed: number): InternalSimOptions {
  const stream = (label: string) => new SimRandom(seed).fork(label);
  const random = stream("options");
  const members = random.pick([1, 2, 3, 3, 3, 3, 3, 4, 5, 5, 5, 5, 6, 7]);
  const groups = drawGroups(random);
  const electionTicks = random.pick([6, 10, 10, 20]);
  const options = {
    seed,
    members,
    groups,
    ticks: ticksFor(members, groups),
    core: drawCore(random, electionTicks),
    flags: drawFlags(random, members, electionTicks),
    network: drawNetwork(random),
    disk: drawDisk(random),
    host: {
      ...drawHost(random),
      witnessCount: drawWitnessCount(stream("witnesses")),
      isCrowded: false,
      hasSmallQuotas: false,
      sharedBytes: 0,
    },
    clock: {
      ...drawClock(random, members),
      roundsDown: stream("timers").chance(0.15),
    },
    clients: drawClients(random),
    sessions: drawSessions(stream("sessions")),
    limits: drawLimits(stream("limits")),
    faults: drawFaults(random, members, electionTicks, stream("machines")),
    protocol: drawProtocol(
      stream("protocol"),
      members,
      electionTicks * TICK_MS,
    ),
    tail: random.pick(TAIL_SHAPES),
  };
  const leased = withLeases(random, options);
  const manyGroups = stream("crowds");
  return manyGroups.chance(0.04)
    ? withManyGroups(manyGroups, leased)
    : withCrowdedHosts(stream("quiet"), withIdleLinks(stream("idle"), leased));
}

/**
 * Lets groups quiesce between writes in most runs, but leaves enough runs
 * without check-quorum, which quiescence needs.
 */
function withCrowdedHosts(
  random: SimRandom,
  options: InternalSimOptions,
): InternalSimOptions {
  const { flags, host } = options;
  const mayQuiesce = flags.flat().every((own) => own.checkQuorum !== false);
  if (host.idleMs > 0 || !random.chance(mayQuiesce ? 0.9 : 0.4)) return options;
  return {
    ...withQuiescence(options, random.between(1, 6)),
    host: { ...host, isCrowded: true },
  };
}

/** Runs so many groups that they quiesce early. */
function withManyGroups(
  random: SimRandom,
  options: InternalSimOptions,
): InternalSimOptions {
  const groups = random.between(10, 14);
  const ticks = ticksFor(options.members, groups);
  return { ...withQuiescence(options, random.between(1, 6)), groups, ticks };
}

/** @param timeouts The idle time, in election timeouts. */
function withQuiescence(
  options: InternalSimOptions,
  timeouts: number,
): InternalSimOptions {
  const { core, flags } = options;
  const { electionTicks = DEFAULT_CONFIG.electionTicks } = core;
  return {
    ...options,
    core: { ...core, quiesceTicks: electionTicks * timeouts },
    flags: flags.map((starts) =>
      starts.map((own) => ({ ...own, checkQuorum: true }))
    ),
  };
}

function drawWitnessCount(random: SimRandom): number {
  return random.chance(0.15) ? random.pick([1, 1, 2]) : 0;
}

/**
 * Closes idle links in some runs, with slow clients so that groups quiesce
 * often.
 */
function withIdleLinks(
  random: SimRandom,
  options: InternalSimOptions,
): InternalSimOptions {
  if (options.host.realParts || !random.chance(0.15)) return options;
  const { clients, host } = options;
  const thinkMs = random.pick([4_000, 12_000]) * clients.count;
  return {
    ...withQuiescence(options, random.between(1, 2)),
    clients: { ...clients, thinkMs },
    host: {
      ...host,
      idleMs: random.pick([400, 400, 2_000]),
      hibernateMs: random.pick([0, 100, 100, 1_000]),
    },
  };
}

/**
 * Most runs have one group. Runs with several groups test the code that groups
 * share.
 */
function drawGroups(random: SimRandom): number {
  if (random.chance(0.8)) return 1;
  return random.chance(0.8) ? random.between(2, 5) : random.between(6, 20);
}

function ticksFor(members: number, groups: number): number {
  const ticks = Math.floor(MEMBER_TICKS / (members * groups));
  return Math.max(MIN_TICKS, Math.min(MAX_TICKS, ticks));
}

function drawCore(
  random: SimRandom,
  electionTicks: number,
): Partial<CoreConfig> {
  const maxAppendBytes = random.pick([0, 64, 200, 1_000, 1 << 20]);
  return {
    electionTicks,
    heartbeatTicks: random.between(1, Math.floor(electionTicks / 3)),
    maxAppendBytes,
    maxInflightCount: random.pick([1, 2, 4, 16, 256]),
    maxInflightBytes: Math.max(
      1,
      maxAppendBytes,
      random.pick([100, 500, 2_000, 16 << 20]),
    ),
    maxUncommittedBytes: random.pick([200, 2_000, 64 << 20]),
    maxEntryBytes: random.pick([300, 8 << 20]),
    maxCommittedBytes: random.pick([0, 150, 1_000, 4 << 20]),
    maxTailBytes: random.pick([0, 200, 1_000, 4_000]),
    maxPendingReads: random.pick([1, 4, 65_536]),
    quiesceTicks: random.chance(0.2) ? electionTicks * random.between(1, 6) : 0,
  };
}

/**
 * Draws one set of flags for all members, or separate flags for each member and
 * each of its starts.
 */
function drawFlags(
  random: SimRandom,
  members: number,
  electionTicks: number,
): MemberFlags[][] {
  const isMixed = random.chance(0.25);
  const shared = drawMemberFlags(random, electionTicks);
  return Array.from({ length: members }, () => {
    if (!isMixed) return [shared];
    const starts = random.between(1, 3);
    return Array.from(
      { length: starts },
      () => drawMemberFlags(random, electionTicks),
    );
  });
}

function drawMemberFlags(
  random: SimRandom,
  electionTicks: number,
): MemberFlags {
  return {
    preVote: random.chance(0.7),
    checkQuorum: random.chance(0.7),
    forwardProposals: !random.chance(0.1),
    stallTicks: random.chance(0.6) ? random.pick([1, 2, 4]) * electionTicks : 0,
  };
}

function drawNetwork(random: SimRandom): NetworkOptions {
  const hostile = random.chance(0.7);
  return {
    minDelayMs: random.pick([0, 1, 1, 5, 20]),
    spreadMs: random.pick([1, 5, 20, 100]),
    slowRate: random.pick([0, 0, 0.01, 0.05]),
    slowSpreadMs: random.pick([200, 1_000, 5_000]),
    lossRate: hostile ? random.pick([0, 0.005, 0.02, 0.05, 0.1, 0.3]) : 0,
    duplicateRate: hostile ? random.pick([0, 0.005, 0.05, 0.2, 0.5]) : 0,
    replayMs: random.pick([10, 200, 5_000, 180_000]),
    duplicateProposals: random.chance(0.3),
  };
}

function drawDisk(random: SimRandom): DiskOptions {
  return {
    minFlushMs: random.pick([0, 0, 1, 10]),
    spreadMs: random.pick([1, 5, 30, 150]),
    loadMs: random.pick([0, 5, 50, 300]),
    loadFailRate: random.pick([0, 0, 0, 0.02]),
    loadShortRate: random.pick([0, 0.3]),
    keepPrefixRate: random.pick([0, 0.2, 0.8]),
  };
}

function drawHost(
  random: SimRandom,
): Omit<
  InternalSimOptions["host"],
  "hasSmallQuotas" | "isCrowded" | "sharedBytes" | "witnessCount"
> {
  return {
    turnMs: random.pick([0, 0, 1, 10, 60]),
    applyMs: random.pick([0, 0, 20, 300]),
    restoreTailBytes: random.pick([0, 300, 4_000]),
    durableMachine: random.chance(0.25),
    realParts: random.chance(0.2),
    idleMs: 0,
    hibernateMs: 0,
  };
}

function drawClock(
  random: SimRandom,
  members: number,
): Omit<ClockOptions, "roundsDown"> {
  const drift = random.pick([0, 0, 20, 100]);
  const rates = [];
  for (let i = 0; i < members; i++) {
    rates.push(random.between(1000 - drift, 1000 + drift) / 1000);
  }
  return {
    tickMs: TICK_MS,
    jitterMs: random.pick([0, 1, 10, 50, 120]),
    rates,
  };
}

function drawClients(random: SimRandom): ClientOptions {
  const count = random.pick([1, 2, 4, 8]);
  return {
    count,
    thinkMs: random.pick([500, 1_500, 4_000]) * count,
    timeoutMs: random.pick([1_000, 5_000, 20_000]),
    abortRate: random.pick([0, 0, 0.05]),
    leaderRate: random.pick([0, 0.5, 0.9]),
    batchCount: random.pick([1, 1, 3, 8]),
  };
}

function drawFaults(
  random: SimRandom,
  members: number,
  electionTicks: number,
  machines: SimRandom,
): FaultOptions {
  const kinds = FAULT_KINDS.filter((kind) =>
    (kind === "hangMachine" ? machines : random).chance(0.5)
  );
  const shapes = PARTITION_SHAPES.filter(() => random.chance(0.6));
  const electionMs = electionTicks * TICK_MS;
  const gapMs = random.pick([1, 3, 8, 20]) * electionMs;
  // Use a separate stream, so that the seed's other draws are unaffected.
  const disks = random.fork("disks");
  const losses = LOSS_KINDS.filter(() => disks.chance(0.25));
  return {
    kinds: [...(kinds.length > 0 ? kinds : ["crash"] as const), ...losses],
    shapes: shapes.length > 0 ? shapes : ["split"],
    gapMs,
    lullRate: random.pick([0.05, 0.15, 0.3]),
    lastMs: Math.max(
      2 * electionMs,
      Math.floor(gapMs * random.pick([3, 10, 30]) / 10),
    ),
    maxDownCount: random.chance(0.7)
      ? Math.max(1, (members - 1) >> 1)
      : members,
    rotIsFinal: random.chance(0.5),
  };
}

function drawProtocol(
  random: SimRandom,
  members: number,
  electionMs: number,
): InternalSimOptions["protocol"] {
  const changes = random.chance(0.7);
  const membership = [...CHANGE_KINDS, ...RIVAL_KINDS].filter(() =>
    random.chance(0.6)
  );
  const others = OTHER_KINDS.filter(() => random.chance(0.4));
  const kinds: ProtocolFaultKind[] = changes
    ? [...membership, ...others]
    : others;
  if (random.chance(0.5)) kinds.push("strandLeader");
  const options = {
    kinds,
    gapMs: random.pick([1, 3, 8, 20]) * electionMs,
    maxMembers: Math.max(members, random.pick([3, 5, MAX_MEMBERS])),
    maxIds: members + MAX_JOINERS,
    byApi: random.chance(0.5),
    leaseReads: false,
    leaseRate: random.pick([0, 0.3, 0.8]),
    staleRate: random.pick([0, 0, 0.2]),
    snapshots: {
      everyCount: random.pick([0, 0, 1, 5, 20, 50]),
      trailingCount: random.pick([0, 0, 3, 20]),
      sendMs: random.pick([5, 50, 1_000]),
    },
  };
  if (changes && random.chance(0.4)) kinds.push("strandInJoint");
  if (changes && random.chance(0.3)) kinds.push("narrow");
  return { ...options, autopilot: options.byApi && random.chance(0.4) };
}

/** Draws limits that are often small, so that sessions expire. */
function drawSessions(random: SimRandom): SessionOptions {
  const maxResultsPerClient = random.pick([1, 2, 8, 8, 1_024]);
  return {
    clientRate: random.pick([0, 0, 0, 0, 0.3, 1]),
    sendCount: random.pick([2, 5, 20]),
    renewRate: random.pick([0, 0.02, 0.2]),
    forgetRate: random.pick([0, 0.1, 0.3]),
    maxClients: random.pick([1, 2, 3, 20, 10_000]),
    maxResultsPerClient,
    maxResults: Math.max(maxResultsPerClient, random.pick([3, 20, 262_144])),
    reopenRate: random.pick([0, 0.02, 0.2]),
    maxRetiredClients: random.pick([0, 2, 20, 100_000]),
  };
}

/** Draws limits that are sometimes small enough to be reached. */
function drawLimits(random: SimRandom): LimitOptions {
  const isTight = random.chance(0.2);
  return {
    maxPendingCount: isTight ? random.pick([2, 4, 65_536]) : 65_536,
    maxPendingBytes: isTight ? random.pick([250, 1_000]) : 32 << 20,
    snapshotBytes: random.chance(0.15) ? random.pick([1_000, 5_000]) : 64 << 20,
  };
}

/**
 * Enables leases in some runs. Leases need clocks with a small drift and
 * members that check their quorum (thesis §6.4.1).
 */
function withLeases(
  random: SimRandom,
  options: InternalSimOptions,
): InternalSimOptions {
  if (!random.chance(0.4)) return options;
  const { clock, flags, protocol } = options;
  return {
    ...options,
    clock: withSmallDrift(clock),
    flags: flags.map((starts) =>
      starts.map((own) => ({ ...own, checkQuorum: true }))
    ),
    protocol: { ...protocol, leaseReads: true },
  };
}

/** Clamps clock drift to what leases tolerate. */
export function withSmallDrift(clock: ClockOptions): ClockOptions {
  return {
    ...clock,
    rates: clock.rates.map((rate) =>
      Math.max(1 - MAX_LEASE_DRIFT, Math.min(1 + MAX_LEASE_DRIFT, rate))
    ),
  };
}
