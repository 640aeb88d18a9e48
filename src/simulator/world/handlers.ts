/**
 * Runs a machine's handlers with virtual clocks and random numbers, checks its
 * invariant, and re-executes requests to verify their effects.
 *
 * @module
 */
import { messageOf } from "../../contracts/errors.ts";
import type {
  CommittedCommand,
  MachineFork,
} from "../../contracts/state_machine.ts";
import type { Entry, EntryId, LogIndex } from "../../core/types.ts";
import { FIRE } from "../../machines/define/calls.ts";
import { TableMachine } from "../../machines/define/machine.ts";
import { withoutPromise } from "../../machines/define/state_view.ts";
import type { MachineWarning } from "../../machines/define/types.ts";
import { isBug } from "../../machines/define/warnings.ts";
import { isUnfit } from "../../rsm/versions.ts";
import { describeBoth, describeData } from "../../util/describe_data.ts";
import { isSame } from "../../util/is_same.ts";
import { seededRandom } from "../../util/random.ts";
import { withVirtualGlobals } from "../../testing/virtual_globals.ts";
import type { SimRandom } from "../base/prng.ts";
import { fail, Violation } from "../base/violation.ts";
import type { AnyMachine } from "../base/workload.ts";
import { removeTag, type Untagged } from "../checks/command_checks.ts";
import { describeEntry } from "../checks/machine_checks.ts";
import type { SimClock } from "../platform/process.ts";
import type { RunContext } from "./context.ts";
import { isRecord } from "../base/records.ts";

/** What a correct wall clock shows at the start of a run: 1 January 2030. */
const EPOCH_MS = 1_893_456_000_000;

/**
 * Minimum number of consecutive refusals to fail a run. Fewer could be chance.
 */
const MIN_REFUSALS = 10;

/** Everything that one call of a handler can see besides the state. */
interface HandlerInputs {
  readonly wallNow: number;
  readonly now: number;
  /** Seed of the call's random numbers. */
  readonly seed: number;
}

/** A request that a leader has executed. */
interface Execution extends HandlerInputs, Untagged {
  readonly place: Parameters<MachineFork<unknown>["execute"]>[1];
  readonly release: number;
  isRepeated: boolean;
}

/** Records handler executions across all members of a group. */
export class Executions {
  /** The highest `versions.own` of a machine that has executed a request. */
  version = 0;
  /** Number of different times at which timers have fired. */
  firingCount = 0;
  /** Number of requests that have reached a handler. */
  acceptedCount = 0;
  /** Reasons for rejected requests, collected until one is accepted. */
  readonly refusals: string[] = [];
  readonly #byEntry = new Map<string, Execution>();
  #firedAt: number | undefined;

  /**
   * Overwrites an earlier execution at the same position, whose entry the core
   * refused.
   */
  add(execution: Execution, version: number): void {
    const { place, request, wallNow } = execution;
    this.#byEntry.set(`${place.term} ${place.index}`, execution);
    this.version = Math.max(this.version, version);
    const isTimer = isRecord(request) && request.name === FIRE;
    if (!isTimer || wallNow === this.#firedAt) return;
    this.#firedAt = wallNow;
    this.firingCount++;
  }

  /** Fails a run whose commands have reached no handler, and so tested nothing. */
  assertAccepted(): void {
    if (this.acceptedCount > 0 || this.refusals.length < MIN_REFUSALS) return;
    throw new TypeError(
      `The machine has refused all commands of the option next: ${
        this.refusals[0]
      }`,
    );
  }

  at({ index, term }: EntryId): Execution | undefined {
    return this.#byEntry.get(`${term} ${index}`);
  }
}

export interface HandlersParts {
  readonly world: RunContext;
  readonly executions: Executions;
  /** The clocks of the member's host. */
  readonly clock: SimClock;
  readonly random: SimRandom;
  readonly release: number;
}

/** A member's handlers, recreated on each restart. */
export class Handlers {
  /** The workload's machine, with the simulated clocks and random numbers. */
  readonly machine: AnyMachine;
  /** True for a machine from `defineMachine`. */
  readonly isDefined: boolean;
  readonly release: number;
  readonly #own: AnyMachine;
  readonly #parts: HandlersParts;
  /** Set while a request is executed. */
  #call: (HandlerInputs & { readonly random: () => number }) | undefined;

