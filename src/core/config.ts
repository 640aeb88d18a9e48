/**
 * The core's settings, with their defaults and validation.
 *
 * @module
 */
import { PRODUCTION, PROFILE, type Profile } from "./profile.ts";

/**
 * The settings of one member. A `RawNode` takes them as `config`, with the
 * defaults in {@linkcode DEFAULT_CONFIG}. Remarks about hosts, catalogs and
 * transports apply only if you pass a setting in the `tuning` option of a host
 * or group.
 */
export interface CoreConfig {
  /**
   * Minimum election timeout in ticks. A follower campaigns if it does not hear
   * from a leader for an election timeout. Each timeout is drawn uniformly from
   * `[electionTicks, 2 * electionTicks - 1]`.
   *
   * @default {20}
   */
  readonly electionTicks: number;
  /**
   * Ticks between heartbeats. Must be less than `electionTicks`.
   *
   * @default {1}
   */
  readonly heartbeatTicks: number;
  /**
   * Whether a member asks for pre-votes before it raises its term (thesis
   * §9.6).
   *
   * @default {true}
   */
  readonly preVote: boolean;
  /**
   * Whether a leader steps down if it does not hear from a quorum for an
   * election timeout. If set, a follower also ignores candidates while it is in
   * contact with its leader (thesis §4.2.3).
   *
   * @default {true}
   */
  readonly checkQuorum: boolean;
  /**
   * Maximum bytes of entries in one append. A single entry may be larger. In a
   * `RaftHost`, the maximum is 8 MiB, and the default is lower if the transport
   * has small frames.
   *
   * @default {1 MiB}
   */
  readonly maxAppendBytes: number;
  /**
   * Maximum number of unacknowledged appends per follower. Appends without
   * entries do not count.
   *
   * @default {256}
   */
  readonly maxInflightCount: number;
  /**
   * Maximum bytes of unacknowledged entries per follower. Must be at least
   * `maxAppendBytes`.
   *
   * @default {16 MiB}
   */
  readonly maxInflightBytes: number;
  /**
   * Maximum payload bytes of uncommitted entries. A leader refuses proposals
   * that exceed this limit.
   *
   * @default {64 MiB}
   */
  readonly maxUncommittedBytes: number;
  /**
   * Maximum bytes of one command.
   *
   * @default {8 MiB}
   */
  readonly maxEntryBytes: number;
  /**
   * Maximum bytes of committed entries that are applied in one batch. A single
   * entry may be larger.
   *
   * @default {4 MiB}
   */
  readonly maxCommittedBytes: number;
  /**
   * Maximum bytes of log entries in memory. Entries stay in memory until they
   * are durable and committed, even if they exceed this limit.
   *
   * @default {16 MiB}
   */
  readonly maxTailBytes: number;
  /**
   * Maximum number of reads awaiting confirmation.
   *
   * @default {65_536}
   */
  readonly maxPendingReads: number;
  /**
   * `true`: the caller may take further Readys while a write is pending. A
   * Ready then contains only committed entries that are durable on this member.
   *
   * `false`: the caller must complete a Ready before it takes the next one. It
   * must write the `entries` before it applies the `committedEntries`, because
   * both may contain the same entries.
   *
   * @default {true}
   */
  readonly asyncStorageWrites: boolean;
  /**
   * Whether a follower forwards proposals to the leader.
   *
   * @default {true}
   */
  readonly forwardProposals: boolean;
  /**
   * Whether the group is protected against members whose disk was replaced by
   * an empty one, and which have therefore lost entries that they acknowledged:
   *
   * - The first election needs the votes of all initial members. A member that
   *   has entries never votes for a candidate without any, so members with empty
   *   disks cannot bootstrap the group a second time, even as a majority.
   * - An initial member with an empty log votes only for candidates with an
   *   empty log, until a leader has brought it up to date.
   *
   * With `false`, a majority of the initial members can bootstrap the group.
   *
   * @default {true}
   */
  readonly guardEmptyLog: boolean;
  /**
   * How many milliseconds a follower ignores candidates after each contact with
   * its leader, even after a restart. During this time the leader can serve
   * reads without asking the followers (thesis §6.4.1). 0 turns leases off.
   * Must be shorter than `electionTicks - 2` ticks, even if the members' clocks
   * run at different speeds.
   *
   * @default {0}
   */
  readonly leaseMs: number;
  /**
   * Number of idle ticks after which a leader quiesces its group. 0 turns this
   * off. Must be at least `electionTicks`, so that the leader has heard from a
   * quorum in the meantime. The group can quiesce even if some members do not
   * respond. Requires `checkQuorum`.
   *
   * @default {0 (off); in a catalog, or if the host's transport has `idleMs`, one second or `electionTicks`, whichever is longer}
   */
  readonly quiesceTicks: number;
  /**
   * A disk counts as stalled once a pending flush has made no progress for this
   * many ticks, or a read of committed entries for five times as many.
   * In a host, the state machine counts as stalled once a call of
   * `apply` takes 5 times as long (up to 60 times if recent calls were also
   * slow). A stalled leader gives up leadership. 0 turns this off.
   *
   * @default {20}
   */
  readonly stallTicks: number;
}

