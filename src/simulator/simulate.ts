/**
 * The entry point of the simulator: runs a seed.
 *
 * @module
 */
import * as z from "zod/mini";
import { describeFound } from "../util/option_checks.ts";
import { messageOf } from "../contracts/errors.ts";
import type { ExtendedMachine } from "../contracts/state_machine.ts";
import type { MachineWarning } from "../machines/define/types.ts";
import { resolveConfig } from "../core/config.ts";
import { InvariantError } from "../core/invariant.ts";
import { checkMachine } from "../host/settings.ts";
import {
  type OptionShape,
  parseOptions,
  wholeNumber,
} from "../codec/options.ts";
import type { MarkCounts } from "./base/marks.ts";
import { SimRandom } from "./base/prng.ts";
import {
  type CheckName,
  type FailureKind,
  Violation,
} from "./base/violation.ts";
import type {
  AnyMachine,
  AnyWorkload,
  MachineDisk,
  MachineOwner,
  Operation,
  Workload,
} from "./base/workload.ts";
import { runLiveness } from "./liveness.ts";
import { drawOptions } from "./options/draw_options.ts";
import {
  type SimOptions,
  type SimOverrides,
  STATE_KINDS,
} from "./options/options.ts";
import { overridden } from "./options/overrides.ts";
import { Simulation } from "./simulation.ts";
import { BANK_ENTRY_BYTES, bankWorkload } from "./workloads/bank_workload.ts";
import { forkingRegisters } from "./workloads/forking_registers.ts";
import {
  drawRegisterShares,
  registerWorkload,
} from "./workloads/register_workload.ts";
import type { SimHooks, SimParts } from "./world/context.ts";
import type { TraceLine } from "./world/world.ts";

/**
 * Options of {@linkcode simulate}. `machine` is the state machine under test,
 * and `next` draws the operations of its clients. Without these two options,
 * the clients use a built-in state machine.
 *
 * @typeParam Machine The machine under test
 * @typeParam Upgrade Its next release
 */
export interface SimulateOptions<
  Command,
  Result,
  Query,
  Answer,
  Machine = unknown,
  Upgrade = never,
> {
  /**
   * Creates a state machine for each start of each member, and a few without an
   * owner that get no commands. Pass the result of `defineMachine`, or a function
   * such as `() => new MyMachine()`.
   */
  readonly machine?: (
    disk: MachineDisk,
    owner?: MachineOwner,
  ) => ExtendedMachine<Command, Result, Query, Answer, unknown> & Machine;
  /** Draws the next operation of a client, see {@linkcode Workload}. */
  readonly next?: (
    random: SimRandom,
    serial: number,
    seen: readonly (Result | Answer | PartsOf<Upgrade>[1 | 3])[],
  ) => Operation<
    NoInfer<Command> | PartsOf<Upgrade>[0] | KeepLiterals<Command>,
    NoInfer<Query> | PartsOf<Upgrade>[2] | KeepLiterals<Query>
  >;
  /** Checks the history of a group at the end, see {@linkcode Workload}. */
  readonly checkHistory?: Workload<
    Command | PartsOf<Upgrade>[0],
    Result | PartsOf<Upgrade>[1],
    Query | PartsOf<Upgrade>[2],
    Answer | PartsOf<Upgrade>[3]
  >["checkHistory"];
  /**
   * Creates the next release of `machine`. While faults happen, members restart
   * with either release. Afterwards, all run this one or, in some runs in which
   * it has not raised the version, the old one.
   */
  readonly upgrade?:
    | ((disk: MachineDisk, owner?: MachineOwner) => Upgrade)
    | undefined;
  /**
   * Checks the state of a member whenever it has applied entries or restored a
   * snapshot. If the function throws or returns `false`, the run fails with the
   * check `invariant`. It gets the read-only state of a defined machine, in the
   * shape of the member's release, or else the machine itself.
   */
  readonly invariant?:
    | ((state: NoInfer<StateOf<Machine | Upgrade>>) => boolean | void)
    | undefined;
  /**
   * An integer of at least 0. It determines all options that `overrides` does
   * not contain.
   */
  readonly seed: number;
  /** Fixed values for some options. The seed determines the others. */
  readonly overrides?: SimOverrides | undefined;
  /** Hooks for tests of the simulator itself. */
  readonly hooks?: SimHooks | undefined;
  /**
   * Production code that replaces simulated parts in runs with
   * `host.realParts`.
   */
  readonly parts?: SimParts | undefined;
  /** Called after each event. If it throws, the run fails with this error. */
  readonly onEvent?: ((line: TraceLine) => void) | undefined;
}

