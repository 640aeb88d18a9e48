/**
 * Replaces the watchdog of a defined machine, whose timeout is not deterministic,
 * with one that interrupts at a drawn access to a store. The guard itself is real.
 *
 * @module
 */
import type { Guard } from "../../../../src/machines/define/guard/guard.ts";
import { MIGRATION } from "../../../../src/machines/define/releases/migrations.ts";
import { StagedStore } from "../../../../src/machines/define/store/staged_store.ts";
import { Store } from "../../../../src/machines/define/store/store.ts";
import type { SimRandom } from "../../../../src/simulator/base/prng.ts";
import type { RunContext } from "../../../../src/simulator/world/context.ts";

/** Fraction of requests that are interrupted, if they last long enough. */
const REQUEST_RATE = 0.1;
/** The same for other work. It is higher, because queries are few and short. */
const OTHER_RATE = 0.5;
/** Fraction of interrupted calls that loop. The others were only starved. */
const LOOP_RATE = 0.5;
/** Some work is a small query, and some a whole batch. */
const MAX_ACCESSES = [3, 10, 40];

const ACCESSES = [
  [Store.prototype, "tree"],
  [Store.prototype, "write"],
  [StagedStore.prototype, "write"],
] as const;

/** Passes through every `catch` block that looks at it, as a real stop does. */
const INTERRUPTION: object = new Proxy({}, {
  get: interrupt,
  getPrototypeOf: interrupt,
  has: interrupt,
});

function interrupt(): never {
  throw INTERRUPTION;
}

/** Random numbers whose latest draws can be taken back. */
export class RewindableRandom {
  readonly #source: () => number;
  readonly #drawn: number[] = [];
  position = 0;

  constructor(source: () => number) {
    this.#source = source;
  }

  readonly next = (): number => this.#drawn[this.position++] ??= this.#source();
}

export class HandlerStops {
  /** Set while an effect is verified, which must run undisturbed. */
  isSuspended = false;
  /** Set while a request is executed. An interrupted call uses up no numbers. */
  numbers: RewindableRandom | undefined;
  /** Number of calls that were found to loop. */
  count = 0;
  readonly #guard: Guard;
  readonly #world: RunContext;
  readonly #random: SimRandom;
  readonly #handlerNames: readonly string[];
  /** The call that was running when the current work was interrupted. */
  #interrupted: { readonly name: string | undefined } | undefined;
  #callStart = 0;
  /** Repeated interruptions would fail a call that was only starved. */
  #starved: unknown;
  /** Handlers see another one. */
  readonly #realDate = Date;

  constructor(
    guard: Guard,
    handlerNames: readonly string[],
    world: RunContext,
    random: SimRandom,
  ) {
    this.#guard = guard;
    this.#handlerNames = handlerNames;
    this.#world = world;
    this.#random = random;
    guard.limits = {
      // Handlers are made slow on purpose, which must not fail their calls.
      electionMs: Infinity,
      alwaysGuard: true,
      lacksVoter: () => false,
      logInspector() {},
    };
    guard.watchdog = (work, limitMs) => this.#watch(work, limitMs);
    const run = guard.run.bind(guard);
    guard.run = (name, work, options) =>
      run(name, () => {
        // An index converts old rows in the middle of other calls.
        if (name !== MIGRATION) this.#callStart = this.numbers?.position ?? 0;
        const result = work();
        // The handler may have swallowed the interruption.
        return this.#interrupted === undefined ? result : interrupt();
      }, options);
  }

  #watch(work: () => void, limitMs: number): number | void {
    const { isCalm, marks } = this.#world;
    // `apply` and `restore` measure their slices on the real clock, so drawing a
    // number for each one would make the run irreproducible.
    const isSpared = this.isSuspended || work === this.#starved || isCalm ||
      Date === this.#realDate;
    const rate = this.numbers ? REQUEST_RATE : OTHER_RATE;
    if (isSpared || !this.#random.chance(rate)) return work();
    const count = this.#random.below(this.#random.pick(MAX_ACCESSES));
    const interrupted = this.#runUntil(count, work);
    if (interrupted === undefined) return;
    // A real stop skips the `finally` block that has cleared the name.
    const name = this.#guard.running = interrupted.name;
    if (name === undefined) marks.hit("interruptedBetweenCalls");
    else if (this.numbers && name !== MIGRATION) {
      this.numbers.position = this.#callStart;
    }
    // A migration or a release check that loops would refuse a sound release.
    const isHandler = name !== undefined && this.#handlerNames.includes(name);
    if (isHandler && this.#random.chance(LOOP_RATE)) {
      marks.hit(this.numbers ? "commandStopped" : "queryStopped");
      this.count++;
      return limitMs;
    }
    marks.hit("starvedCallRepeated");
    this.#starved = work;
    return 0;
  }

  /** Lets `count` accesses pass. Returns nothing if the work has ended by then. */
  #runUntil(
    count: number,
    work: () => void,
  ): { readonly name: string | undefined } | undefined {
    const onAccess = () => {
      if (count-- > 0) return;
      this.#interrupted ??= { name: this.#guard.running };
      interrupt();
    };
    const restorers = ACCESSES.map(([owner, name]) => {
      const original = Reflect.get(owner, name);
      Reflect.set(owner, name, function (this: unknown, ...args: unknown[]) {
        onAccess();
        return Reflect.apply(original, this, args);
      });
      return () => Reflect.set(owner, name, original);
    });
    try {
      work();
    } catch (error) {
      if (this.#interrupted === undefined) throw error;
    } finally {
      for (const restore of restorers) restore();
    }
    const interrupted = this.#interrupted;
    this.#interrupted = undefined;
    return interrupted;
  }
}
