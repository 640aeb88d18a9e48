/**
 * Replaces lost members with learners that have caught up.
 *
 * @module
 */
import * as z from "zod/mini";
import { majority } from "../core/tracker.ts";
import type { ConfState, MemberId } from "../core/types.ts";
import { messageOf } from "../contracts/errors.ts";
import {
  abortSignal,
  callback,
  type OptionShape,
  parseOptions,
  wholeNumber,
} from "../codec/options.ts";
import type { GroupStatus } from "../contracts/status.ts";
import type { MembershipChange } from "./membership/membership_change.ts";
import { type Clock, systemClock } from "../util/clock.ts";
import type { RaftGroup } from "./raft_group.ts";
import { CLOCK } from "./settings.ts";
import { logOf } from "../util/log.ts";
import { noop } from "../util/tasks.ts";
import { sleep } from "../util/timers.ts";

/**
 * A group with fewer than three voters does not survive the loss of a voter.
 */
const MIN_VOTERS = 3;
/** Minimum number of checks before a member counts as gone. */
const MIN_CHECKS = 10;
/** Maximum interval between health checks, in milliseconds. */
const MAX_CHECK_INTERVAL_MS = 10_000;
/**
 * A learner is a standby if it was up to date at this many consecutive checks.
 */
const STANDBY_CHECKS = 3;
/**
 * Kept short, so that a process suspended during a change does not resume it.
 */
const CHANGE_TIMEOUT_MS = 10_000;

/** Options of {@linkcode runAutopilot}. */
export interface AutopilotOptions {
  /**
   * The target number of voters, at least 3. Below it, the autopilot promotes
   * standbys. It removes a voter without a replacement only if at least this
   * many voters remain.
   */
  readonly voters: number;
  /**
   * A member is gone after the leader has received nothing from it for this
   * many milliseconds; at least 10,000. Choose a time that is longer than any
   * restart of a server, because a removed member cannot return.
   *
   * @default {600_000}
   */
  readonly goneMs?: number | undefined;
  /**
   * Ids of learners that are not standbys, such as read replicas in a distant
   * region. The autopilot neither promotes nor removes them.
   *
   * @default {[]}
   */
  readonly keep?: readonly MemberId[] | undefined;
  /**
   * If `true`, the autopilot reports the changes but does not make them.
   *
   * @default {false}
   */
  readonly dryRun?: boolean | undefined;
  /**
   * Called on the leader for each change. If the same event occurs several
   * times in a row, it is reported only once.
   *
   * @default {writes a warning to the `log` of the member}
   */
  readonly onEvent?: ((event: AutopilotEvent) => void) | undefined;
  /** Stops the autopilot. */
  readonly signal?: AbortSignal | undefined;
  /**
   * For our own tests.
   *
   * @ignore
   */
  readonly clock?: Clock | undefined;
}

/** A membership change that the autopilot has made, or would make. */
export interface AutopilotEvent {
  /**
   * - `changed`: the change is in force.
   * - `planned`: without `dryRun`, the autopilot would make this change now.
   * - `failed`: the change failed. The autopilot will try again.
   * - `blocked`: a voter is gone, but cannot be removed, because too few voters
   *   would be left, or the witnesses alone would be a quorum. Add a standby.
   */
  readonly type: "changed" | "planned" | "failed" | "blocked";
  /** The change. */
  readonly change: MembershipChange;
  /** A human-readable description of the change and its reason. */
  readonly message: string;
}

/**
 * The part of a group that the autopilot uses.
 *
 * @internal
 */
export type AutopilotGroup = Pick<
  RaftGroup<unknown, unknown, unknown, unknown>,
  "barrier" | "changeMembership" | "status" | "whileLeading"
>;

/** A function, so that bundles that do not use it can omit it. */
const optionsSchema = () =>
  z.strictObject(
    {
      voters: wholeNumber(MIN_VOTERS),
      goneMs: z._default(wholeNumber(10_000), 600_000),
      keep: z._default(z.array(wholeNumber()), []),
      dryRun: z._default(z.boolean(), false),
      onEvent: z.optional(callback<(event: AutopilotEvent) => void>()),
      signal: z.optional(abortSignal()),
      clock: z._default(CLOCK, systemClock),
    } satisfies OptionShape<AutopilotOptions>,
  );

type Settings = z.output<ReturnType<typeof optionsSchema>>;

