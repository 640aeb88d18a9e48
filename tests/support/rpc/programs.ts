/**
 * Generates programs that call a machine, for comparing a member with a client.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import { inspect } from "node:util";
import { assert } from "@std/assert";
import * as fc from "fast-check";
import * as z from "zod";
import { defineMachine, HandlerError, Table } from "../../../mod.ts";
import { MAX_INPUT_VALUES } from "../../../src/codec/value_size.ts";
import { MAX_KEYS } from "../../../src/rpc/server/bodies.ts";
import { plainData } from "../plain_data.ts";
import { present } from "../present.ts";
import { Random } from "../random.ts";

/** Lower than the default, so that inputs around it are cheap. */
export const MAX_ENTRY_BYTES = 2 << 20;

/** Safely below a client's limit for the input of a live query. */
const MAX_LIVE_LENGTH = 5_000;

/** A result's exact limit depends on the length of its session's name. */
const RESULT_LENGTHS = [70_000, MAX_ENTRY_BYTES - 200, MAX_ENTRY_BYTES];

const BULK = z.union([z.string(), z.instanceof(Uint8Array)]);
const ORDER = z.strictObject({
  items: z.array(z.object({ count: z.int().min(1) })),
  note: z.string().trim().default("none"),
});

/** The message of the handlers' own exception. */
export const BUG = "The account is missing";

function fail(how: string, data: unknown): never {
  if (how === "bug") throw new TypeError(BUG);
  throw new HandlerError(how === "number" ? 409 : how, "Refused", data);
}

const FAILURE = z.object({ how: z.string(), data: z.unknown() });

/** Each command returns its position, so results show the order of execution. */
export const newStore = defineMachine({
  state: {
    count: 0,
    user: { name: "ada" } as Record<string, string | undefined>,
    rows: new Table<string, { value: unknown }>(),
    pages: new Table<number, string>(),
  },
  event: z.unknown(),
  commands: {
    tick: { run: (state, _, { caller }) => [++state.count, caller] },
    put: {
      input: z.object({ key: z.string(), value: z.unknown() }),
      run(state, { key, value }, ctx) {
        state.rows.set(key, { value });
        ctx.emit({ key, value });
        return [++state.count, value];
      },
    },
    update: {
      input: z.object({ name: z.string(), resetToken: z.string() }).partial(),
      run(state, changes) {
        state.user = { ...state.user, ...changes };
        return [++state.count, state.user];
      },
    },
    order: { input: ORDER, run: (state, order) => [++state.count, order] },
    upload: {
      input: BULK,
      run: (state, bulk) => [++state.count, bulk.length, bulk.at(-1)],
    },
    download: {
      input: z.int(),
      run: (state, length) => [++state.count, "x".repeat(length)],
    },
    addPage: {
      input: z.int(),
      run(state, length) {
        state.pages.set(++state.count, "x".repeat(length));
        return state.count;
      },
    },
    fail: {
      input: FAILURE,
      run(state, { data, how }) {
        state.count++;
        fail(how, data);
      },
    },
  },
  queries: {
    cursor: (_state, _: void, { cursor }) => cursor,
    all: ({ count, rows, user }) => ({ count, keys: [...rows.keys()], user }),
    get: { input: z.string(), run: ({ rows }, key) => rows.get(key) },
    echo: {
      input: z.unknown(),
      run: (_, value, { caller }) => [value, caller],
    },
    quote: { input: ORDER, run: (_, order) => order },
    weigh: { input: BULK, run: (_, bulk) => [bulk.length, bulk.at(-1)] },
    list: {
      input: z.int(),
      run: ({ pages }, limit) => pages.page({ limit }),
    },
    refuse: { input: FAILURE, run: (_, { data, how }) => fail(how, data) },
  },
});

export const EXPOSED = [
  ...["tick", "put", "update", "order", "upload", "download", "addPage"],
  ...["fail", "cursor", "all", "get", "echo", "quote", "weigh", "list"],
  ...["refuse", "$watch"],
] as never[];

