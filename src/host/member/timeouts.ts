/**
 * Proposes the commands that a state machine's timers have made due.
 *
 * @module
 */
import { isRaftError } from "../../contracts/errors.ts";
import type { LogIndex, Term } from "../../core/types.ts";
import { digestValue } from "../../codec/value_hash.ts";
import type { DueCommands } from "../../contracts/state_machine.ts";
import type { Proposals } from "../writes/proposals.ts";
import type { MemberContext } from "../context/context.ts";

/** Limits the due commands in flight. */
const MAX_COMMANDS = 10_000;

/**
 * Milliseconds until the next attempt if a proposal has failed, or if the
 * machine has returned a `nextAt` that is not in the future.
 */
const RETRY_MS = 100;

/** A machine may derive `nextAt` from the wall clock, which can jump. */
const MAX_SLEEP_MS = 1_000;

/**
 * A step that takes longer gives up its slot, so a stalled group cannot block
 * others.
 */
const MAX_STEP_MS = 250;

/** Shorter stalls do not count, because every write takes some time. */
const MIN_STALL_MS = 1_000;
/**
 * The group has recovered when it has worked for as long as it was stalled, or
 * for this many milliseconds.
 */
const RECOVERY_MS = 5_000;

/** The period in which this member leads in one term. */
interface Leadership {
  readonly term: Term;
  /** Aborts all pending proposals if one of them times out, or leadership is lost. */
  end: AbortController;
  /** Digests of the commands in flight. */
  readonly proposed: Set<number>;
  /** No command is proposed before this time. */
  pausedUntil: number;
  /** The last entry that `checkQuota` has appended. */
  quotaIndex: LogIndex;
}

/** Calls `dueCommands` of the state machine; see `MachineHooks`. */
export class Timeouts {
  readonly #context: MemberContext;
  readonly #proposals: Pick<Proposals<unknown>, "add">;
  #timer: number | undefined;
  /** The time at which `#timer` fires. */
  #timerAt = Infinity;
  #leadership: Leadership | undefined;
  /** The last term that the machine was told about. */
  #term: Term = 0;
  /** The applied index at the last tick. */
  #appliedIndex: LogIndex = 0;
  /** When the current stall began. `undefined` if the group makes progress. */
  #stalledSince: number | undefined;
  /** Duration of the longest stall since the group last recovered. */
  #stallMs = 0;
  /** When the group has recovered, unless another stall begins earlier. */
  #recoveredAt = 0;
  /** Sum of the earlier values of `#stallMs`. */
  #earlierStallsMs = 0;
  readonly #checkSoon = () => this.#context.inTurn(() => this.check());

  constructor(
    context: MemberContext,
    proposals: Pick<Proposals<unknown>, "add">,
  ) {
    this.#context = context;
    this.#proposals = proposals;
    const { quota, runner: { internals: { loggedQuota } } } = context;
    if (quota === undefined || loggedQuota === undefined) return;
    const { historyBytes } = loggedQuota;
    context.share("histories", {
      measure: historyBytes,
      // An idle group may have sized its history when the host had fewer
      // groups.
      shrink: () => {
        if (historyBytes() > quota.evenShare) this.#checkSoon();
      },
    });
  }

