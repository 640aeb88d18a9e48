/**
 * Builds state machines from a few functions.
 *
 * @module
 */
import * as z from "zod";
import { callback, parseOptions } from "../codec/options.ts";
import { CborWriter, NotPlainError } from "../codec/cbor_writer.ts";
import { decodeOwnCbor } from "../codec/cbor.ts";
import type { LogIndex, Term } from "../core/types.ts";
import { RaftError } from "../contracts/errors.ts";
import type { Schema, StateMachine } from "../contracts/state_machine.ts";
import { hashState } from "../codec/value_hash.ts";

/** The result of a command together with the new state. */
export interface NextState<State, Result> {
  /** Replaces the state. */
  readonly state: State;
  /** The result of the command. */
  readonly result: Result;
}

/** The parts from which {@linkcode defineMachine} creates a state machine. */
export interface MachineDefinition<State, Command, Outcome, Query, Answer> {
  /**
   * Checks each command before it enters the log, and never afterwards. Do not
   * change the schema of an existing command in a new release, not even with a
   * new field that has a default: commands that are already in the log do not get
   * the default. Make the field optional, and put the default into `apply`.
   */
  readonly command: Schema<Command>;
  /**
   * The state of a new group. Every machine gets its own copy. Do not change
   * `initial` in a new release. Some members apply the whole log again after a
   * restart, and would get a different state than the other members.
   */
  readonly initial: State;
  /**
   * Applies one command. There are two ways to change the state:
   *
   * - Change `state` in place, and return the result of the command.
   * - Return `{ state, result }` with the new state, without other fields. If
   *   the command has no result, return `{ state, result: undefined }`. This is
   *   the only way if the state is not an object, for example a number.
   *
   * If the old state is an object and the returned `state` is not, the whole
   * returned object is the result. So a command can return a job such as
   * `{ state: "done", result: 5 }`.
   *
   * The same commands must give the same states on every member. So this
   * function must not use a clock or random numbers. Put such values into the
   * command. If this function throws, every member stops. Return expected
   * errors as results.
   *
   * @param entry The position of the command in the log. `index` is a unique
   * id, except for commands that were lost when an operator restored a backup.
   */
  apply(
    state: State,
    command: Command,
    entry: { readonly index: LogIndex; readonly term: Term },
  ): CheckedOutcome<State, Outcome>;
  /** Answers a query. Must not change the state. */
  query(state: State, query: Query): Answer;
}

/**
 * Type of a command's result. `apply` may return the result alone or together
 * with a new state.
 *
 * @internal
 */
export type ResultOf<State, Outcome> = Outcome extends
  NextState<State, infer Result> ? Result : Outcome;

/**
 * Checks the return type of `apply`. The returned value must not be a promise.
 * If the state is not an object, the value must contain the next state.
 *
 * @internal
 */
export type CheckedOutcome<State, Outcome> = Outcome extends
  PromiseLike<unknown> ? never
  : [State] extends [string | number | bigint | boolean | null | undefined]
  // If the type of the state is `any`, the state can be an object.
    ? 0 extends 1 & State ? Outcome : Outcome & NextState<unknown, unknown>
  : Outcome;

/** A promise from `apply` would stop every member at the first command. */
const SYNCHRONOUS = callback().refine(
  (work) => Reflect.get(Object(work), Symbol.toStringTag) !== "AsyncFunction",
  {
    error: "a function that returns no promise",
    params: { isTypeError: true, found: "is async" },
  },
);

// The start of a member checks `command`, and `encodeState` checks `initial`.
const DEFINITION = z.strictObject(
  {
    command: z.unknown(),
    initial: z.custom((state) => state !== undefined, { error: "plain data" }),
    apply: SYNCHRONOUS,
    query: SYNCHRONOUS,
  } satisfies Record<keyof MachineDefinition<0, 0, 0, 0, 0>, z.ZodType>,
);

/** Version of the snapshot format. It is the first field of every snapshot. */
const SNAPSHOT_VERSION = 1;
/** Largest size of a snapshot chunk in bytes. */
const CHUNK_BYTES = 256 << 10;

