/**
 * Detects members whose states have silently diverged, through a
 * nondeterministic machine or memory corruption.
 *
 * The leader appends a `check` entry, and every member checksums its machine on
 * applying it, so all checksums refer to the same index. The voters append
 * their checksums, and each member compares them with its own (see
 * `tally.ts`).
 *
 * An outvoted member, or every voter after a tie, refuses all calls, records
 * the divergence and stops. It restarts only with `recovery.recheck`, and
 * serves only once a later comparison confirms its state.
 *
 * A member whose machine returns no checksum is left out of the comparison.
 *
 * @module
 */
import {
  actionError,
  type ProposalOutcome,
  RaftError,
} from "../../contracts/errors.ts";
import { dataVoters } from "../../core/tracker.ts";
import type { EntryId, LogIndex, MemberId } from "../../core/types.ts";
import type { ChecksumEntry, ControlEntry } from "../../rsm/control_entries.ts";
import { noop } from "../../util/tasks.ts";
import { nameMembers } from "../../util/wording.ts";
import { DEFAULT_STATE_CHECK_MS } from "../options.ts";
import type { MemberContext } from "../context/context.ts";
import { tally, type VoterReport } from "./tally.ts";
import {
  describeDivergence,
  type DivergenceRecord,
  type FailedCheck,
} from "./divergence.ts";

/** What the checks need from the member's `Calls`. */
interface OwnCalls {
  proposeControlEntry(entry: ControlEntry): void;
  rejectAll(): void;
}

/** Maximum number of checks that a member remembers. */
const MAX_CHECKS = 8;

/** The state at one `check` entry. */
interface Check {
  readonly index: LogIndex;
  /** This member's checksum. */
  readonly own: number;
  /** True if this member has reported `own` since its start. */
  readonly isReported: boolean;
  /** The reports of the voters, including this member. */
  readonly reports: Map<MemberId, VoterReport>;
}

/** The state comparisons of one member. */
export class StateChecks {
  /** The comparison that showed that this member has diverged. */
  failedCheck: FailedCheck | undefined;
  readonly #context: MemberContext;
  readonly #calls: OwnCalls;
  readonly #divergence: DivergenceRecord;
  /** Index of the last entry that the log had when this member started. */
  readonly #replayedIndex: LogIndex;
  /** State comparisons up to this index are ignored (`recovery.recheck`). */
  readonly #disregarded: LogIndex;
  #timer: number | undefined;
  /** The last confirmed check and all later ones, oldest first. */
  #checks: Check[] = [];
  /** The commands before this index need no further check. */
  #checkedAt: LogIndex = 0;
  /** Index of the last check that confirmed the state of this member. */
  #agreedAt: LogIndex = 0;
  /**
   * Members whose last report differs from this state, with the check's index.
   */
  readonly #dissenters = new Map<MemberId, LogIndex>();
  /** True if this member will request a check without a new command. */
  #wantsCheck = false;
  /**
   * True until a check has confirmed the state that the machine found on its own
   * disk. Those files may have changed while the member was down.
   */
  #isFromDisk: boolean;
  /** False if the machine has no checksum, or had none at the last check. */
  #isComparable: boolean;
  #status: "trusted" | "rechecking" | "diverged" = "trusted";

  constructor(
    context: MemberContext,
    calls: OwnCalls,
    divergence: DivergenceRecord,
  ) {
    this.#context = context;
    this.#calls = calls;
    this.#divergence = divergence;
    const { core, runner, settings: { recheck, stateCheckMs } } = context;
    const { stored } = divergence;
    this.#replayedIndex = core.lastIndex;
    // A voter that stopped before it learned of a tie has the check in its log,
    // but no record of the divergence.
    const isPending = recheck > stored.index && recheck <= core.lastIndex;
    this.#disregarded = isPending ? recheck : stored.index;
    if (isPending || stored.message !== null) this.#status = "rechecking";
    this.#isComparable = runner.checkableIndex !== undefined;
    this.#isFromDisk = runner.hasStateOnDisk &&
      stateCheckMs > 0;
    this.#adopt();
  }

  /** True if this member's state has diverged, and it is about to stop. */
  get hasDiverged(): boolean {
    return this.#status === "diverged";
  }

  /** True if nothing may depend on the state of this member. */
  get isSuspect(): boolean {
    return this.#status !== "trusted";
  }

