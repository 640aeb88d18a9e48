/**
 * A linearizability checker: the algorithm of Wing and Gong, with Lowe's
 * memoization.
 *
 * @module
 */

/** An operation on one object. */
export interface TimedOperation<Input, Output> {
  /** The argument of the operation. */
  readonly input: Input;
  /**
   * The result, as in `{ value: 5 }`, or `undefined` if it is unknown. An
   * unknown result matches any.
   */
  readonly output: { readonly value: Output } | undefined;
  /** Position of the invocation in the history. */
  readonly invokedAt: number;
  /**
   * Position in the history at which the operation returned. `Infinity` if its
   * outcome is unknown, because it may then take effect at any later time.
   */
  readonly returnedAt: number;
}

/** A sequential model of the object. */
export interface SequentialModel<State, Input, Output> {
  /** The state before the first operation. */
  readonly initial: State;
  /**
   * Returns the state after `input`. Returns `undefined` if `input` cannot have
   * the result `output.value` in `state`. If `output` is `undefined`, every
   * result is possible.
   */
  step(
    state: State,
    input: Input,
    output: { readonly value: Output } | undefined,
  ): State | undefined;
  /**
   * Serializes a state. Two states must have the same key if and only if they
   * are equal.
   */
  key(state: State): string;
}

/**
 * Result of the search. `undecided` means that the search reached its limit.
 *
 * @internal
 */
export type Linearizability = "linearizable" | "violated" | "undecided";

/** Steps after which the search gives up. */
const DEFAULT_STEP_LIMIT = 1_000_000;

/**
 * Total length of the remembered state keys after which the search gives up.
 */
const MEMORY_LIMIT = 50_000_000;

/** Decides whether a history of one object is linearizable. */
export function checkLinearizable<State, Input, Output>(
  operations: readonly TimedOperation<Input, Output>[],
  model: SequentialModel<State, Input, Output>,
  stepLimit: number = DEFAULT_STEP_LIMIT,
): Linearizability {
  return new Search(operations, model, stepLimit).run();
}

class Search<State, Input, Output> {
  /** Sorted by invocation. */
  readonly #operations: readonly TimedOperation<Input, Output>[];
  readonly #model: SequentialModel<State, Input, Output>;
  /**
   * The linearization so far: indexes into `#operations`, each with the
   * preceding state.
   */
  readonly #placed: { at: number; before: State }[] = [];
  readonly #isPlaced: boolean[] = [];
  /** The set of placed operations as a bit mask. */
  #bits = 0n;
  /** Visited states, each with the set of operations that led there. */
  readonly #tried = new Set<string>();
  #stepsLeft: number;
  #memoryLeft = MEMORY_LIMIT;

  constructor(
    operations: readonly TimedOperation<Input, Output>[],
    model: SequentialModel<State, Input, Output>,
    stepLimit: number,
  ) {
    this.#stepsLeft = stepLimit;
    this.#operations = operations.toSorted((left, right) =>
      left.invokedAt - right.invokedAt
    );
    this.#model = model;
  }

  run(): Linearizability {
    let state = this.#model.initial;
    let from = 0;
    while (this.#stepsLeft > 0 && this.#memoryLeft > 0) {
      const next = this.#place(state, from);
      if (next === "done") return "linearizable";
      if (next !== undefined) {
        state = next.state;
        from = 0;
        continue;
      }
      const last = this.#placed.pop();
      if (last === undefined) return "violated";
      this.#isPlaced[last.at] = false;
      this.#bits ^= 1n << BigInt(last.at);
      state = last.before;
      from = last.at + 1;
    }
    return "undecided";
  }

  /**
   * Linearizes the first candidate from `from` on that respects real-time order
   * and whose result the model allows.
   */
  #place(state: State, from: number): { state: State } | "done" | undefined {
    let firstReturn = Infinity;
    for (const [at, operation] of this.#operations.entries()) {
      if (operation.invokedAt > firstReturn) return undefined;
      if (this.#isPlaced[at] === true) continue;
      firstReturn = Math.min(firstReturn, operation.returnedAt);
      if (at < from) continue;
      this.#stepsLeft--;
      const { input, output } = operation;
      const after = this.#model.step(state, input, output);
      if (after === undefined) continue;
      const bits = this.#bits | 1n << BigInt(at);
      const key = `${this.#model.key(after)}|${bits.toString(32)}`;
      if (this.#tried.has(key)) continue;
      this.#tried.add(key);
      this.#memoryLeft -= key.length;
      this.#isPlaced[at] = true;
      this.#bits = bits;
      this.#placed.push({ at, before: state });
      return { state: after };
    }
    return firstReturn === Infinity ? "done" : undefined;
  }
}