export interface Call {
  readonly name: string;
  readonly input?: unknown;
  readonly options?: { timeoutMs?: number; idempotencyKey?: string };
  /** What the program does before its next call. A number is a pause in ms. */
  readonly next?: "continue" | "await" | number;
}

/**
 * Queries and commands have no order among each other, so each part of a round
 * starts when the previous one has settled.
 */
export interface Round {
  /** These queries stay live until the program ends. */
  readonly live: readonly Call[];
  readonly commands: readonly Call[];
  readonly queries: readonly Call[];
}

/** Shows the content, types and order of a value in full. */
export function describe(value: unknown): string {
  return inspect(value, {
    depth: null,
    maxArrayLength: null,
    maxStringLength: null,
    breakLength: Infinity,
    compact: true,
  });
}

class Point {
  x = 1;
}

function nest(depth: number): unknown {
  return depth === 0 ? 0 : [nest(depth - 1)];
}

function createCycle(): unknown {
  const node: Record<string, unknown> = {};
  return node.self = node;
}

const range = (length: number) => Array.from({ length }, (_, at) => at);

/** Values that JSON would change, or mistake for its tags. */
const AWKWARD: readonly (() => unknown)[] = [
  () => ({ a: undefined, b: [undefined] }),
  () => Object.assign(Object.create(null), { a: 1 }),
  () => ({ constructor: 1, 2: 0, 1: 0 }),
  () => [-0, NaN, -Infinity, 2 ** 53, 1e21, 123456789012345680],
  () => ["\ud800", { "\udc00": "\ufeff" }],
  () => [2n ** 64n, -(10n ** 400n)],
  () => Buffer.from("bytes"),
  () => new Uint8Array([1, 2, 3, 4]).subarray(1, 3),
  () => ({ $date: "2030-01-31T12:00:00Z" }),
  () => [{ $bigint: "7" }, { $$map: [] }, { $undefined: true }],
  () => ({ toJSON: 1, then: 2 }),
  () => new Array(2).fill({ shared: true }),
  () => new Set(range(MAX_KEYS)),
  () => new Map(range(MAX_KEYS).map((n) => [n, n])),
];

const NOT_PLAIN: readonly (() => unknown)[] = [
  () => ({ onDone() {} }),
  () => [Symbol("a")],
  () => ({ at: new Point() }),
  () => new Map([["url", new URL("http://a")]]),
  () => [/a/],
  () => new Array(2),
  () => new Date(NaN),
  () => JSON.parse(`{ "__proto__": { "a": 1 } }`),
  () => new Error("a"),
  () => new Float32Array(1),
  () => new ArrayBuffer(1),
  () => Object.assign([1], { extra: true }),
  () => ({ [Symbol("a")]: 1 }),
  () => new (class Tags extends Set {})(),
  createCycle,
];

function canBeLive({ input, name }: Call): boolean {
  return name !== "weigh" && describe(input).length < MAX_LIVE_LENGTH;
}

class Generator {
  readonly #random: Random;
  readonly #samples: unknown[];

  constructor(seed: number, samples: unknown[]) {
    this.#random = new Random(seed);
    this.#samples = samples;
  }

