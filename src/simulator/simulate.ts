/**
 * The entry point of the simulator: runs a seed.
 *
 * @module
 */
import * as z from "zod/mini";
import { describeFound } from "../util/describe_value.ts";
import { isInstance } from "../util/realm.ts";
import { messageOf } from "../contracts/errors.ts";
import type { ExtendedMachine } from "../contracts/state_machine.ts";
import { resolveConfig } from "../core/config.ts";
import { InvariantError } from "../core/invariant.ts";
import { checkMachine } from "../host/settings.ts";
import {
  type OptionShape,
  parseOptions,
  wholeNumber,
} from "../codec/options.ts";
import type { SimRandom } from "./base/prng.ts";
import { type CheckName, Violation } from "./base/violation.ts";
import type {
  AnyMachine,
  AnyWorkload,
  MachineDisk,
  MachineOwner,
  Operation,
  Workload,
} from "./base/workload.ts";
import { runLiveness } from "./liveness/run_liveness.ts";
import { drawOptions } from "./options/draw_options.ts";
import type {
  InternalSimOptions,
  SimOptions,
  SimOverrides,
} from "./options/options.ts";
import { applyOverrides } from "./options/overrides.ts";
import { Simulation, type SimulationExtras } from "./simulation.ts";
import type { TraceLine } from "./world/world.ts";
import type { Problem } from "../contracts/problems.ts";

/**
 * Options of {@linkcode simulate}. `machine` is the state machine under test,
 * and `next` draws the operations of its clients.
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
   * Creates the state machine: the result of `defineMachine`, or a function
   * such as `() => new MyMachine()`. It is called whenever a member starts, and
   * a few times without `owner` to inspect the machine.
   *
   * `disk` is a `Map` that survives simulated crashes. A class that persists its
   * own state should use it in place of files.
   */
  readonly machine: (
    disk: MachineDisk,
    owner?: MachineOwner,
  ) => ExtendedMachine<Command, Result, Query, Answer, unknown> & Machine;
  /** Draws the next operation of a client, see {@linkcode Workload}. */
  readonly next: (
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
   * Creates the next release of `machine`. During the fault phase, members
   * restart with either release. Then all of them upgrade or, sometimes, roll
   * back if the version has not been raised yet.
   *
   * With machine classes, the run fails if a member receives a command that its
   * schema rejects. Test new commands in a separate run, with the new release as
   * `machine`.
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
   * A non-negative integer that determines the run, including all options that
   * are not overridden. Another release of Balsa may produce a different run.
   */
  readonly seed: number;
  /**
   * Fixed values for some options. The seed determines the others. The options
   * may change in any release.
   */
  readonly overrides?: SimOverrides | undefined;
  /**
   * Called after each event. If it throws, the run fails with this error. The
   * content of `line` is for diagnosis, and may change in any release.
   */
  readonly onEvent?: ((line: TraceLine) => void) | undefined;
}

/**
 * The argument of `invariant`.
 *
 * @internal
 */
export type StateOf<Machine> = Machine extends
  { inspect(read: (state: infer State) => unknown): unknown } ? State
  : Machine;

/**
 * Keeps the compiler from widening the literals that a parameterless `next`
 * returns. Resolves to `never` once `T` is inferred.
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
  readonly kind: "safety" | "liveness" | "crash";
  /**
   * The violated property; `null` if the program crashed. Your machine's bugs
   * usually fail `invariant` or `handlerBug`.
   *
   * @experimental Any release may add or rename the other checks.
   */
  readonly check: CheckName | null;
  /** What went wrong, for a human reader. */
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
  /** Reproduces the run, together with the same overrides. */
  readonly seed: number;
  /**
   * The randomly chosen options with the overrides applied.
   *
   * @experimental The options may change in any release.
   */
  readonly options: SimOptions;
  /** `undefined` if all checks passed. */
  readonly failure: SimFailure | undefined;
  /** Digest of the run. Equal runs have equal digests on every runtime. */
  readonly hash: string;
  /** Number of events. */
  readonly steps: number;
  /** Virtual duration in milliseconds. */
  readonly elapsedMs: number;
  /** Number of committed entries, summed over all groups. */
  readonly committedCount: number;
  /** Number of successful operations. */
  readonly okCount: number;
  /** Number of operations with an unknown outcome. */
  readonly unknownCount: number;
  /**
   * How often the run reached each coverage mark, a rare event such as a split
   * vote. The names are for diagnosis, and may change in any release.
   */
  readonly marks: Readonly<Record<string, number>>;
  /**
   * The distinct problems of a defined machine. Runtime errors in handlers,
   * and failed migrations, fail the run instead.
   */
  readonly problems: readonly Problem[];
}

const LIVENESS_CHECKS: ReadonlySet<CheckName> = new Set<CheckName>([
  "convergence",
  "progress",
]);

type AnySimulateOptions = SimulateOptions<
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
    // Validated later by `applyOverrides`, against the seed's options.
    overrides: z.optional(z.custom<SimOverrides>()),
    machine: plainFunction<AnySimulateOptions["machine"]>(
      "a function that returns a new state machine",
    ),
    upgrade: z.optional(plainFunction<AnySimulateOptions["upgrade"]>(
      "a function that returns a new state machine",
    )),
    invariant: z.optional(plainFunction<AnySimulateOptions["invariant"]>()),
    next: plainFunction<AnySimulateOptions["next"]>(),
    checkHistory: z.optional(
      plainFunction<AnySimulateOptions["checkHistory"]>(),
    ),
    onEvent: z.optional(plainFunction<AnySimulateOptions["onEvent"]>()),
  } satisfies OptionShape<AnySimulateOptions>,
);