/**
 * What the invariant of a machine gets.
 *
 * @internal
 */
export type StateOf<Machine> = Machine extends
  { inspect(read: (state: infer State) => unknown): unknown } ? State
  : Machine;

/**
 * Is `never` once `T` is inferred. Until then, it keeps the compiler from widening
 * the literals that a `next` without parameters returns.
 *
 * @internal
 */
export type KeepLiterals<T> = unknown extends T ? Literals : never;

/** @internal */
export type Literals = "" | 0 | { readonly [key: string]: Literals };

/** @internal */
export type PartsOf<Machine> = Machine extends
  ExtendedMachine<infer C, infer R, infer Q, infer A, unknown> ? [C, R, Q, A]
  : never;

/** Why a run failed. */
export interface SimFailure {
  /** Whether a safety check, a liveness check or the program itself failed. */
  readonly kind: FailureKind;
  /** The violated property; `null` if the program crashed. */
  readonly check: CheckName | null;
  /** Describes the failure. */
  readonly message: string;
  /** Virtual time of the failure in milliseconds. */
  readonly atMs: number;
  /** Number of events before the failure. */
  readonly step: number;
  /** The thrown value. */
  readonly cause: unknown;
}

/** The result of a run. */
export interface SimResult {
  /** The seed of the run. */
  readonly seed: number;
  /** The randomly chosen options with the overrides applied. */
  readonly options: SimOptions;
  /** `undefined` if all checks passed. */
  readonly failure: SimFailure | undefined;
  /** Digest of the run. Equal runs have equal digests on every runtime. */
  readonly hash: string;
  /** Number of events. */
  readonly steps: number;
  /** Virtual duration in milliseconds. */
  readonly elapsedMs: number;
  /** Number of committed entries, added up over all groups. */
  readonly committedCount: number;
  /** Number of successful operations. */
  readonly okCount: number;
  /** Number of operations with an unknown outcome. */
  readonly unknownCount: number;
  /** The coverage marks that the run reached. */
  readonly marks: MarkCounts;
  /**
   * The distinct warnings of a defined machine, whose `onWarning` is not called.
   * A bug in a handler or a migration is a failure instead.
   */
  readonly warnings: readonly MachineWarning[];
}

const LIVENESS_CHECKS: ReadonlySet<CheckName> = new Set<CheckName>([
  "convergence",
  "progress",
]);

type AnyOptions = SimulateOptions<
  unknown,
  unknown,
  unknown,
  unknown,
  unknown,
  AnyMachine
>;

const OPTIONS = z.strictObject(
  {
    seed: wholeNumber(0),
    // `overridden` checks them against the options of the seed.
    overrides: z.optional(z.custom<SimOverrides>()),
    machine: z.optional(plainFunction<AnyOptions["machine"]>(
      "a function that returns a new state machine",
    )),
    upgrade: z.optional(plainFunction<AnyOptions["upgrade"]>(
      "a function that returns a new state machine",
    )),
    invariant: z.optional(plainFunction<AnyOptions["invariant"]>()),
    next: z.optional(plainFunction<AnyOptions["next"]>()),
    checkHistory: z.optional(plainFunction<AnyOptions["checkHistory"]>()),
    hooks: z.optional(z.custom<SimHooks>()),
    parts: z.optional(z.custom<SimParts>()),
    onEvent: z.optional(plainFunction<AnyOptions["onEvent"]>()),
  } satisfies OptionShape<AnyOptions>,
);