  round(): Round {
    const some = (most: number, create: () => Call) =>
      range(this.#random.below(most + 1)).map(create);
    const commands = this.#pick(
      () => some(20, () => this.#timed(this.#keyed(this.#command()))),
      () => some(20, () => this.#timed(this.#keyed(this.#command()))),
      () => some(130, () => ({ name: "tick", next: 1 })),
      () => some(130, () => ({ name: "tick" })),
    );
    return {
      live: some(3, () => this.#query()).filter(canBeLive),
      commands,
      queries: some(8, () => this.#timed(this.#query())),
    };
  }

  #command(): Call {
    const put = () => ({
      name: "put",
      input: { key: this.#key(), value: this.#value() },
    });
    return this.#pick<Call>(
      put,
      put,
      put,
      () => ({ name: "tick" }),
      () => ({
        name: "update",
        input: this.#oneOf({ resetToken: "a" }, { resetToken: undefined }, {}),
      }),
      () => ({ name: "order", input: this.#order() }),
      () => ({ name: "fail", input: this.#failure() }),
      () =>
        this.#pick<Call>(
          () => ({ name: "upload", input: this.#bulk() }),
          () => ({ name: "upload", input: this.#bulk() }),
          () => ({ name: "download", input: this.#oneOf(...RESULT_LENGTHS) }),
          () => ({ name: "addPage", input: this.#oneOf(10, 600_000) }),
        ),
    );
  }

  #query(): Call {
    return this.#pick<Call>(
      () => ({ name: "all" }),
      () => ({ name: "get", input: this.#key() }),
      () => ({ name: "echo", input: this.#value() }),
      () => ({ name: "echo", input: this.#value() }),
      () => ({ name: "quote", input: this.#order() }),
      () => ({ name: "refuse", input: this.#failure() }),
      () => ({ name: "list", input: this.#oneOf(0, 1, 100) }),
      () => ({ name: "weigh", input: this.#bulk() }),
    );
  }

  #keyed(call: Call): Call {
    if (!this.#random.chance(0.3)) return call;
    const idempotencyKey = this.#oneOf(
      ...[call.name, call.name, "a", "é\ud800", ""],
      "k".repeat(this.#oneOf(255, 256, 257, 2_001, 20_000)),
    );
    return { ...call, options: { idempotencyKey } };
  }

  #timed(call: Call): Call {
    const timeoutMs = this.#oneOf(undefined, undefined, 8_000, 30_000);
    return {
      ...call,
      options: { ...call.options, ...timeoutMs && { timeoutMs } },
      next: this.#oneOf("continue", "continue", "continue", "await", 1, 4),
    };
  }

  #key(): string {
    if (this.#random.chance(0.85)) return this.#oneOf("a", "b", "", "\ud800");
    return "k".repeat(this.#oneOf(2_000, 2_001));
  }

  #value(): unknown {
    const sample = () => {
      assert(this.#samples.length > 0, "The program needs more samples");
      return this.#samples.shift();
    };
    const near = (limit: number) => limit - 6 + this.#random.below(9);
    return this.#pick(
      sample,
      sample,
      () => this.#pick(...AWKWARD),
      () => this.#pick(...AWKWARD),
      () => this.#pick(...NOT_PLAIN),
      () =>
        this.#pick(
          () => nest(near(this.#oneOf(64, 200, 255))),
          () => range(near(MAX_INPUT_VALUES)),
          () => 10n ** 10_000n,
        ),
    );
  }

  #order(): unknown {
    return this.#oneOf(
      { items: [{ count: 1, extra: true }], note: " a " },
      { items: [], note: undefined },
      { items: [{ count: 1 }, { count: 0 }, { count: "1" }] },
      { items: [], extra: undefined },
      { items: [{ count: 1, onDone() {} }] },
      undefined,
    );
  }

  #failure(): unknown {
    const how = this.#oneOf("taken", "timeout", "number", "bug");
    return { how, data: this.#value() };
  }

  #length(): number {
    const limit = MAX_ENTRY_BYTES - 160 + this.#random.below(170);
    return this.#oneOf(10, 14_990, 70_000, 790_000, limit, 3 << 20);
  }

  #bulk(): unknown {
    const length = this.#length();
    return this.#pick<unknown>(
      () => "x".repeat(length),
      () => "é".repeat(length >> 1),
      () => new Uint8Array(length).fill(7),
    );
  }

  #oneOf<const T extends unknown[]>(...values: T): T[number] {
    return values[this.#random.below(values.length)];
  }

  #pick<T>(...creators: (() => T)[]): T {
    return present(this.#oneOf(...creators))();
  }
}

/** Equal seeds give equal programs, which share no objects. */
export async function generateProgram(seed: number): Promise<Round[]> {
  const samples = await fc.sample(plainData, { seed, numRuns: 200 });
  const generator = new Generator(seed, samples);
  return range(5).map(() => generator.round());
}