/**
 * Tests your state machine in a simulated cluster, under crashes, partitions
 * and disk faults.
 *
 * The production code runs in virtual time, first with faults and then without,
 * until the cluster has recovered. The seed determines the whole run, so it
 * reproduces a failure on any runtime.
 *
 * **A failed run does not reject**, so check the result's `failure`. See
 * `docs/guides/testing.md`.
 *
 * @typeParam Command The machine's commands. All type parameters are inferred
 * from `options`.
 * @typeParam Result The results of its commands.
 * @typeParam Query Its queries.
 * @typeParam Answer The answers to its queries.
 * @typeParam Machine The machine under test.
 * @typeParam Upgrade Its next release, if you set `upgrade`.
 * @param options `seed` is a non-negative integer, `machine` creates your
 * machine, and `next` returns a client's next command or query.
 * @returns The run's statistics and its `failure`, which is `undefined` if all
 * checks passed.
 * @throws {TypeError | RangeError} If an option is missing or invalid, or if
 * the machine is missing a method.
 *
 * @example Catch a shop that oversells
 * ```ts
 * import { defineMachine } from "@balsa/raft";
 * import { simulate } from "@balsa/raft/simulator";
 *
 * const newShop = defineMachine({
 *   state: { stock: 1 },
 *   commands: { buy: { run: (state) => --state.stock } },
 * });
 * const { failure } = await simulate({
 *   seed: 1,
 *   machine: newShop,
 *   next: () => ({ type: "command", command: { name: "buy" } }),
 *   invariant: ({ stock }) => stock >= 0,
 * });
 * console.log(failure?.check); // invariant
 * ```
 */
export function simulate<
  Command,
  Result,
  Query,
  Answer,
  Machine = unknown,
  Upgrade = never,
>(
  options: SimulateOptions<Command, Result, Query, Answer, Machine, Upgrade>,
): Promise<SimResult> {
  return simulateWith({}, options, drawPublicOptions);
}

interface RunExtras extends SimulationExtras {
  /** Called before the run starts. */
  readonly addActors?: (simulation: Simulation) => void;
}

/** Like {@linkcode simulate}, with the extras that only our own tests use. */
export async function simulateWith<
  Command,
  Result,
  Query,
  Answer,
  Machine = unknown,
  Upgrade = never,
>(
  extras: Omit<RunExtras, "onEvent">,
  given: SimulateOptions<Command, Result, Query, Answer, Machine, Upgrade>,
  draw: (seed: number) => InternalSimOptions = drawOptions,
): Promise<SimResult> {
  const {
    checkHistory,
    invariant,
    machine,
    next,
    onEvent,
    overrides = {},
    seed,
    upgrade,
  } = parseOptions("Cannot simulate", OPTIONS, given);
  for (const create of [machine, upgrade]) {
    if (create) checkMachine("Cannot start a simulation", create(new Map()));
  }
  const options = applyOverrides(fitAnyMachine(draw(seed)), overrides);
  const workload: AnyWorkload = {
    // A machine without an owner parses the commands of both releases.
    machine: (disk, owner) =>
      (owner?.release === 1 ? machine : upgrade ?? machine)(disk, owner),
    releaseCount: upgrade === undefined ? 1 : 2,
    next,
    invariant,
    ...checkHistory && { checkHistory },
  };
  return await runWorkload(options, workload, { ...extras, onEvent });
}

/** Runs the fault phase and the recovery phase, then checks the histories. */
export async function runWorkload(
  options: InternalSimOptions,
  workload: AnyWorkload,
  { addActors, ...extras }: RunExtras,
): Promise<SimResult> {
  for (const flags of [{}, ...options.flags.flat()]) {
    resolveConfig({ ...options.core, ...flags });
  }
  const simulation = new Simulation(options, workload, extras);
  let failure: SimFailure | undefined;
  try {
    addActors?.(simulation);
    await simulation.runFaults();
    await runLiveness(simulation, simulation.random.fork("liveness"));
    for (const { executions } of simulation.groups) executions.assertAccepted();
    for (const clients of simulation.clients) {
      await workload.checkHistory?.(clients.history());
    }
  } catch (error) {
    failure = toFailure(error, simulation);
  }
  const { clients, groups } = simulation;
  return {
    seed: options.seed,
    options,
    failure,
    hash: simulation.hash,
    steps: simulation.time.steps,
    elapsedMs: simulation.time.now,
    committedCount: sum(groups, ({ oracle }) => oracle.committed.lastIndex),
    okCount: sum(clients, (some) => some.count("ok")),
    unknownCount: sum(clients, (some) => some.count("unknown")),
    marks: simulation.marks.counts(),
    problems: [...simulation.problems.values()],
  };
}

/** Only drawn options can be overridden, so this also refuses the internal ones. */
export function drawPublicOptions(seed: number): SimOptions {
  const options = drawOptions(seed);
  const { durableMachine: _durable, realParts: _real, ...host } = options.host;
  const { byApi: _byApi, ...protocol } = options.protocol;
  return { ...options, host, protocol };
}

function fitAnyMachine(options: SimOptions): SimOptions {
  const { core, limits } = options;
  return {
    ...options,
    // A user's commands may exceed the smallest size limits that a seed draws.
    core: { ...core, maxEntryBytes: 8 << 20 },
    limits: { ...limits, maxPendingBytes: 32 << 20 },
  };
}

function sum<T>(items: readonly T[], count: (item: T) => number): number {
  return items.reduce((total, item) => total + count(item), 0);
}

/** Rejects a class or an instance, which are easy to pass by mistake. */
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

export function toFailure(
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
  return isInstance(error, Error) && isInvariantError(error.cause);
}