/**
 * Runs a simulation with one seed. Production hosts run on virtual time, first
 * with faults, and then without faults until the cluster has recovered. If the
 * run fails, the promise still resolves, and the result contains the failure.
 *
 * @throws {RangeError} If an option does not allow the value.
 * @throws {TypeError} If an option does not exist or has the wrong type, if the
 * machine lacks a method, or if only one of `machine` and `next` is given.
 *
 * @example A machine with an invariant
 * ```ts
 * import { defineMachine } from "@balsa/raft";
 * import { simulate } from "@balsa/raft/simulator";
 * import { assertEquals } from "@std/assert";
 *
 * const newDice = defineMachine({
 *   state: { last: 1 },
 *   commands: { roll: { run: (state) => state.last = Math.random() * 7 | 0 } },
 * });
 * const { failure } = await simulate({
 *   seed: 1,
 *   machine: newDice,
 *   next: () => ({ type: "command", command: { name: "roll" } }),
 *   invariant: ({ last }) => last >= 1 && last <= 6,
 * });
 * assertEquals(failure?.check, "invariant");
 * ```
 *
 * @example The same seed gives the same run
 * ```ts
 * import { simulate } from "@balsa/raft/simulator";
 * import { assertEquals } from "@std/assert";
 *
 * const first = await simulate({ seed: 7, overrides: { ticks: 200 } });
 * const again = await simulate({ seed: 7, overrides: { ticks: 200 } });
 * assertEquals(first.failure, undefined);
 * assertEquals(again.hash, first.hash);
 * ```
 */
export async function simulate<
  Command,
  Result,
  Query,
  Answer,
  Machine = unknown,
  Upgrade = never,
>(
  given: SimulateOptions<Command, Result, Query, Answer, Machine, Upgrade>,
): Promise<SimResult> {
  const options = parseSimulateOptions(given);
  const { seed } = options;
  const drawn = optionsOf(options);
  for (const flags of [{}, ...drawn.flags.flat()]) {
    resolveConfig({ ...drawn.core, ...flags });
  }
  const workload = workloadOf(options, drawn);
  const simulation = new Simulation(drawn, workload, options);
  let failure: SimFailure | undefined;
  try {
    await simulation.runFaults();
    await runLiveness(simulation, simulation.random.fork("liveness"));
    for (const { executions } of simulation.groups) executions.assertAccepted();
    for (const clients of simulation.clients) {
      await workload.checkHistory?.(clients.history());
    }
  } catch (error) {
    failure = failureOf(error, simulation);
  }
  const { clients, groups } = simulation;
  return {
    seed,
    options: drawn,
    failure,
    hash: simulation.hash,
    steps: simulation.time.steps,
    elapsedMs: simulation.time.now,
    committedCount: sum(groups, ({ oracle }) => oracle.committed.lastIndex),
    okCount: sum(clients, (some) => some.count("ok")),
    unknownCount: sum(clients, (some) => some.count("unknown")),
    marks: simulation.marks.counts(),
    warnings: [...simulation.warnings.values()],
  };
}

/** Returns the options of a run: the randomly chosen ones and the overrides. */
export function optionsOf(
  { machine, overrides = {}, parts, seed }:
    & Pick<AnyOptions, "overrides" | "parts" | "seed">
    & { readonly machine?: unknown },
): SimOptions {
  const drawn = drawOptions(seed);
  const { core, faults, host, limits } = drawn;
  const isBank = overrides?.host?.definedMachine ?? host.definedMachine;
  const maxEntryBytes = Math.max(core.maxEntryBytes ?? 0, BANK_ENTRY_BYTES);
  return overridden({
    ...drawn,
    core: isBank ? { ...core, maxEntryBytes } : core,
    host: { ...host, realParts: host.realParts && parts !== undefined },
    // The commands of the caller's machine may be larger than the smallest
    // limits.
    ...(machine === undefined ? {} : {
      core: { ...core, maxEntryBytes: 8 << 20 },
      limits: { ...limits, maxPendingBytes: 32 << 20 },
      // Injected differences would hide those that the machine itself causes.
      faults: {
        ...faults,
        kinds: faults.kinds.filter((kind) =>
          !STATE_KINDS.some((one) => one === kind)
        ),
      },
    }),
  }, overrides);
}

