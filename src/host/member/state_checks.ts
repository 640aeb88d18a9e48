/**
 * Compares the states of the members. A machine that is not deterministic, or
 * damaged memory, can make the members differ without any other sign.
 *
 * The leader appends a `check` entry to the log. Each member computes the
 * checksum of its machine when it applies this entry. So all checksums describe
 * the state at the same log index. The voters then append their checksums, and
 * each member compares its own checksum with them (see `opinions.ts`).
 *
 * A member that loses the comparison immediately refuses all calls, and so do
 * all voters if nobody wins. The member stores this verdict, finds out which
 * key differs if its machine has the method `items`, and then stops. It starts
 * again only with the option `recheck`, and then serves only after a later
 * comparison has confirmed its state.
 *
 * A member whose machine returns no checksum takes no part in that comparison.
 * It reports nothing, and is neither confirmed nor convicted.
 *
 * @module
 */
import type { RawNode } from "../../core/raw_node.ts";
import type { EntryId, LogIndex, MemberId } from "../../core/types.ts";
import { type ProposalOutcome, RaftError } from "../../contracts/errors.ts";
import {
  type ChecksumEntry,
  type ControlEntry,
  encodeControlEntry,
  type StateControlEntry,
} from "../../rsm/control_entries.ts";
import type { MachineRunner } from "../../rsm/machine_runner.ts";
import type { ComparableMachine } from "../../rsm/outcomes.ts";
import type { Proposals } from "../calls/proposals.ts";
import type { Clock } from "../../util/clock.ts";
import type { Tasks } from "../../util/tasks.ts";
import { DEFAULT_STATE_CHECK_MS, type GroupSettings } from "../options.ts";
import { DifferenceSearch } from "./difference_search.ts";
import { type Report, tally } from "./opinions.ts";
import {
  type Conviction,
  describeConviction,
  type VerdictRecord,
} from "./verdict.ts";

/** Largest number of checks that a member remembers. */
const MAX_CHECKS = 8;

/** The state at one `check` entry. */
interface Check {
  readonly index: LogIndex;
  /** This member's checksum. */
  readonly own: number;
  /** True if this member has reported `own` since its start. */
  readonly isReported: boolean;
  /** The reports of the voters, including this member. */
  readonly reports: Map<MemberId, Report>;
}

/** Dependencies of {@linkcode StateChecks}. */
export interface StateChecksOptions<R> {
  readonly clock: Clock;
  readonly core: Pick<
    RawNode,
    "conf" | "id" | "lastIndex" | "liveLeader" | "role" | "term"
  >;
  readonly runner: Pick<
    MachineRunner<unknown, R, unknown, unknown>,
    "checkableIndex" | "computedBy" | "hasStateOnDisk"
  >;
  readonly proposals: Pick<Proposals<R>, "add">;
  readonly settings: Pick<
    GroupSettings,
    "recheck" | "stateCheckMs" | "timeoutMs"
  >;
  /** Shortest election timeout in milliseconds. */
  readonly electionMs: number;
  readonly tasks: Pick<Tasks, "start">;
  readonly verdict: VerdictRecord;
  /** Runs `work` in the host's next turn. */
  readonly inTurn: (work: () => void) => void;
  /**
   * Called if the state of this member is wrong. Until `onFailure` is called,
   * the member must not answer any call.
   */
  readonly onWrong: () => void;
  /** Called when a member with a wrong state must stop. */
  readonly onFailure: (error: unknown) => void;
}

/** The state comparisons of one member. */
export class StateChecks<R> {
  readonly #options: StateChecksOptions<R>;
  /** Index of the last entry that the log had when this member started. */
  readonly #replayedIndex: LogIndex;
  /** The checks up to this index led to a verdict that is being revised. */
  readonly #disregarded: LogIndex;
  #timer: number | undefined;
  /** The last confirmed check and all later ones, oldest first. */
  #checks: Check[] = [];
  /** The commands before this index need no further check. */
  #checkedAt: LogIndex = 0;
  /** Index of the last check that confirmed the state of this member. */
  #agreedAt: LogIndex = 0;
  /** The members whose last report differs from this state, and its check. */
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
  #standing: "trusted" | "rechecking" | "wrong" = "trusted";
  #isStopped = false;
  /** Created for the first search in which this member takes part. */
  #search: DifferenceSearch | undefined;

