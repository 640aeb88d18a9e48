/**
 * Reduces a failing run to a smaller one that fails in the same way.
 *
 * @module
 */
import * as z from "zod/mini";
import { DEFAULT_CONFIG } from "../core/config.ts";
import {
  callback,
  type OptionShape,
  parseOptions,
  wholeNumber,
} from "../codec/options.ts";
import type { SimOptions, SimOverrides } from "./options/options.ts";
import { deepMerge } from "./options/overrides.ts";
import type { SimFailure, SimResult } from "./simulate.ts";
import { isRecord } from "../util/is_object.ts";
import { isInstance } from "../util/realm.ts";

/** Options of {@linkcode shrink}. */
export interface ShrinkOptions {
  /** Runs the seed with the given overrides. */
  readonly run: (overrides: SimOverrides) => Promise<SimResult>;
  /** Overrides of the failing run. Default: none. */
  readonly overrides?: SimOverrides | undefined;
  /**
   * Maximum number of runs.
   *
   * @default {400}
   */
  readonly maxRuns?: number | undefined;
  /** Called for each smaller failing run. */
  readonly onProgress?: ((result: SimResult, runs: number) => void) | undefined;
}

const OPTIONS = z.strictObject(
  {
    run: callback<ShrinkOptions["run"]>(),
    overrides: z.optional(z.custom<SimOverrides>()),
    maxRuns: z.optional(wholeNumber(0)),
    onProgress: z.optional(callback<ShrinkOptions["onProgress"]>()),
  } satisfies OptionShape<ShrinkOptions>,
);

/** A smaller failing run. */
export interface ShrinkResult {
  /**
   * The overrides that reproduce the run.
   *
   * @experimental The options may change in any release.
   */
  readonly overrides: SimOverrides;
  /** The result of the run. */
  readonly result: SimResult;
  /** Number of runs that the search needed. */
  readonly runs: number;
}

/**
 * Option groups in which durations also shrink to 0 and booleans to `false`.
 */
const FAULT_GROUPS: readonly string[] = ["network", "disk", "host"];

const DEFAULT_MAX_RUNS = 400;

/**
 * Reduces faults, options, members, groups and ticks one by one, as long as the
 * run fails with the same check. Deterministic.
 *
 * @returns `undefined` if the run does not fail.
 * @throws {TypeError} If an option does not exist.
 *
 * @example Shrink a failing seed
 * ```ts
 * import assert from "node:assert/strict";
 * import { defineMachine } from "@balsa/raft";
 * import { shrink, simulate } from "@balsa/raft/simulator";
 *
 * const newLottery = defineMachine({
 *   state: { winner: 1 },
 *   // A bug: the tickets are numbered from 1.
 *   commands: { draw: { run: (state) => state.winner = Math.random() * 5 | 0 } },
 * });
 *
 * const smallest = await shrink({
 *   run: (overrides) =>
 *     simulate({
 *       seed: 3,
 *       machine: newLottery,
 *       next: () => ({ type: "command", command: { name: "draw" } }),
 *       invariant: ({ winner }) => winner >= 1,
 *       overrides,
 *     }),
 *   maxRuns: 50,
 * });
 * // `smallest.overrides` reproduces the run.
 * assert.match(smallest?.result.failure?.message ?? "", /invariant/);
 * ```
 */
export async function shrink(
  options: ShrinkOptions,
): Promise<ShrinkResult | undefined> {
  options = parseOptions("Cannot shrink", OPTIONS, options);
  const first = await options.run(options.overrides ?? {});
  return first.failure === undefined
    ? undefined
    : await new ShrinkSearch(options, first).run();
}

class ShrinkSearch {
  readonly #options: ShrinkOptions;
  readonly #maxRuns: number;
  #overrides: SimOverrides;
  #best: SimResult;
  #runs = 1;
  /** Number of reductions that were kept. */
  #reductionCount = 0;

  constructor(options: ShrinkOptions, first: SimResult) {
    this.#options = options;
    this.#maxRuns = options.maxRuns ?? DEFAULT_MAX_RUNS;
    this.#overrides = options.overrides ?? {};
    this.#best = first;
  }

  async run(): Promise<ShrinkResult> {
    let before = -1;
    while (before !== this.#reductionCount) {
      before = this.#reductionCount;
      for (const changes of DIMENSIONS) await this.#reduce(changes);
      // Shorten the run last: the other reductions can change the time of the
      // failure.
      await this.#cutTime();
    }
    return {
      overrides: this.#overrides,
      result: this.#best,
      runs: this.#runs,
    };
  }

