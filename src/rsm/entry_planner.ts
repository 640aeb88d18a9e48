/**
 * Decides what each committed entry does, before the machine sees it. A retried
 * command is deduplicated, a command after a fence is refused, and a control entry
 * takes effect here.
 *
 * @module
 */
import { digestValue } from "../codec/value_hash.ts";
import { RaftError } from "../contracts/errors.ts";
import type { MachineInternals } from "../contracts/machine_internals.ts";
import type {
  ExtendedMachine,
  MachineVersions,
} from "../contracts/state_machine.ts";
import type { Entry, LogIndex } from "../core/types.ts";
import type { CommandCodec, DecodedEntry } from "./command_codec.ts";
import {
  type ControlEntry,
  type Fence,
  fenceError,
} from "./control_entries.ts";
import type { SessionLimits } from "./limits.ts";
import {
  badReturn,
  type MachineBatch,
  type StateObserver,
  type Step,
  toStep,
} from "./outcomes.ts";
import type { SessionRef } from "./session_ref.ts";
import type { SessionSection } from "./session_snapshot.ts";
import { Sessions } from "./sessions.ts";
import type { StoredResults } from "./stored_results.ts";

const NONE_STEP: Step = { type: "none" };
const CONTROL_STEP: Step = { type: "control" };
const APPLY_STEP: Step = { type: "apply" };

type PlannedMachine<C> = ExtendedMachine<C, unknown, never, unknown, unknown>;

/** What a planner reads from its `MachineRunner`. */
interface RunnerView<C> {
  readonly canFork: boolean;
  readonly checks: StateObserver | undefined;
  readonly codec: CommandCodec<C>;
  readonly internals: MachineInternals;
  readonly versions: MachineVersions | null;
}

/**
 * Plans the entries of one log, in order. Its fields follow from the log alone, and
 * are ahead of the machine until that has applied the batch.
 */
export class EntryPlanner<C, R> {
  sessions: Sessions;
  /** The highest `commandVersion` that the group has committed. */
  commandVersion = 1;
  /**
   * Index of the last entry that has changed the machine. The `appliedIndex` of
   * a machine with its own disk stays here while other entries follow, such as
   * the empty entry of a new leader.
   */
  changedIndex: LogIndex = 0;
  historyId: string | null = null;
  fence: Fence | undefined;
  groupName: string | undefined;
  readonly #machine: PlannedMachine<C>;
  readonly #runner: RunnerView<C>;

  constructor(
    machine: PlannedMachine<C>,
    runner: RunnerView<C>,
    limits: SessionLimits,
  ) {
    this.#machine = machine;
    this.#runner = runner;
    this.sessions = new Sessions(limits);
  }