  /**
   * Proposes the commands that are due, if this member leads. Called within a
   * turn, after commands were applied or the leader has changed.
   */
  check(): void {
    const { clock, core, runner } = this.#context;
    this.#updateLeadership();
    // Withhold the new term until the election is over. The machine restarts
    // its timeouts on seeing it, and a slow election would eat into them.
    if (core.leader === null) return;
    if (core.term !== this.#term) {
      // A new term restarts the timeouts, which makes up for the stall so far.
      this.#term = core.term;
      this.#stalledSince = undefined;
      this.#recoveredAt = 0;
    }
    const now = clock.now();
    const stalledMs = this.#earlierStallsMs + this.#stallMs;
    const due = runner.dueCommands(now, core.term, stalledMs);
    const mayUnload = this.#planWakeUp(due, now);
    if (due === undefined) return;
    if (mayUnload) return this.#clearTimer();
    const { commands, nextAt = Infinity } = due;
    const leadership = this.#leadership;
    const pausedUntil = leadership?.pausedUntil ?? 0;
    this.#setTimer(
      Math.min(
        nextAt > now ? nextAt : now + RETRY_MS,
        pausedUntil > now ? pausedUntil : Infinity,
      ),
      now,
    );
    if (commands.length === 0 || pausedUntil > now) return;
    // Only the leader proposes the commands. Wake the group, because a quiesced
    // follower does not notice that its leader has failed.
    if (leadership === undefined) return core.wake();
    // Until a new leader has applied an entry of its own term, its machine may
    // be replaying old entries, and ask for commands that are long obsolete.
    if (core.termAt(core.appliedIndex) !== core.term) return;
    this.#propose(due, leadership, now);
  }

  /**
   * Records whether the state is full, ahead of new proposals. Other groups may have
   * filled the host, or made room, while this one was idle.
   */
  checkQuota(): void {
    const { core, runner } = this.#context;
    const leadership = this.#leadership;
    if (!leadership || core.appliedIndex < leadership.quotaIndex) return;
    const command = runner.internals.loggedQuota?.quotaCommand();
    if (command === undefined) return;
    // A new leader may still be replaying its log.
    if (core.termAt(core.appliedIndex) !== core.term) return;
    // The command bypasses the queue, where it would come after the proposals.
    core.propose([runner.encodeDue(command)]);
    leadership.quotaIndex = core.lastIndex;
  }

  /**
   * Measures the stalls, in which entries are waiting but none is applied. This
   * happens if the disks of a quorum hang.
   *
   * Of several stalls without a recovery in between, only the longest counts.
   * Otherwise, a busy group with slow disks would always be stalled, and no
   * timeout would expire, although clients can still write.
   */
  tick(now: number): void {
    const { core, engine } = this.#context;
    // The followers of a quiesced group might not detect a leader failure.
    if (engine.limits.rewriteSlots.isWaiting(this.#checkSoon)) core.wake();
    const { appliedIndex, lastIndex } = core;
    const isStalled = appliedIndex < lastIndex &&
      appliedIndex === this.#appliedIndex;
    this.#appliedIndex = appliedIndex;
    if (!isStalled) {
      this.#stalledSince = undefined;
      return;
    }
    if (this.#stalledSince === undefined && now >= this.#recoveredAt) {
      this.#earlierStallsMs += this.#stallMs;
      this.#stallMs = 0;
    }
    this.#stalledSince ??= now;
    const stallMs = now - this.#stalledSince;
    if (stallMs < MIN_STALL_MS) return;
    this.#stallMs = Math.max(this.#stallMs, stallMs);
    this.#recoveredAt = now + Math.min(this.#stallMs, RECOVERY_MS);
  }

  stop(): void {
    this.#clearTimer();
    this.#context.engine.limits.rewriteSlots.end(this.#checkSoon);
  }

  #clearTimer(): void {
    if (this.#timer !== undefined) this.#context.clock.clearTimer(this.#timer);
    this.#timer = undefined;
    this.#timerAt = Infinity;
  }

  /** See `planWakeUp` of the clock. */
  #planWakeUp(due: DueCommands<unknown> | undefined, now: number): boolean {
    const { clock, core } = this.#context;
    if (clock.planWakeUp === undefined) return false;
    const { commands = [], isPersistent = false, nextAt = Infinity } = due ??
      {};
    return clock.planWakeUp({
      delayMs: commands.length > 0 ? 0 : nextAt - now,
      isPersistent,
      isProvisional: core.appliedIndex < core.lastIndex,
      check: this.#checkSoon,
    });
  }

  /**
   * Aborts the pending proposals of an earlier term. They must not be submitted
   * after a re-election, which restarts the machine's timeouts.
   */
  #updateLeadership(): void {
    const { core: { role, term }, engine } = this.#context;
    if (role === "leader" && this.#leadership?.term === term) return;
    if (this.#leadership) engine.limits.rewriteSlots.end(this.#checkSoon);
    this.#leadership?.end.abort();
    this.#leadership = role === "leader"
      ? {
        term,
        end: new AbortController(),
        proposed: new Set(),
        pausedUntil: 0,
        quotaIndex: 0,
      }
      : undefined;
  }

  /** Proposes the commands that are not in flight yet. */
  #propose(
    { commands, isRewriting }: DueCommands<unknown>,
    leadership: Leadership,
    now: number,
  ): void {
    const { engine, runner, settings: { timeoutMs } } = this.#context;
    const { end: { signal }, proposed } = leadership;
    const wait = {
      deadline: now + timeoutMs,
      forward: false,
      // Backpressure on clients must not delay the machine's own commands.
      isUnlimited: true,
      signal,
    };
    const before = proposed.size;
    for (const [at, command] of commands.entries()) {
      if (proposed.size >= MAX_COMMANDS) break;
      const digest = digestValue(command);
      if (proposed.has(digest)) continue;
      const slots = isRewriting && at === 0
        ? engine.limits.rewriteSlots
        : undefined;
      if (slots?.mayBegin(this.#checkSoon) === false) continue;
      slots?.begin(this.#checkSoon, MAX_STEP_MS);
      proposed.add(digest);
      const settled = () => {
        slots?.end(this.#checkSoon);
        proposed.delete(digest);
        // Pick up any commands beyond `MAX_COMMANDS`.
        if (proposed.size === 0) this.#checkSoon();
      };
      this.#proposals.add(runner.encodeDue(command), wait).then(
        settled,
        (error) => {
          // Withdraw the later commands too, or they would overtake the retry.
          if (isRaftError(error, "timeout")) {
            leadership.end.abort();
            leadership.end = new AbortController();
          }
          // Retry later. The machine returns the command again until it is
          // applied.
          leadership.pausedUntil = this.#context.clock.now() + RETRY_MS;
          settled();
        },
      );
    }
    if (proposed.size > before) this.#context.wake();
  }

  #setTimer(at: number, now: number): void {
    if (at === this.#timerAt) return;
    this.#clearTimer();
    if (at === Infinity) return;
    const { clock } = this.#context;
    this.#timerAt = at;
    // Round up: the machine's time may have a fraction that the clock drops.
    this.#timer = clock.setTimer(() => {
      this.#timer = undefined;
      this.#timerAt = Infinity;
      this.#checkSoon();
    }, Math.min(Math.ceil(at - now), MAX_SLEEP_MS));
  }
}