  /**
   * Applies reductions of one kind as long as the run still fails in the same
   * way.
   */
  async #reduce(changes: Dimension): Promise<void> {
    const tried = new Set<string>();
    const takesOne = async () => {
      for (const change of changes(this.#best.options)) {
        const name = JSON.stringify(change);
        if (tried.has(name) || !isNew(change, this.#best.options)) continue;
        tried.add(name);
        if (await this.#try(change)) return true;
      }
      return false;
    };
    while (await takesOne());
  }

  /** Shortens the fault phase, so that it ends when the failure occurs. */
  async #cutTime(): Promise<void> {
    const { failure, options } = this.#best;
    const { ticks, clock } = options;
    const failedAt = Math.ceil((failure?.atMs ?? Infinity) / clock.tickMs);
    if (failedAt < ticks) await this.#try({ ticks: failedAt });
  }

  /**
   * Runs the simulator. Returns `undefined` if the options contradict each
   * other.
   */
  async #run(overrides: SimOverrides): Promise<SimResult | undefined> {
    try {
      return await this.#options.run(overrides);
    } catch (error) {
      if (isInstance(error, RangeError)) return undefined;
      throw error;
    }
  }

  /** Tries a reduction, and keeps it if the run still fails in the same way. */
  async #try(change: SimOverrides): Promise<boolean> {
    if (this.#runs >= this.#maxRuns) return false;
    this.#runs++;
    const overrides = deepMerge(this.#overrides, change);
    const result = await this.#run(overrides);
    if (result === undefined) return false;
    if (!isSame(result.failure, this.#best.failure)) return false;
    this.#overrides = overrides;
    this.#best = result;
    this.#reductionCount++;
    this.#options.onProgress?.(result, this.#runs);
    return true;
  }
}

/** Returns possible reductions of one kind, the largest first. */
type Dimension = (options: SimOptions) => SimOverrides[];

/** Reductions that save the most time come first. */
const DIMENSIONS: readonly Dimension[] = [
  ({ groups }) => smaller(groups).map((less) => ({ groups: less })),
  ({ members }) => smaller(members).map((less) => ({ members: less })),
  ({ ticks }) =>
    [0.25, 0.5, 0.75].map((part) => ({
      ticks: Math.max(1, Math.floor(ticks * part)),
    })),
  ({ faults }) => shorter(faults.kinds).map((kinds) => ({ faults: { kinds } })),
  ({ faults }) =>
    shorter(faults.shapes).map((shapes) => ({ faults: { shapes } })),
  () => [{ protocol: { kinds: [] } }],
  () => [{ host: { hibernateMs: 0 } }, { host: { idleMs: 0 } }],
  () => [{ host: { isCrowded: false } }],
  () => [{ host: { witnessCount: 0 } }],
  () => [{ host: { hasSmallQuotas: false } }],
  () => [{ host: { sharedBytes: 0 } }],
  () => [{ tail: "all" }],
  () => [{ flags: [] }],
  ({ clients }) =>
    smaller(clients.count).map((count) => ({ clients: { count } })),
  () => [{ clients: { batchCount: 1 } }],
  () => [{ clock: { jitterMs: 0 } }],
  () => [{ clock: { roundsDown: false } }],
  () => [{ clock: { rates: [] } }],
  ({ core }) =>
    Object.entries(DEFAULT_CONFIG).flatMap(([name, value]) =>
      name in core ? [{ core: { [name]: value } }] : []
    ),
  reduceEachOption,
];

/**
 * Generic reductions by name and type. For example, every `…Rate` becomes 0.
 */
function reduceEachOption(options: SimOptions): SimOverrides[] {
  return Object.entries(options).flatMap(([group, values]) => {
    if (!isRecord(values)) return [];
    const isFaultGroup = FAULT_GROUPS.includes(group);
    return Object.entries(values).flatMap(([name, value]) =>
      reduceValue(value, name, isFaultGroup)
        .map((smaller) => ({ [group]: { [name]: smaller } }))
    );
  });
}

function reduceValue(
  value: unknown,
  name: string,
  isFaultGroup: boolean,
): unknown[] {
  if (Array.isArray(value)) return value.every(isString) ? shorter(value) : [];
  if (value === true) return isFaultGroup ? [false] : [];
  const shrinksToZero = name.endsWith("Rate") ||
    isFaultGroup && name.endsWith("Ms");
  return shrinksToZero ? [0] : [];
}

function isString(value: unknown): boolean {
  return typeof value === "string";
}

/** Smaller counts to try: 1, half of `count`, and `count - 1`. */
function smaller(count: number): number[] {
  return [...new Set([1, count >> 1, count - 1])].filter((less) =>
    less >= 1 && less < count
  );
}

/** Returns both halves of a list, and every copy with one item removed. */
function shorter<T>(items: readonly T[]): T[][] {
  if (items.length < 2) return [];
  const half = items.length >> 1;
  return [
    items.slice(0, half),
    items.slice(half),
    ...items.map((_, i) => items.filter((_, j) => j !== i)),
  ];
}

/** Returns true if a reduction changes the options. */
function isNew(change: SimOverrides, options: SimOptions): boolean {
  return JSON.stringify(deepMerge(options, change)) !==
    JSON.stringify(options);
}

function isSame(
  failure: SimFailure | undefined,
  before: SimFailure | undefined,
): boolean {
  if (failure === undefined || before === undefined) return false;
  return failure.kind === before.kind && failure.check === before.check &&
    (failure.kind !== "crash" ||
      withoutNumbers(failure.message) === withoutNumbers(before.message));
}

/**
 * Numbers are ignored when comparing failures, because a smaller run may fail
 * on a different member or log entry.
 */
function withoutNumbers(message: string): string {
  return message.replace(/\d+/g, "0");
}