/**
 * Maintains the target number of voters while members come and go. Call it on
 * every member with the same options. Only the leader acts:
 *
 * - If a voter is gone, a standby replaces it in the same change. A standby is a
 *   learner that has been up to date for some time.
 * - If a voter is gone and the group has more voters than the target, the
 *   leader removes the lost voter, unless the witnesses alone would then be a
 *   quorum.
 * - If there are fewer voters than the target, a standby becomes a voter.
 * - Learners that are gone are removed, except new ones that have never stored
 *   any data.
 * - The learners in `keep` are left alone.
 *
 * The autopilot makes one change at a time, and removes at most one voter per
 * `goneMs`. The autopilot measures how long each member has been silent. The
 * measurement starts again when the leader or the voters change, and after the
 * leader's process was suspended. A quiesced group is woken only while a member
 * is missing or a learner could fill a vacancy.
 *
 * Resolves when the member stops or the signal aborts.
 *
 * @example
 * ```ts
 * import { runAutopilot } from "@balsa/raft";
 * import { KvMachine } from "@balsa/raft/machines/kv";
 * import { startTestCluster } from "@balsa/raft/testing";
 *
 * await using cluster = await startTestCluster(() => new KvMachine());
 * for (const id of [1, 2, 3]) void runAutopilot(cluster.member(id), { voters: 3 });
 * ```
 *
 * @throws {TypeError | RangeError} If an option is invalid.
 */
export async function runAutopilot(
  group: AutopilotGroup,
  options: AutopilotOptions,
): Promise<void> {
  const settings = parseOptions(
    "Cannot run the autopilot",
    optionsSchema(),
    options,
  );
  await group.whileLeading(
    (lost) => new Autopilot(group, settings).run(lost),
    { signal: settings.signal },
  );
}

/** What the leader has seen of another member. */
interface MemberHealth {
  /** Time without contact, in milliseconds. */
  readonly silentMs: number;
  /** Number of consecutive checks at which the member was up to date. */
  readonly freshChecks: number;
}

interface AutopilotPlan extends Pick<AutopilotEvent, "change" | "message"> {
  /** True if the change would leave too few voters. */
  readonly isBlocked?: boolean;
}

/** The autopilot of one leader, during one term. */
class Autopilot {
  readonly #group: AutopilotGroup;
  readonly #settings: Settings;
  #health: ReadonlyMap<MemberId, MemberHealth> = new Map();
  /** The status at the last check. */
  #last: GroupStatus;
  #reported = "";

  constructor(group: AutopilotGroup, settings: Settings) {
    this.#group = group;
    this.#settings = settings;
    this.#last = group.status();
  }

  async run(lost: AbortSignal): Promise<void> {
    const { clock, goneMs } = this.#settings;
    const intervalMs = Math.min(goneMs / MIN_CHECKS, MAX_CHECK_INTERVAL_MS);
    while (!lost.aborted) {
      const now = clock.now();
      const wall = clock.wallNow();
      await sleep(intervalMs, { clock, signal: lost });
      // If the process was delayed, let it read the network first (H116).
      await sleep(1, { clock, signal: lost });
      if (lost.aborted) return;
      // If all hosts were suspended, every member looks silent, so discard the
      // measurements. The wall clock is checked too, because the monotonic
      // clock may stop during a suspension.
      const passedMs = clock.now() - now;
      const longestMs = Math.max(passedMs, clock.wallNow() - wall);
      if (longestMs > goneMs / 2) this.#health = new Map();
      else await this.#check(passedMs, lost);
    }
  }