  constructor(own: AnyMachine, parts: HandlersParts) {
    this.#own = own;
    this.#parts = parts;
    this.release = parts.release;
    this.isDefined = own instanceof TableMachine;
    if (own instanceof TableMachine) {
      own.divertWarnings((warning) => this.#warned(warning));
    }
    const globals = {
      wallNow: () => this.#call?.wallNow ?? this.#wallNow(),
      now: () => this.#call?.now ?? parts.clock.mono(parts.world.time.now),
      random: () => (this.#call?.random ?? parts.random.float)(),
    };
    this.machine = withVirtualGlobals(own, globals, this.#overrides());
  }

  /** True if a timer is due or a migration is unfinished. */
  get isBusy(): boolean {
    if (!this.isDefined) return false;
    return (this.machine.dueCommands?.(0, 0, 0, 1)?.commands.length ?? 0) > 0;
  }

  /**
   * Executes the request of an entry again, on the state before the entry, with
   * the leader's time and random numbers. The effect must be the same.
   */
  repeat({ command: effect, ...entry }: CommittedCommand<unknown>): void {
    const { executions, world } = this.#parts;
    const execution = executions.at(entry);
    if (execution?.release !== this.release || execution.isRepeated) return;
    execution.isRepeated = true;
    const machine = withVirtualGlobals(this.#own, {
      wallNow: () => execution.wallNow,
      now: () => execution.now,
      random: seededRandom(execution.seed),
    });
    const expected = machine.fork?.().execute(
      execution.request,
      execution.place,
    );
    world.marks.hit("effectRepeated");
    if (isSame(expected, effect)) return;
    const [found, wanted] = describeBoth(effect, expected);
    fail(
      "stateMachineSafety",
      `The effect of ${
        describeData(execution.request)
      } at index ${entry.index} is ${found}, but the state before this entry gives ${wanted}`,
    );
  }

  /** Returns the tag of the client command that produced an entry. */
  tagAt(entry: EntryId): number | undefined {
    return this.#parts.executions.at(entry)?.tag;
  }

  /** Prefers the request, which is more informative than its effect. */
  describe(index: LogIndex, entry: Entry | undefined): string {
    const execution = entry && this.#parts.executions.at(entry);
    return execution === undefined
      ? describeEntry(index, entry)
      : `${index} ${describeData(execution.request)}`;
  }

  /**
   * Calls the workload's invariant.
   *
   * @param describe Names the member and its last entry.
   */
  checkInvariant(describe: () => string): void {
    const { invariant } = this.#parts.world.workload;
    if (invariant === undefined) return;
    if (isUnfit(this.#own.versions ?? null)) return;
    let cause: unknown = "it returned false";
    try {
      const result = isInspectable(this.machine)
        ? this.machine.inspect(invariant)
        : invariant(this.#own);
      if (withoutPromise(result) !== false) return;
    } catch (error) {
      cause = error;
    }
    const { seed } = this.#parts.world.options;
    throw new Violation(
      "invariant",
      `With seed ${seed}, the invariant fails on ${describe()}: ${
        messageOf(cause)
      }`,
      { cause },
    );
  }

  /**
   * The wall clock of a defined machine stops when the faults end. Otherwise, a
   * timer that always starts another one could keep the members from converging.
   */
  get #isClockStopped(): boolean {
    return this.isDefined && this.#parts.world.isCalm;
  }

  #wallNow(): number {
    const { clock, world: { options, time } } = this.#parts;
    const faultsEndAt = options.ticks * options.clock.tickMs;
    return EPOCH_MS + clock.wall(this.#isClockStopped ? faultsEndAt : time.now);
  }

  #overrides(): Partial<AnyMachine> {
    const fork = this.#own.fork?.bind(this.#own);
    const dueCommands = this.#own.dueCommands?.bind(this.#own);
    return {
      ...fork && { fork: () => this.#recording(fork()) },
      ...dueCommands && {
        dueCommands: (...args) => {
          const due = dueCommands(...args);
          return due && this.#isClockStopped ? { commands: due.commands } : due;
        },
      },
    };
  }

  #recording(fork: MachineFork<unknown>): MachineFork<unknown> {
    const { clock, executions, random, release, world } = this.#parts;
    return {
      execute: (given, place) => {
        const { request, tag } = this.isDefined
          ? removeTag(given)
          : { request: given, tag: undefined };
        const seed = random.next();
        const now = clock.mono(world.time.now);
        const call = { wallNow: this.#wallNow(), now, seed };
        executions.add(
          { ...call, request, tag, place, release, isRepeated: false },
          this.#own.versions?.own ?? 0,
        );
        this.#call = { ...call, random: seededRandom(seed) };
        try {
          const effect = fork.execute(request, place);
          executions.acceptedCount++;
          return effect;
        } catch (error) {
          if (executions.acceptedCount === 0) {
            executions.refusals.push(messageOf(error));
          }
          throw error;
        } finally {
          this.#call = undefined;
        }
      },
    };
  }

  #warned({ cause, code, message }: MachineWarning): void {
    const { options: { seed }, time, warnings } = this.#parts.world;
    if (isBug(cause) || code === "migrationFailed") {
      const text =
        `With seed ${seed}, release ${this.release} has a bug. ${message}`;
      return time.fail(new Violation("handlerBug", text, { cause }));
    }
    // Ignore numbers when deduplicating, since members report the same problem
    // with different sizes and ids.
    const key = message.replace(/\b\d+\b/g, "0");
    if (!warnings.has(key)) warnings.set(key, { code, message, cause });
  }
}

interface Inspectable {
  inspect(read: (state: unknown) => unknown): unknown;
}

function isInspectable(machine: unknown): machine is Inspectable {
  return isRecord(machine) && typeof machine.inspect === "function";
}