  /** A mismatch shows as soon as it is reported, before a majority has decided. */
  get problem(): string | null {
    const { core: { id }, runner, settings } = this.#context;
    const problems = [];
    const isRechecking = this.#status === "rechecking";
    if (isRechecking) problems.push(describeRecheck(id, this.#isComparable));
    const dissenters = this.#currentDissenters;
    if (dissenters.length > 0) {
      const ids = dissenters.map(([other]) => other).sort((a, b) => a - b);
      const index = Math.max(...dissenters.map(([, at]) => at));
      problems.push(
        `the state of member ${id} differs from the state that ${
          nameMembers(ids)
        } reported at entry ${index}: ${
          this.#isDisputed
            ? "no majority has decided which one is right, so keep the data of all members"
            : `a majority has confirmed member ${id}`
        }`,
      );
    }
    const isExpected = runner.checkableIndex !== undefined &&
      settings.stateCheckMs > 0;
    if (isExpected && !this.#isComparable && !isRechecking) {
      problems.push(
        `the state of member ${id} is not compared with the others: its machine returns no checksum`,
      );
    }
    return problems.length === 0 ? null : problems.join("; ");
  }

  /**
   * @throws {RaftError} `rechecking` until a recheck has confirmed the state, or
   * `diverged` if the state cannot be compared, so that waiting does not help.
   */
  assertConfirmed(outcome?: ProposalOutcome): void {
    if (this.#status !== "rechecking") return;
    const reason = describeRecheck(this.#context.core.id, this.#isComparable);
    const code = this.#isComparable ? "rechecking" : "diverged";
    throw actionError(code, "Cannot serve the call", reason, { outcome });
  }

  /** Called after entries were applied, and when the leader has changed. */
  scheduleCheck(): void {
    const { core, runner } = this.#context;
    if (core.liveLeader === null || runner.checkableIndex === undefined) return;
    if (this.#awaitsConfirmation && this.#timer === undefined) {
      this.#calls.proposeControlEntry({ type: "check" });
    }
    this.#schedule();
  }

  /** Called when this member has applied a `check` entry. */
  applyCheck(entry: EntryId, checksum: number | undefined): void {
    const { core } = this.#context;
    const { index } = entry;
    // A machine in plain JavaScript may return anything.
    this.#isComparable = Number.isInteger(checksum);
    if (index <= this.#disregarded) return;
    const isOld = this.#isOld(entry);
    // Replayed checks get no new reports, so they count only if the log already
    // has some.
    if (!isOld) this.#checkedAt = index;
    if (!this.#isComparable) return;
    const own = Number(checksum) >>> 0;
    const isReported = !isOld && dataVoters(core.conf).includes(core.id);
    this.#checks.push({ index, own, isReported, reports: new Map() });
    if (this.#checks.length > MAX_CHECKS) this.#checks.shift();
    if (!isReported) return;
    const report = { member: core.id, copiedFrom: this.#copiedFrom };
    this.#calls.proposeControlEntry({
      type: "checksum",
      index,
      checksum: own,
      ...report,
    });
  }

  /** Called when this member has applied an entry with a voter's checksum. */
  applyReport(control: ChecksumEntry): void {
    const check = this.#checks.find((check) => check.index === control.index);
    if (check === undefined || this.hasDiverged) return;
    const { index, own } = check;
    check.reports.set(control.member, control);
    if (index >= (this.#dissenters.get(control.member) ?? 0)) {
      if (control.checksum === own) this.#dissenters.delete(control.member);
      else this.#dissenters.set(control.member, index);
    }
    if (index <= this.#agreedAt) return;
    const voters = dataVoters(this.#context.core.conf);
    const reports = [...check.reports.values()]
      .filter(({ member }) => voters.includes(member));
    const result = tally(reports, voters.length);
    if (result.type === "open") return;
    if (result.type === "decided" && result.checksum === own) {
      return this.#markConfirmed(index);
    }
    const { id } = this.#context.core;
    // A tie says nothing about a member that took no part, such as one that was
    // added later and now replays the log.
    if (result.type === "tied" && !voters.includes(id)) return;
    // Old checksums may predate the fix to the machine.
    if (this.#status === "rechecking" && !check.isReported) return;
    const from = this.#agreedAt + 1;
    this.#markDiverged({ from, id, index, own, reports, result });
  }

  /** Called when a snapshot has replaced the state. */
  restored(): void {
    this.#checks = [];
    this.#dissenters.clear();
    this.#adopt();
    this.#schedule();
  }

  stop(): void {
    if (this.#timer !== undefined) this.#context.clock.clearTimer(this.#timer);
    this.#timer = undefined;
  }

  /** Replaces the timer with one that runs `work` in a turn. */
  #setTimer(delayMs: number, work: () => void): void {
    const { clock } = this.#context;
    this.stop();
    this.#timer = clock.setTimer(() => {
      this.#timer = undefined;
      this.#context.inTurn(work);
    }, delayMs);
  }

  /** Adds this member to the state's `computedBy` list. */
  #adopt(): void {
    const { core, runner } = this.#context;
    runner.computedBy = [...this.#copiedFrom, core.id];
    // A state copied from a snapshot has no vote of its own until a comparison
    // confirms it.
    this.#wantsCheck = runner.computedBy.length > 1;
  }

  /** Plans the next check if there is a reason for one. */
  #schedule(): void {
    const { runner, settings } = this.#context;
    if (
      this.#timer !== undefined || this.#context.isStopped || this.hasDiverged
    ) {
      return;
    }
    const delayMs = settings.stateCheckMs ||
      (this.#status === "rechecking" ? DEFAULT_STATE_CHECK_MS : 0);
    if (delayMs === 0 || runner.checkableIndex === undefined) return;
    if (!this.#hasUnchecked && !this.#needsDecision) return;
    this.#setTimer(delayMs, () => {
      const isRoutine = this.#isDue && !this.#needsDecision;
      const waitMs = isRoutine ? this.#reserveTime(delayMs) : 0;
      if (waitMs > 0) this.#setTimer(waitMs, () => this.#request());
      else this.#request();
    });
  }

  /** Returns how long a routine check must wait for those of other groups. */
  #reserveTime(delayMs: number): number {
    const { clock, engine } = this.#context;
    const periodMs = Math.min(delayMs, DEFAULT_STATE_CHECK_MS);
    return engine.limits.reserveStateCheck(clock.now(), periodMs);
  }

  #request(): void {
    if (!this.#isDue) return;
    this.#wantsCheck = false;
    this.#calls.proposeControlEntry({ type: "check" });
    // Schedule a retry in case the proposal is lost.
    this.#schedule();
  }

  get #isDue(): boolean {
    const { liveLeader, role } = this.#context.core;
    // `scheduleCheck` runs again once there is a leader.
    if (liveLeader === null) return false;
    return this.#needsDecision || role === "leader" && this.#hasUnchecked;
  }

  get #hasUnchecked(): boolean {
    return (this.#context.runner.checkableIndex ?? 0) > this.#checkedAt;
  }

  /** True if this member asks for a check, whether it leads or not. */
  get #needsDecision(): boolean {
    return this.#wantsCheck || this.#awaitsConfirmation || this.#isDisputed;
  }

  /** True if the state found at startup has yet to be confirmed. */
  get #awaitsConfirmation(): boolean {
    if (this.#status !== "trusted") return this.#status === "rechecking";
    const { conf, id } = this.#context.core;
    return this.#isFromDisk && this.#isComparable &&
      !conf.witnesses.includes(id);
  }

  /** True if a voter disagrees, and no majority has confirmed this member. */
  get #isDisputed(): boolean {
    return this.#currentDissenters.some(([, at]) => at > this.#agreedAt);
  }

  get #currentDissenters(): [member: MemberId, check: LogIndex][] {
    if (this.#dissenters.size === 0) return [];
    const voters = dataVoters(this.#context.core.conf);
    return [...this.#dissenters].filter(([id]) => voters.includes(id));
  }

  /** Called when the check at `index` has confirmed this member's state. */
  #markConfirmed(index: LogIndex): void {
    const { core, runner } = this.#context;
    this.#agreedAt = index;
    this.#checkedAt = Math.max(this.#checkedAt, index);
    this.#checks = this.#checks.filter((check) => check.index >= index);
    this.#wantsCheck = false;
    this.#isFromDisk = false;
    runner.computedBy = [core.id];
    if (this.#status !== "rechecking") return;
    this.#status = "trusted";
    // Make later restarts ignore the earlier checks when they replay the log.
    this.#store(index - 1, null, noop);
  }

  /**
   * Refuses all calls, and stops the member once the divergence is recorded.
   */
  #markDiverged(check: FailedCheck): void {
    const { electionMs } = this.#context;
    const { index, result } = check;
    this.#status = "diverged";
    this.failedCheck = check;
    this.#calls.rejectAll();
    const message = describeDivergence(check);
    const fail = () =>
      this.#context.fail(new RaftError("diverged", message, { index }));
    this.#store(index, message, () => {
      // A tie stops every voter. Wait until they all know that the last report
      // is committed, or some would keep serving.
      if (result.type === "tied") this.#setTimer(electionMs, fail);
      else fail();
    });
  }

  /**
   * Records or clears a divergence, and runs `then` in a turn once that is
   * durable.
   */
  #store(index: LogIndex, message: string | null, then: () => void): void {
    // The storage may be closed already. The next start replays the check.
    if (this.#context.isStopped) return;
    const saved = this.#divergence.save({ index, message });
    this.#context.tasks.start(saved.then(() => this.#context.inTurn(then)));
  }

  /**
   * Returns true if this member applies an entry again after a restart, or if
   * the entry is from an earlier term.
   */
  #isOld({ index, term }: EntryId): boolean {
    return index <= this.#replayedIndex || term !== this.#context.core.term;
  }

  /** The other members that have computed unconfirmed parts of this state. */
  get #copiedFrom(): readonly MemberId[] {
    const { core, runner } = this.#context;
    return runner.computedBy.filter((id) => id !== core.id);
  }
}

function describeRecheck(id: MemberId, isComparable: boolean): string {
  return isComparable
    ? `member ${id} serves again when a comparison with the other voters has confirmed its state`
    : `member ${id} does not serve, because \`recheck\` cannot compare its state: its machine returns no checksum. Start it with a machine that returns one, or replace the member`;
}