/** Overrides of the default settings. Only tests override the profile. */
export interface ConfigOverrides extends Partial<CoreConfig> {
  readonly [PROFILE]?: Partial<Profile>;
}

/** Returns the rules that a member with these settings follows. */
export function resolveProfile(config: ConfigOverrides): Profile {
  const rules = config[PROFILE];
  return rules === undefined ? PRODUCTION : { ...PRODUCTION, ...rules };
}

/** The defaults of {@linkcode CoreConfig}. */
export const DEFAULT_CONFIG: CoreConfig = {
  electionTicks: 20,
  heartbeatTicks: 1,
  preVote: true,
  checkQuorum: true,
  maxAppendBytes: 1 << 20,
  maxInflightCount: 256,
  maxInflightBytes: 16 << 20,
  maxUncommittedBytes: 64 << 20,
  maxEntryBytes: 8 << 20,
  maxCommittedBytes: 4 << 20,
  maxTailBytes: 16 << 20,
  maxPendingReads: 65_536,
  asyncStorageWrites: true,
  forwardProposals: true,
  guardEmptyLog: true,
  leaseMs: 0,
  quiesceTicks: 0,
  stallTicks: 20,
};

const COUNTS = [
  "electionTicks",
  "heartbeatTicks",
  "maxInflightCount",
  "maxInflightBytes",
  "maxUncommittedBytes",
  "maxEntryBytes",
  "maxPendingReads",
] as const;

const COUNTS_OR_ZERO = [
  "maxAppendBytes",
  "maxCommittedBytes",
  "maxTailBytes",
  "leaseMs",
  "quiesceTicks",
  "stallTicks",
] as const;

const SWITCHES = [
  "preVote",
  "checkQuorum",
  "asyncStorageWrites",
  "forwardProposals",
  "guardEmptyLog",
] as const;

/**
 * Fills in the defaults and validates all options.
 *
 * @throws {TypeError} If an option does not exist.
 * @throws {RangeError} If a value is not allowed, or if two options contradict
 * each other.
 */
export function resolveConfig(overrides: ConfigOverrides): CoreConfig {
  const config = { ...DEFAULT_CONFIG };
  for (const name of [...Object.keys(config), PROFILE]) {
    // Unlike spreading, this finds getters and inherited options.
    const value: unknown = Reflect.get(overrides, name);
    if (value !== undefined || name in overrides) {
      Reflect.set(config, name, value);
    }
  }
  for (const name of Object.keys(overrides)) {
    if (Object.hasOwn(DEFAULT_CONFIG, name)) continue;
    throw new TypeError(
      `Cannot configure the core: there is no option "${name}"`,
    );
  }
  for (const name of SWITCHES) {
    if (typeof config[name] === "boolean") continue;
    throw new RangeError(
      `Cannot configure the core: ${name} is ${
        JSON.stringify(config[name])
      }, expected one of true, false`,
    );
  }
  for (const name of COUNTS) assertAtLeast(name, config[name], 1);
  for (const name of COUNTS_OR_ZERO) assertAtLeast(name, config[name], 0);
  if (config.heartbeatTicks >= config.electionTicks) {
    throw new RangeError(
      `Cannot configure the core: heartbeatTicks is ${config.heartbeatTicks}, expected less than electionTicks ${config.electionTicks}`,
    );
  }
  if (config.maxInflightBytes < config.maxAppendBytes) {
    throw new RangeError(
      `Cannot configure the core: maxInflightBytes is ${config.maxInflightBytes}, expected at least maxAppendBytes ${config.maxAppendBytes}`,
    );
  }
  if (config.quiesceTicks > 0 && config.quiesceTicks < config.electionTicks) {
    throw new RangeError(
      `Cannot configure the core: quiesceTicks is ${config.quiesceTicks}, expected 0 or at least electionTicks ${config.electionTicks}`,
    );
  }
  return config;
}

function assertAtLeast(name: string, value: number, least: number): void {
  if (Number.isSafeInteger(value) && value >= least) return;
  throw new RangeError(
    `Cannot configure the core: ${name} is ${value} (a ${typeof value}), expected a whole number of at least ${least}`,
  );
}