/**
 * Defines a state machine by its initial state and two functions. Returns a
 * function that makes such machines, one for each member.
 *
 * The state is plain data: `null`, booleans, numbers, bigints, text, dates,
 * `Uint8Array`s, and arrays, `Map`s, `Set`s and plain objects of these. Use a
 * `Map` if users choose the keys, because a plain object already has keys such
 * as `constructor`. An object without a prototype, such as the result of
 * `Object.groupBy`, and a `Buffer` are not plain data. A `Map` or `Set` must not
 * contain itself. Two `Uint8Array`s must not share memory, so store the result of
 * `slice()` and not of `subarray()`.
 *
 * Never store a constant object in the state. Store a copy instead, for example
 * `state.seats[id] = { ...FREE }`. Otherwise, all free seats are the same
 * object, and a change to one seat changes all of them, even in other machines
 * of the process. A restored machine also has its own copy of the constant, so
 * equal states could give different snapshots.
 *
 * A snapshot contains the whole state. While the member encodes it, the member cannot do
 * anything else. This takes about 10 ms for 1 MB of small objects. If the state
 * is larger than about 50 MB, write a class that implements
 * {@linkcode StateMachine}.
 *
 * The members compare their states from time to time. A member whose state
 * differs from that of the majority stops with `diverged`. A state with more
 * than 100,000 values is not compared, because this would take too long, and
 * `explain()` then says so. The group option `tuning: { stateCheckMs: 0 }`
 * turns the comparison off.
 *
 * @throws {TypeError} If `initial` is not plain data, or if a function is
 * missing or `async`.
 *
 * @example A job queue
 * ```ts
 * import { defineMachine } from "@balsa/raft";
 * import { assertEquals } from "@std/assert";
 * import * as z from "zod";
 *
 * const newQueue = defineMachine({
 *   command: z.union([z.object({ add: z.string() }), z.literal("take")]),
 *   initial: { jobs: [] as string[] },
 *   apply(state, command) {
 *     if (command === "take") return state.jobs.shift() ?? null;
 *     state.jobs.push(command.add);
 *     return null;
 *   },
 *   query: (state) => state.jobs.length,
 * });
 *
 * const queue = newQueue();
 * const place = { index: 1, term: 1 };
 * await queue.apply([{ ...place, command: { add: "backup" } }]);
 * assertEquals(await queue.query(), 1);
 * ```
 */
export function defineMachine<
  State,
  Command,
  Outcome,
  Query = void,
  Answer = unknown,
>(
  definition: MachineDefinition<State, Command, Outcome, Query, Answer>,
): () => StateMachine<Command, ResultOf<State, Outcome>, Query, Answer> {
  parseOptions("Cannot define a machine", DEFINITION, definition);
  const initial = encodeState("define a machine", definition.initial);
  return () => new DefinedMachine(definition, initial);
}

