/**
 * The history of all clients on shared keys, and the check whether it is
 * linearizable. The check treats each key separately: a history is linearizable
 * if the operations on each single key are linearizable.
 *
 * @module
 */
import {
  checkLinearizable,
  type Linearizability,
  type SequentialModel,
  type TimedOperation,
} from "../simulator/linearizability.ts";

/** The value of a key; `null` if the key does not exist. */
export type Value = string | null;

/** An operation on a key. Each write of a history stores a different value. */
export type RegisterInput =
  | { readonly type: "read" }
  | { readonly type: "write"; readonly value: string }
  | {
    /** Stores `value` only if the key has the value `expected`. */
    readonly type: "compareAndSet";
    readonly expected: Value;
    readonly value: string;
  };

/**
 * An operation with the value that it found. `output` is `undefined` if the
 * operation is a write or has an unknown outcome.
 */
export type RegisterOperation = TimedOperation<RegisterInput, Value>;

/**
 * The state of a key. `used` contains the values of writes with an unknown
 * outcome that have taken effect.
 */
interface Register {
  readonly value: Value;
  readonly used: ReadonlySet<Value>;
}

/**
 * Decides whether the operations on one key are linearizable.
 *
 * An operation with an unknown outcome may take effect at any later time, or
 * never. Trying every time would be exponential, but the choice matters only to
 * operations that observed its value, so the search places it directly before
 * the first of them.
 */
export function checkRegister(
  operations: readonly RegisterOperation[],
): Linearizability {
  const unknown = new Map<Value | undefined, RegisterOperation>();
  for (const one of operations) {
    if (one.returnedAt < Infinity || one.input.type === "read") continue;
    unknown.set(one.input.value, one);
  }
  const returned = operations.filter(({ returnedAt }) => returnedAt < Infinity);
  const history = returned.map((one) => ({
    ...one,
    invokedAt: Math.max(one.invokedAt, earliest(one.output?.value, unknown)),
  }));
  // An operation found a value before the write of this value began.
  if (history.some((one) => one.invokedAt > one.returnedAt)) return "violated";
  const model: SequentialModel<Register, RegisterInput, Value> = {
    initial: { value: null, used: new Set() },
    step(before, input, found) {
      const state = found === undefined
        ? before
        : find(found.value, before, unknown);
      if (state === undefined || input.type === "read") return state;
      const fails = input.type === "compareAndSet" &&
        input.expected !== state.value;
      return fails ? state : { ...state, value: input.value };
    },
    // Leave out `used`, because it depends only on the set of placed
    // operations. The checker already compares this set.
    key: ({ value }) => JSON.stringify(value),
  };
  return checkLinearizable(history, model);
}

type Unknown = ReadonlyMap<Value | undefined, RegisterOperation>;

/**
 * Returns the earliest time at which an operation can find `value`. If `value`
 * comes from writes with an unknown outcome, all of these writes must have
 * begun before.
 */
function earliest(value: Value | undefined, unknown: Unknown): number {
  const chain = new Set<RegisterOperation>();
  let source = unknown.get(value);
  while (source !== undefined && !chain.has(source)) {
    chain.add(source);
    source = unknown.get(expectedBy(source));
  }
  return Math.max(0, ...[...chain].map(({ invokedAt }) => invokedAt));
}

/**
 * Lets unknown operations take effect so that the key has the value `found`.
 * Returns `undefined` if that is impossible.
 */
function find(
  found: Value,
  state: Register,
  unknown: Unknown,
): Register | undefined {
  const used = new Set(state.used);
  let needed: Value | undefined = found;
  while (needed !== undefined && needed !== state.value) {
    const source = unknown.get(needed);
    if (source === undefined || used.has(needed)) return undefined;
    used.add(needed);
    needed = expectedBy(source);
  }
  return { value: found, used };
}

/** The value that an operation needs to take effect; `undefined` for any. */
function expectedBy({ input }: RegisterOperation): Value | undefined {
  return input.type === "compareAndSet" ? input.expected : undefined;
}

/** An operation that has begun. */
export interface Begun {
  /** Records that the operation returned, with the value that it found. */
  returned(found?: Value): void;
  /** Records that the operation certainly has no effect. */
  failed(): void;
}

/** Records the operations of all clients. */
export class RegisterHistory {
  readonly #keys = new Map<string, Map<number, RegisterOperation>>();
  /** The values of all writes except those that certainly have no effect. */
  readonly #values = new Set<string>();
  #clock = 0;

  /** The keys of all operations. */
  get keys(): readonly string[] {
    return [...this.#keys.keys()];
  }

  /** Number of operations. Leaves out those that failed. */
  get counts(): { readonly operations: number; readonly unknown: number } {
    const all = [...this.#keys.values()].flatMap((one) => [...one.values()]);
    const unknown = all.filter((one) => one.returnedAt === Infinity).length;
    return { operations: all.length, unknown };
  }

  /**
   * Records that an operation begins. Its outcome is unknown until a method of
   * the result is called.
   */
  begin(key: string, input: RegisterInput): Begun {
    const operations = this.#keys.get(key) ?? new Map();
    this.#keys.set(key, operations);
    const invokedAt = ++this.#clock;
    const record = (returnedAt: number, found?: Value) => {
      const output = found === undefined ? undefined : { value: found };
      operations.set(invokedAt, { input, output, invokedAt, returnedAt });
    };
    record(Infinity);
    if (input.type !== "read") this.#values.add(input.value);
    return {
      returned: (found) => record(++this.#clock, found),
      failed: () => {
        operations.delete(invokedAt);
        if (input.type !== "read") this.#values.delete(input.value);
      },
    };
  }

  /**
   * Checks the values that the cluster has stored in the whole run. Returns a
   * description of each value that it stored twice or without a write.
   */
  checkStored(stored: readonly string[]): string[] {
    const values = new Set(this.#values);
    return stored.filter((value) => !values.delete(value))
      .map((value) => `the value ${value} was stored twice or without a write`);
  }

  /** Returns a description of each key whose history is not linearizable. */
  check(): string[] {
    return [...this.#keys].flatMap(([key, recorded]) => {
      const operations = [...recorded.values()];
      const verdict = checkRegister(operations);
      if (verdict === "linearizable") return [];
      const lines = operations.map((one) => `  ${JSON.stringify(one)}`);
      return `the history of ${key} is ${verdict}:\n${lines.join("\n")}`;
    });
  }
}