  /** Checks the members and makes at most one change. */
  async #check(passedMs: number, lost: AbortSignal): Promise<void> {
    const status = this.#group.status();
    this.#observe(status, passedMs);
    if (status.quiesced) {
      // Quiesced members send nothing, so silence counts only after a probe.
      if (this.#isComplete(status)) this.#health = new Map();
      else this.#group.barrier().catch(noop);
    }
    if (status.conf.votersOutgoing.length > 0) return;
    const plan = this.#plan(status);
    if (plan === undefined) {
      this.#reported = "";
      return;
    }
    const { change, isBlocked, message } = plan;
    if (isBlocked === true || this.#settings.dryRun === true) {
      const type = isBlocked === true ? "blocked" : "planned";
      return this.#report({ type, change, message });
    }
    const failure = await this.#group.changeMembership(change, {
      expect: status.conf.version,
      // A new leader's autopilot makes its own decision.
      forward: false,
      timeoutMs: CHANGE_TIMEOUT_MS,
    }).then(() => undefined, messageOf);
    if (failure === undefined) {
      this.#report({ type: "changed", change, message });
    } else if (!lost.aborted) {
      const type = "failed";
      this.#report({ type, change, message: `${message}: ${failure}` });
    }
  }

  /** Returns true if no member is missing, and no learner is needed as a voter. */
  #isComplete({ conf, members }: GroupStatus): boolean {
    const { keep, voters: wanted } = this.#settings;
    return members.every(({ id, lostLog, role, state }) =>
      role === "learner" && keep.includes(id) ||
      state === "replicate" && !lostLog &&
        (role !== "learner" || conf.voters.length >= wanted)
    );
  }

  #report(event: AutopilotEvent): void {
    const text = `${event.type} ${event.message}`;
    if (text === this.#reported) return;
    this.#reported = text;
    const { onEvent } = this.#settings;
    if (onEvent !== undefined) return onEvent(event);
    const log = logOf(this.#group);
    const line = `${log.subject}: autopilot ${event.type}: ${event.message}`;
    log.write("warn", "autopilot", line);
  }

  /** Updates how long each member was silent or up to date. */
  #observe(status: GroupStatus, passedMs: number): void {
    const { commitIndex, conf } = this.#last;
    this.#last = status;
    if (status.conf.voters.join() !== conf.voters.join()) {
      this.#health = new Map();
      return;
    }
    this.#health = new Map(
      status.members.map(({ id, lastContactMs, lostLog, matchIndex }) => {
        const { silentMs = 0, freshChecks = 0 } = this.#health.get(id) ?? {};
        // A member that has lost its log must be replaced, too.
        const contactMs = lostLog ? Infinity : lastContactMs ?? Infinity;
        const isFresh = contactMs <= passedMs &&
          (matchIndex ?? 0) >= commitIndex;
        return [id, {
          silentMs: Math.min(silentMs + passedMs, contactMs),
          freshChecks: isFresh ? freshChecks + 1 : 0,
        }];
      }),
    );
  }

  #plan({ conf, members }: GroupStatus): AutopilotPlan | undefined {
    const { goneMs, keep, voters: wanted } = this.#settings;
    const { length: count } = conf.voters;
    const gone = members.map(({ id }) => id).filter((id) =>
      (this.#health.get(id)?.silentMs ?? 0) >= goneMs
    );
    const goneVoters = gone.filter((id) => conf.voters.includes(id));
    // Surplus voters are removed without using up a standby.
    const isSurplus = (id: MemberId) =>
      count > wanted && keepsDataQuorums(conf, id);
    const voter = goneVoters.find((id) => !isSurplus(id));
    const surplus = goneVoters.find(isSurplus);
    const managed = members.filter(({ id }) => !keep.includes(id));
    // Spare a new learner until it has stored entries: it may not have started
    // yet, or may be receiving its first snapshot. A new leader does not know a
    // silent learner's `matchIndex`, so a registered storage id counts as proof
    // too.
    const learner = managed.find(({ id, matchIndex }) =>
      gone.includes(id) && !conf.voters.includes(id) &&
      ((matchIndex ?? 0) > 0 ||
        conf.storageIds.some((owner) => owner.id === id))
    )?.id;
    const standby = managed.find(({ id, role }) =>
      role === "learner" &&
      (this.#health.get(id)?.freshChecks ?? 0) >= STANDBY_CHECKS
    )?.id;
    if (voter !== undefined && standby !== undefined) {
      return this.#planRemoval(voter, standby);
    }
    if (surplus !== undefined) return this.#planRemoval(surplus);
    if (standby !== undefined && count < wanted) {
      return {
        change: { promote: [standby] },
        message:
          `promote member ${standby}: the group has ${count} of ${wanted} voters`,
      };
    }
    if (learner !== undefined) return this.#planRemoval(learner);
    if (voter === undefined) return undefined;
    const { change, message } = this.#planRemoval(voter);
    const obstacle = count > wanted
      ? "the witnesses alone would be a quorum"
      : `${count - 1} of ${wanted} voters would be left`;
    return {
      change,
      message: `${message}; ${obstacle}, so add a member first`,
      isBlocked: true,
    };
  }

  #planRemoval(id: MemberId, successor?: MemberId): AutopilotPlan {
    const why = `no response for ${this.#settings.goneMs / 1_000} s`;
    return successor === undefined
      ? { change: { remove: [id] }, message: `remove member ${id}: ${why}` }
      : {
        change: { promote: [successor], remove: [id] },
        message: `replace member ${id} with member ${successor}: ${why}`,
      };
  }
}

/** Returns true if every quorum without this voter includes a member with data. */
function keepsDataQuorums(
  { voters, witnesses }: ConfState,
  without: MemberId,
): boolean {
  const left = witnesses.filter((id) => id !== without);
  return left.length < majority(voters.length - 1);
}