class DefinedMachine<State, Command, Outcome, Query, Answer>
  implements StateMachine<Command, ResultOf<State, Outcome>, Query, Answer> {
  readonly command: Schema<Command>;
  readonly #definition: MachineDefinition<
    State,
    Command,
    Outcome,
    Query,
    Answer
  >;
  #state: State;

  constructor(
    definition: MachineDefinition<State, Command, Outcome, Query, Answer>,
    initial: Uint8Array,
  ) {
    this.command = definition.command;
    this.#definition = definition;
    this.#state = decodeState(initial);
  }

  apply(
    entries: Parameters<StateMachine<Command, unknown, Query, Answer>["apply"]>[
      0
    ],
  ): ResultOf<State, Outcome>[] {
    return entries.map(({ command, ...entry }) => {
      const outcome = this.#definition.apply(this.#state, command, entry);
      if (outcome instanceof Promise) {
        outcome.catch(() => {});
        throw new TypeError(
          "Cannot apply a command: apply returned a promise, expected a result",
        );
      }
      const isObject = Object(this.#state) === this.#state;
      if (!isNextState<State, ResultOf<State, Outcome>>(outcome, isObject)) {
        if (!isObject) {
          throw new TypeError(
            `Cannot apply a command: the state is a ${typeof this
              .#state}, so apply must return { state, result }`,
          );
        }
        return copyOf(outcome as ResultOf<State, Outcome>);
      }
      this.#state = outcome.state;
      return copyOf(outcome.result);
    });
  }

  query(query: Query): Answer {
    const answer = this.#definition.query(this.#state, query);
    if (answer instanceof Promise) {
      answer.catch(() => {});
      throw new TypeError(
        "Cannot answer a query: query returned a promise, expected an answer",
      );
    }
    return copyOf(answer);
  }

  checksum(): number | undefined {
    return hashState(this.#state) || undefined;
  }

  snapshot(): { chunks(): AsyncIterable<Uint8Array> } {
    const bytes = encodeState("take a snapshot", this.#state);
    return {
      async *chunks() {
        for (let at = 0; at < bytes.length; at += CHUNK_BYTES) {
          yield bytes.subarray(at, at + CHUNK_BYTES);
        }
      },
    };
  }

  async restore(chunks: AsyncIterable<Uint8Array>): Promise<void> {
    const writer = new CborWriter(CHUNK_BYTES);
    for await (const chunk of chunks) writer.raw(chunk);
    this.#state = decodeState(writer.writtenSince(0));
  }
}

/**
 * Copies a part of the state for a caller. Otherwise, the caller could change
 * the state on this member, but not on the other members. Later commands could
 * also change the value that the caller received.
 */
export function copyOf<T>(value: T): T {
  if (typeof value !== "object" || value === null) return value;
  try {
    return structuredClone(value);
  } catch {
    // The value cannot be cloned, for example because it contains a function.
    // The state cannot contain such a value.
    return value;
  }
}

/** @param isObject Whether the old state is an object. */
function isNextState<State, Result>(
  outcome: unknown,
  isObject: boolean,
): outcome is NextState<State, Result> {
  return typeof outcome === "object" && outcome !== null &&
    Object.keys(outcome).length === 2 && "state" in outcome &&
    "result" in outcome &&
    (!isObject || Object(outcome.state) === outcome.state);
}

/**
 * Returns the objects that occur more than once in the state. Without this
 * information, `restore` would create several copies of such an object, and
 * `apply` would change only one of the copies.
 */
function repeatedIn(state: unknown): ReadonlySet<object> {
  const seen = new Set<object>();
  const repeated = new Set<object>();
  const waiting = [state];
  while (waiting.length > 0) {
    const value = waiting.pop();
    if (typeof value !== "object" || value === null) continue;
    if (seen.has(value)) {
      repeated.add(value);
      continue;
    }
    seen.add(value);
    if (value instanceof Uint8Array) continue;
    const items = value instanceof Map
      ? [...value].flat()
      : value instanceof Set
      ? [...value]
      : Object.values(value);
    for (const item of items) waiting.push(item);
  }
  return repeated;
}

/** @throws {TypeError} If the state is not plain data. */
function encodeState(what: string, state: unknown): Uint8Array {
  try {
    const writer = new CborWriter(CHUNK_BYTES, repeatedIn(state));
    writer.value([SNAPSHOT_VERSION, state]);
    return writer.finish();
  } catch (cause) {
    if (!(cause instanceof NotPlainError)) throw cause;
    const place = ["state", ...cause.path.slice(1)].join(".");
    throw new TypeError(
      `Cannot ${what}: ${place} is ${cause.what}, expected plain data`,
      { cause },
    );
  }
}

function decodeState<State>(bytes: Uint8Array): State {
  // `apply` may change the bytes of the state, and `copyOf` would copy the whole
  // buffer of a view.
  const content = decodeOwnCbor(bytes);
  const [version, state] = Array.isArray(content) ? content : [];
  if (version === SNAPSHOT_VERSION) return state;
  if (Number.isSafeInteger(version) && version > SNAPSHOT_VERSION) {
    throw new RaftError(
      "unsupportedFormat",
      `Cannot restore a snapshot: a later version of Balsa wrote it (format ${version}, expected ${SNAPSHOT_VERSION})`,
    );
  }
  throw new Error("Cannot restore a snapshot: another machine wrote it");
}