  /**
   * Decides what to do with an entry, and adds the machine's work to `batch`.
   *
   * @throws {Error} If this member cannot apply the entry.
   */
  plan(entry: Entry, batch: MachineBatch<C, R>): Step {
    if (entry.type !== "command") {
      if (entry.type === "noop") this.historyId ??= entry.historyId ?? null;
      return NONE_STEP;
    }
    const isOnDisk = entry.index <= (this.#machine.appliedIndex ?? 0);
    const decoded = this.#runner.codec.decode(entry.data);
    const { control, session } = decoded;
    if (this.fence && (control === undefined || control.type === "clear")) {
      const outcome = this.sessions.outcomeOfRefused(session);
      const error = fenceError(this.fence, "propose", outcome);
      return { type: "refused", error };
    }
    if (control !== undefined) {
      return this.#planControl(control, entry, isOnDisk ? undefined : batch);
    }
    const step = session === undefined
      ? APPLY_STEP
      : this.#admit(session, entry.index, decoded);
    this.#assertForm(decoded, step);
    if (step.type !== "apply") return step;
    this.changedIndex = entry.index;
    if (!isOnDisk) this.#assertAccepted(decoded.command);
    // The cast is safe: the command was validated when it was proposed.
    const command = decoded.command as C;
    // Look for events before `apply`, which may mutate the command.
    const eventCount = this.eventsOf(command).length;
    if (eventCount > 0) {
      const { data, index, term } = entry;
      batch.withEvents.push({ data, eventCount, index, term });
    }
    if (isOnDisk) {
      const dropped = step.admitted?.dropped ?? [];
      return { type: "none", update: (results) => results.drop(dropped) };
    }
    batch.commands.push({ index: entry.index, term: entry.term, command });
    return step;
  }

  /** @throws {TypeError} If the machine returns no array. */
  eventsOf(command: C): readonly unknown[] {
    if (this.#machine.eventsOf === undefined) return [command];
    const events: unknown = this.#machine.eventsOf(command);
    if (Array.isArray(events)) return events;
    throw badReturn("eventsOf", events, "an array");
  }

  /** @throws {RaftError} `unsupportedFormat` if the machine cannot read a snapshot. */
  assertRestorable({ commandVersion, hasEffects }: SessionSection): void {
    this.#assertSupported(commandVersion);
    this.#assertSameKind("Cannot restore the snapshot", hasEffects);
  }

  /** Continues from a snapshot. */
  restore(restored: SessionSection): void {
    this.sessions = restored.sessions;
    this.commandVersion = restored.commandVersion;
    this.changedIndex = restored.changedIndex;
    this.historyId = restored.historyId;
    this.fence = restored.fence;
    this.groupName = restored.groupName;
  }

  /** @param batch `undefined` if the machine's own disk contains the entry. */
  #planControl(
    control: ControlEntry,
    entry: Entry,
    batch: MachineBatch<C, R> | undefined,
  ): Step {
    const machine = this.#machine;
    const { checks, internals } = this.#runner;
    switch (control.type) {
      case "limits": {
        const dropped = this.sessions.setLimits(control.limits);
        const update = (results: StoredResults) => {
          results.drop(dropped);
          results.setLimit(control.limits.maxResultBytes);
        };
        return { type: "control", update };
      }
      case "forget": {
        const dropped = this.sessions.forget(control.through);
        return { type: "control", update: (results) => results.drop(dropped) };
      }
      case "clear": {
        const dropped = this.sessions.clear(control.client);
        return { type: "control", update: (results) => results.drop(dropped) };
      }
      case "result": {
        const index = this.sessions.firstIndexOf(control.session);
        const update = (results: StoredResults) => {
          if (index !== undefined) results.add(index, control.result);
        };
        return { type: "control", update };
      }
      case "skip":
        this.historyId = null;
        // A recovery cancels the restore that was about to replace this group.
        if (this.fence === "deletion") this.fence = undefined;
        if (control.dropsTimers) {
          batch?.after(() => internals.defined?.dropTimers());
        }
        if (machine.skipRevisions !== undefined || control.dropsTimers) {
          this.changedIndex = entry.index;
        }
        batch?.after(() => machine.skipRevisions?.(control.count, entry.index));
        return CONTROL_STEP;
      case "version":
        this.#assertSupported(control.version);
        this.commandVersion = Math.max(this.commandVersion, control.version);
        return CONTROL_STEP;
      case "fence":
        this.fence ??= control.fence;
        return CONTROL_STEP;
      case "name":
        this.groupName = control.name;
        return CONTROL_STEP;
      case "purge":
        batch?.after(() => internals.erasure?.applyPurge());
        return { type: "control", update: (results) => results.clear() };
      case "deferred":
      case "leaderRefused":
        return control;
      case "check":
      case "checksum":
        if (machine.checksum === undefined || !checks) return CONTROL_STEP;
        batch?.after(() =>
          control.type === "check"
            ? checks.applyCheck(entry, machine.checksum?.())
            : checks.applyReport(control)
        );
        return CONTROL_STEP;
    }
  }

  #admit(
    session: SessionRef,
    index: LogIndex,
    { command, executed }: DecodedEntry,
  ): Step {
    const digest = executed?.digest ?? digestValue(command);
    const admission = this.sessions.admit(session, index, digest);
    return toStep(admission, session, index);
  }

  /**
   * Ensures that a forking machine gets only effects, and any other only
   * commands.
   */
  #assertForm({ executed }: DecodedEntry, step: Step): void {
    this.#assertSameKind("Cannot read the log", executed !== undefined);
    // Later effects build on this entry, so its effect can be neither skipped
    // nor invented.
    if (executed?.hasEffect === (step.type !== "apply")) {
      throw new Error("The leader's session table differed from this member's");
    }
  }

  #assertSameKind(action: string, hasEffects: boolean): void {
    if (hasEffects === this.#runner.canFork) return;
    const kinds = ["a machine class", "a machine from defineMachine()"];
    const [found, own] = hasEffects ? kinds.reverse() : kinds;
    throw new RaftError(
      "unsupportedFormat",
      `${action}: it was written by ${found}, but this member runs ${own}. Start the member with the machine that wrote its data`,
    );
  }

  /**
   * Prevents a command from another release from being mistaken for a known
   * one.
   */
  #assertAccepted(command: unknown): void {
    const refusal = this.#runner.codec.findRefusal(command);
    if (refusal === undefined) return;
    throw new RaftError(
      "unsupportedFormat",
      `The machine's schema refuses the command (${refusal}). If a newer release wrote it, start that release, and use \`commandVersion\` to hold new commands back until all members know them. If the schema once accepted it, make the schema accept it again`,
    );
  }

  #assertSupported(commandVersion: number): void {
    const own = this.#runner.versions?.own ?? 1;
    if (commandVersion <= own) return;
    throw new RaftError(
      "unsupportedFormat",
      `The group uses \`commandVersion\` ${commandVersion}, but the machine declares ${own}. Start a later release`,
    );
  }
}