  constructor(options: StateChecksOptions<R>) {
    this.#options = options;
    const { core, runner, settings: { recheck }, verdict: { stored } } =
      options;
    this.#replayedIndex = core.lastIndex;
    // A voter may have stopped before it learned of a tie. It then has the check
    // in its log, but no verdict.
    const isPending = recheck > stored.index && recheck <= core.lastIndex;
    this.#disregarded = isPending ? recheck : stored.index;
    if (isPending || stored.message !== null) this.#standing = "rechecking";
    this.#isComparable = runner.checkableIndex !== undefined;
    this.#isFromDisk = runner.hasStateOnDisk &&
      options.settings.stateCheckMs > 0;
    this.#adopt();
  }

  /** True if the state of this member is wrong. The member then stops soon. */
  get isWrong(): boolean {
    return this.#standing === "wrong";
  }

  /** True if nothing may depend on the state of this member. */
  get isSuspect(): boolean {
    return this.#standing !== "trusted";
  }

  /** See `stateProblem` of `GroupStatus`. */
  get problem(): string | null {
    const { core: { id }, runner, settings } = this.#options;
    const problems = [];
    const isRechecking = this.#standing === "rechecking";
    if (isRechecking) problems.push(describeRecheck(id, this.#isComparable));
    const dissenters = this.#currentDissenters;
    if (dissenters.length > 0) {
      const ids = dissenters.map(([other]) => other).sort((a, b) => a - b);
      const index = Math.max(...dissenters.map(([, at]) => at));
      problems.push(
        `the state of member ${id} differs from the state that member ${
          ids.join(" and ")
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
        `the state of member ${id} is not compared with the others: its machine returns no checksum, for example because the state is too large for defineMachine()`,
      );
    }
    return problems.length === 0 ? null : problems.join("; ");
  }

  /**
   * @throws {RaftError} `rechecking` until a recheck has confirmed the state, or
   * `diverged` if the state cannot be compared, so that waiting does not help.
   */
  assertConfirmed(outcome?: ProposalOutcome): void {
    if (this.#standing !== "rechecking") return;
    const reason = describeRecheck(this.#options.core.id, this.#isComparable);
    const code = this.#isComparable ? "rechecking" : "diverged";
    throw new RaftError(code, `Cannot serve the call: ${reason}`, { outcome });
  }

  /** Called after entries were applied, and when the leader has changed. */
  look(): void {
    const { core, runner } = this.#options;
    if (core.liveLeader === null || runner.checkableIndex === undefined) return;
    if (this.#awaitsConfirmation && this.#timer === undefined) {
      this.#propose({ type: "check" });
    }
    this.#schedule();
  }

  /**
   * Called when the machine has reached the log entry that contains `control`.
   */
  reached(
    control: StateControlEntry,
    entry: EntryId,
    machine: ComparableMachine,
  ): void {
    switch (control.type) {
      case "check":
        return this.#reached(entry, machine.checksum?.());
      case "checksum":
        return this.#reported(control, machine);
      default:
        if (this.#isOld(entry)) return;
        this.#search ??= this.#newSearch();
        this.#search.reached(control, entry, machine);
    }
  }

  /** Called when a snapshot has replaced the state. */
  restored(): void {
    this.#checks = [];
    this.#dissenters.clear();
    this.#adopt();
    this.#schedule();
  }

  /** Stops all timers and proposes nothing more. */
  stop(): void {
    this.#isStopped = true;
    this.#search?.stop();
    this.#clearTimer();
  }

  #clearTimer(): void {
    if (this.#timer !== undefined) this.#options.clock.clearTimer(this.#timer);
    this.#timer = undefined;
  }

  /** Replaces the timer by one that runs `work` in a turn. */
  #later(delayMs: number, work: () => void): void {
    const { clock, inTurn } = this.#options;
    this.#clearTimer();
    this.#timer = clock.setTimer(() => {
      this.#timer = undefined;
      inTurn(work);
    }, delayMs);
  }

  /** Adds this member to those that have computed the current state. */
  #adopt(): void {
    const { core, runner } = this.#options;
    runner.computedBy = [...this.#copiedFrom, core.id];
    // Until a check confirms the copy, the group has one opinion less.
    this.#wantsCheck = runner.computedBy.length > 1;
  }

  /** Plans the next check if there is a reason for one. */
  #schedule(): void {
    const { core, runner, settings } = this.#options;
    if (this.#timer !== undefined || this.#isStopped || this.isWrong) return;
    const delayMs = settings.stateCheckMs ||
      (this.#standing === "rechecking" ? DEFAULT_STATE_CHECK_MS : 0);
    if (delayMs === 0 || runner.checkableIndex === undefined) return;
    if (!this.#hasUnchecked && !this.#needsDecision) return;
    this.#later(delayMs, () => {
      // The next leader causes a call of `look`.
      if (core.liveLeader === null) return;
      const leads = core.role === "leader";
      if (!this.#needsDecision && !(leads && this.#hasUnchecked)) return;
      this.#wantsCheck = false;
      this.#propose({ type: "check" });
      // The proposal may be lost.
      this.#schedule();
    });
  }

  get #hasUnchecked(): boolean {
    return (this.#options.runner.checkableIndex ?? 0) > this.#checkedAt;
  }

  /** True if this member asks for a check, whether it leads or not. */
  get #needsDecision(): boolean {
    return this.#wantsCheck || this.#awaitsConfirmation || this.#isDisputed;
  }

  /** True if this member asks for checks from its start until one confirms it. */
  get #awaitsConfirmation(): boolean {
    if (this.#standing !== "trusted") return this.#standing === "rechecking";
    const { conf, id } = this.#options.core;
    return this.#isFromDisk && this.#isComparable &&
      !conf.witnesses.includes(id);
  }

  /** True if a voter disagrees, and no majority has confirmed this member. */
  get #isDisputed(): boolean {
    return this.#currentDissenters.some(([, at]) => at > this.#agreedAt);
  }

  get #currentDissenters(): [member: MemberId, check: LogIndex][] {
    if (this.#dissenters.size === 0) return [];
    const voters = this.#voters;
    return [...this.#dissenters].filter(([id]) => voters.includes(id));
  }

  /** Called when this member has applied a `check` entry. */
  #reached(entry: EntryId, checksum: number | undefined): void {
    const { core } = this.#options;
    const { index } = entry;
    // A machine in plain JavaScript may return anything.
    this.#isComparable = Number.isInteger(checksum);
    if (index <= this.#disregarded) return;
    const isOld = this.#isOld(entry);
    // Nobody reports for an old check. It counts only if the log has reports.
    if (!isOld) this.#checkedAt = index;
    if (!this.#isComparable) return;
    const own = Number(checksum) >>> 0;
    const isReported = !isOld && this.#voters.includes(core.id);
    this.#checks.push({ index, own, isReported, reports: new Map() });
    if (this.#checks.length > MAX_CHECKS) this.#checks.shift();
    if (!isReported) return;
    const report = { member: core.id, copiedFrom: this.#copiedFrom };
    this.#propose({ type: "checksum", index, checksum: own, ...report });
  }

  /** Called when this member has applied an entry with a voter's checksum. */
  #reported(control: ChecksumEntry, machine: ComparableMachine): void {
    const check = this.#checks.find((one) => one.index === control.index);
    if (check === undefined || this.isWrong) return;
    const { index, own } = check;
    check.reports.set(control.member, control);
    if (index >= (this.#dissenters.get(control.member) ?? 0)) {
      if (control.checksum === own) this.#dissenters.delete(control.member);
      else this.#dissenters.set(control.member, index);
    }
    if (index <= this.#agreedAt) return;
    const voters = this.#voters;
    const reports = [...check.reports.values()]
      .filter(({ member }) => voters.includes(member));
    const result = tally(reports, voters.length);
    if (result.type === "open") return;
    if (result.type === "decided" && result.checksum === own) {
      return this.#confirmed(index);
    }
    const { id } = this.#options.core;
    // A tie says nothing about a member that took no part, such as one that was
    // added later and now replays the log.
    if (result.type === "tied" && !voters.includes(id)) return;
    // The old reports may be from the machine before its correction.
    if (this.#standing === "rechecking" && !check.isReported) return;
    const from = this.#agreedAt + 1;
    this.#convict({ from, id, index, own, reports, result }, machine);
  }

  /** Called when the check at `index` has confirmed this member's state. */
  #confirmed(index: LogIndex): void {
    const { core, runner } = this.#options;
    this.#agreedAt = index;
    this.#checkedAt = Math.max(this.#checkedAt, index);
    this.#checks = this.#checks.filter((one) => one.index >= index);
    this.#wantsCheck = false;
    this.#isFromDisk = false;
    runner.computedBy = [core.id];
    if (this.#standing !== "rechecking") return;
    this.#standing = "trusted";
    // Later starts replay the checks before this one, and must disregard them.
    this.#store(index - 1, null, () => {});
  }

  /** Refuses all calls, and stops the member when the verdict is durable. */
  #convict(conviction: Conviction, machine: ComparableMachine): void {
    const { electionMs, onFailure, onWrong } = this.#options;
    const { index, own, reports, result } = conviction;
    this.#standing = "wrong";
    onWrong();
    let isStopping = false;
    const stop = (difference: string) => {
      if (isStopping) return;
      isStopping = true;
      const message = describeConviction(conviction, difference);
      const error = new RaftError("diverged", message, { index });
      const fail = () => onFailure(error);
      // After a tie, the group loses its quorum. Before that, all voters must
      // learn that the last report is committed, or they would keep serving.
      const end = result.type === "tied"
        ? () => this.#later(electionMs, fail)
        : fail;
      this.#store(index, message, end);
    };
    const other = reports.find(({ checksum }) =>
      result.type === "decided"
        ? checksum === result.checksum
        : checksum !== own
    );
    if (machine.items === undefined || other === undefined) return stop("");
    // The process may end during the search.
    this.#store(index, describeConviction(conviction, ""), () => {});
    this.#search ??= this.#newSearch();
    this.#search.start(other.member, stop);
  }

  /** Stores a verdict, and calls `then` in a turn when it is durable. */
  #store(index: LogIndex, message: string | null, then: () => void): void {
    // The storage may be closed already. The next start replays the check.
    if (this.#isStopped) return;
    const { inTurn, onFailure, tasks, verdict } = this.#options;
    tasks.start(
      verdict.save({ index, message }).then(() => inTurn(then)),
      (error) => inTurn(() => onFailure(error)),
    );
  }

  /**
   * Returns true if this member applies an entry again after a restart, or if
   * the entry is from an earlier term.
   */
  #isOld({ index, term }: EntryId): boolean {
    return index <= this.#replayedIndex || term !== this.#options.core.term;
  }

  /** The other members that have computed unconfirmed parts of this state. */
  get #copiedFrom(): readonly MemberId[] {
    const { core, runner } = this.#options;
    return runner.computedBy.filter((id) => id !== core.id);
  }

  /** The voters that are not witnesses. Witnesses have no state. */
  get #voters(): readonly MemberId[] {
    const { voters, witnesses } = this.#options.core.conf;
    return voters.filter((id) => !witnesses.includes(id));
  }

  #newSearch(): DifferenceSearch {
    const { clock, core: { id }, inTurn } = this.#options;
    const propose = (control: ControlEntry) => this.#propose(control);
    return new DifferenceSearch({ clock, id, inTurn, propose });
  }

  #propose(control: ControlEntry): void {
    // A member can stop in the middle of a turn. The remaining steps of the
    // turn still run.
    if (this.#isStopped) return;
    const { clock, inTurn, proposals, settings } = this.#options;
    const deadline = clock.now() + settings.timeoutMs;
    const wait = { deadline, forward: true, signal: undefined };
    // If a control entry is lost, the next check still works.
    proposals.add(encodeControlEntry(control), wait).catch(() => {});
    // The host passes the proposal to the core in its next turn. Request one.
    inTurn(() => {});
  }
}

function describeRecheck(id: MemberId, isComparable: boolean): string {
  return isComparable
    ? `member ${id} serves again when a comparison with the other voters has confirmed its state`
    : `member ${id} does not serve, because \`recheck\` cannot compare its state: its machine returns no checksum. Start it with a machine that returns one, or replace the member`;
}
