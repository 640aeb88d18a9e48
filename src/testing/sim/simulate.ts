/**
 * The entry point of the simulator: runs a seed.
 *
 * @module
 */
import * as z from "zod";
import { describeFound } from "../../util/option_checks.ts";
import { messageOf } from "../../contracts/errors.ts";
import { resolveConfig } from "../../core/config.ts";
import { InvariantError } from "../../core/invariant.ts";
import { checkMachine } from "../../host/settings.ts";
import {
  type OptionShape,
  parseOptions,
  wholeNumber,
} from "../../codec/options.ts";
import type { MarkCounts } from "./base/marks.ts";
import { SimRandom } from "./base/prng.ts";
import {
  type CheckName,
  type FailureKind,
  Violation,
} from "./base/violation.ts";
import type { AnyWorkload, Workload } from "./base/workload.ts";
import { runLiveness } from "./liveness.ts";
import { drawOptions } from "./options/draw_options.ts";
import {
  type SimOptions,
  type SimOverrides,
  STATE_KINDS,
} from "./options/options.ts";
import { overridden } from "./options/overrides.ts";
import { Simulation } from "./simulation.ts";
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
 * the clients read and write lists in a built-in state machine.
 */
export interface SimulateOptions<Command, Result, Query, Answer>
  extends Partial<Workload<Command, Result, Query, Answer>> {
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
}

const LIVENESS_CHECKS: ReadonlySet<CheckName> = new Set<CheckName>([
  "convergence",
  "progress",
  "preference",
]);

type AnyOptions = SimulateOptions<unknown, unknown, unknown, unknown>;

const OPTIONS = z.strictObject(
  {
    seed: wholeNumber(0),
    // `overridden` checks them against the options of the seed.
    overrides: z.custom<SimOverrides>().optional(),
    machine: plainFunction<AnyOptions["machine"]>(
      "a function that returns a new state machine",
    ).optional(),
    next: plainFunction<AnyOptions["next"]>().optional(),
    checkHistory: plainFunction<AnyOptions["checkHistory"]>().optional(),
    hooks: z.custom<SimHooks>().optional(),
    parts: z.custom<SimParts>().optional(),
    onEvent: plainFunction<AnyOptions["onEvent"]>().optional(),
    releaseCount: wholeNumber().optional(),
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
 * @example The same seed gives the same run
 * ```ts
 * import { simulate } from "@balsa/raft/testing";
 * import { assertEquals } from "@std/assert";
 *
 * const first = await simulate({ seed: 7, overrides: { ticks: 200 } });
 * const again = await simulate({ seed: 7, overrides: { ticks: 200 } });
 * assertEquals(first.failure, undefined);
 * assertEquals(again.hash, first.hash);
 * ```
 */
export async function simulate<Command, Result, Query, Answer>(
  options: SimulateOptions<Command, Result, Query, Answer>,
): Promise<SimResult> {
  checkSimulateOptions(options);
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
  };
}

/** Returns the options of a run: the randomly chosen ones and the overrides. */
export function optionsOf<Command, Result, Query, Answer>(
  { machine, overrides = {}, parts, seed }: Pick<
    SimulateOptions<Command, Result, Query, Answer>,
    "machine" | "overrides" | "parts" | "seed"
  >,
): SimOptions {
  const drawn = drawOptions(seed);
  const { core, faults, host, limits } = drawn;
  return overridden({
    ...drawn,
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
function checkSimulateOptions(options: object): void {
  const { machine, next } = parseOptions("Cannot simulate", OPTIONS, options);
  if ((machine === undefined) !== (next === undefined)) {
    throw new TypeError(
      `Cannot simulate: ${
        machine === undefined ? "machine" : "next"
      } is missing, expected both machine and next`,
    );
  }
  if (machine !== undefined) {
    checkMachine("Cannot start a simulation", machine(new Map()));
  }
}

/** A function, and not the class or the instance that is easily passed for it. */
function plainFunction<T>(message = "a function"): z.ZodType<T, T> {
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

function workloadOf<Command, Result, Query, Answer>(
  { checkHistory, machine, next, releaseCount }: SimulateOptions<
    Command,
    Result,
    Query,
    Answer
  >,
  { host, seed }: SimOptions,
): AnyWorkload {
  if (machine !== undefined && next !== undefined) {
    const workload = { machine, next, checkHistory, releaseCount };
    // The cast is safe, because the simulation passes commands and queries only
    // to the workload that created them.
    return workload as AnyWorkload;
  }
  const random = new SimRandom(seed).fork("workload");
  const shares = drawRegisterShares(random, host.durableMachine);
  const workload = registerWorkload(shares);
  return (host.forkingMachine
    ? { ...workload, ...forkingRegisters(shares, host.releaseCount) }
    : workload) as AnyWorkload;
}

function failureOf(error: unknown, simulation: Simulation): SimFailure {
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