function sum<T>(items: readonly T[], count: (item: T) => number): number {
  return items.reduce((total, item) => total + count(item), 0);
}

/** Checks all options except the content of `overrides`. */
function parseSimulateOptions(given: object): z.output<typeof OPTIONS> {
  const options = parseOptions("Cannot simulate", OPTIONS, given);
  const { invariant, machine, next, upgrade } = options;
  if ((machine === undefined) !== (next === undefined)) {
    throw new TypeError(
      `Cannot simulate: ${
        machine === undefined ? "machine" : "next"
      } is missing, expected both machine and next`,
    );
  }
  if (machine === undefined && (invariant ?? upgrade) !== undefined) {
    throw new TypeError(
      "Cannot simulate: machine is missing, expected it with invariant or upgrade",
    );
  }
  for (const create of [machine, upgrade]) {
    if (create) checkMachine("Cannot start a simulation", create(new Map()));
  }
  return options;
}

/** A function, and not the class or the instance that is easily passed for it. */
function plainFunction<T>(message = "a function"): z.ZodMiniType<T, T> {
  return z.custom<T>().check(({ value, issues }) => {
    if (typeof value === "function" && !isClass(value)) return;
    const params = { isTypeError: true, found: `is ${describeKind(value)}` };
    issues.push({ code: "custom", input: value, message, params });
  });
}

function isClass(value: unknown): value is { readonly name: string } {
  return typeof value === "function" &&
    /^class\b/.test(Function.prototype.toString.call(value));
}

function describeKind(value: unknown): string {
  if (isClass(value)) return `the class ${value.name}`;
  if (typeof value !== "object" || value === null) return describeFound(value);
  const { name = "Object" } = value.constructor ?? {};
  return name === "Object" ? "an object" : `an instance of ${name}`;
}

function workloadOf(
  options: z.output<typeof OPTIONS>,
  { host, seed }: SimOptions,
): AnyWorkload {
  const { checkHistory, invariant, machine, next, upgrade } = options;
  if (machine !== undefined && next !== undefined) {
    return {
      // A machine without an owner parses the commands of both releases.
      machine: (disk, owner) =>
        (owner?.release === 1 ? machine : upgrade ?? machine)(disk, owner),
      releaseCount: upgrade === undefined ? 1 : 2,
      next,
      invariant,
      ...checkHistory && { checkHistory },
    };
  }
  const { releaseCount } = host;
  if (host.definedMachine) return bankWorkload(releaseCount);
  const random = new SimRandom(seed).fork("workload");
  const shares = drawRegisterShares(random, host.durableMachine);
  const workload = registerWorkload(shares);
  return (host.forkingMachine
    ? { ...workload, ...forkingRegisters(shares, releaseCount), releaseCount }
    : workload) as AnyWorkload;
}

/** Describes the error that has ended a run. */
export function failureOf(
  error: unknown,
  simulation: Pick<Simulation, "time">,
): SimFailure {
  const at = {
    message: messageOf(error),
    atMs: simulation.time.now,
    step: simulation.time.steps,
    cause: error,
  };
  if (error instanceof Violation) {
    const { check } = error;
    const kind = LIVENESS_CHECKS.has(check) ? "liveness" : "safety";
    return { ...at, kind, check };
  }
  if (isInvariantError(error)) {
    return { ...at, kind: "safety", check: "coreInvariant" };
  }
  return { ...at, kind: "crash", check: null };
}

/** Returns true if the core threw the error. Hosts wrap such errors. */
function isInvariantError(error: unknown): boolean {
  if (error instanceof InvariantError) return true;
  return error instanceof Error && isInvariantError(error.cause);
}
