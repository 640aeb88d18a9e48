import { describe, it } from "node:test";
import {
  assertEquals,
  assertRejects,
  assertStringIncludes,
  assertThrows,
} from "@std/assert";
import { decodeCbor, encodeCbor } from "../../../../src/codec/cbor.ts";
import { setInternals } from "../../../../src/contracts/machine_internals.ts";
import { defineMachine } from "../../../../src/machines/define/define_machine.ts";
import { copyBytes, joinBytes } from "../../../../src/util/bytes.ts";
import { machineCases } from "../../../../src/testing/mod.ts";
import { isSame } from "../../../../src/util/is_same.ts";
import type {
  CommittedCommand,
  SnapshotSource,
} from "../../../../src/contracts/state_machine.ts";
import { plainSamples } from "../../../support/plain_data.ts";

/** A violation of the contract, written as the end of a test name. */
type Bug =
  | "queries are blind"
  | "commands hold an instance of a class"
  | "results are instances of a class"
  | "results depend on the batch"
  | "results share the state"
  | "a result is missing"
  | "queries change the state"
  | "queries change only the snapshot"
  | "the snapshot is captured late"
  | "the snapshot shares the state"
  | "snapshots contain random bytes"
  | "restored machines take other snapshots"
  | "restore merges"
  | "the snapshot forgets the counter"
  | "skip does nothing"
  | "restore forgets the skipped numbers"
  | "restore relies on chunk borders"
  | "restore keeps the chunks"
  | "a chunk is huge";

interface Change {
  readonly add: string;
  readonly drop?: string;
}

/** Not plain data. */
class Outcome {}

/**
 * A state machine that counts how often each name was added. It violates the
 * contract in at most one way.
 */
class Names {
  readonly #bug: Bug | undefined;
  #names = new Map<string, number>();
  /**
   * Number of applied commands. Each result contains it. One of the bugs omits
   * it from snapshots, so the results after a restore are wrong.
   */
  #applied = 0;
  /** Total of all calls of `skipRevisions`. Each result contains it. */
  #skipped = 0;
  /** One of the bugs returns this object for every command. */
  readonly #shared = { count: 0, applied: 0 };
  /** A number that every snapshot contains. Always 0 without a bug. */
  #extra = 0;

  constructor(bug?: Bug) {
    this.#bug = bug;
    if (bug === "snapshots contain random bytes") this.#extra = Math.random();
  }

  readonly command = {
    parse: (input: unknown): Change => {
      const change = input as Change;
      return this.#bug === "commands hold an instance of a class"
        ? { ...change, ...{ more: new Outcome() } }
        : change;
    },
  };

  apply(entries: readonly CommittedCommand<Change>[]): unknown[] {
    const results = entries.map(({ command: { add, drop } }) => {
      const count = (this.#names.get(add) ?? 0) + 1;
      this.#names.set(add, count);
      if (drop !== undefined) {
        this.#names.delete(drop);
      }
      this.#applied += 1;
      const applied = this.#applied + this.#skipped;
      const result = { count, applied };
      if (this.#bug === "results are instances of a class") {
        return Object.assign(new Outcome(), result);
      }
      if (this.#bug === "results share the state") {
        return Object.assign(this.#shared, result);
      }
      return this.#bug === "results depend on the batch"
        ? { ...result, batch: entries.length }
        : result;
    });
    return this.#bug === "a result is missing" ? results.slice(1) : results;
  }

  skipRevisions(count: number): void {
    if (this.#bug !== "skip does nothing") this.#skipped += count;
  }

  query(_query: "all"): unknown {
    if (this.#bug === "queries are blind") {
      return [];
    }
    if (this.#bug === "queries change the state") {
      this.#applied += 1;
    }
    if (this.#bug === "queries change only the snapshot") {
      this.#extra += 1;
    }
    return Array.from(this.#names).sort();
  }

  snapshot(): SnapshotSource {
    const encode = (): Uint8Array => this.#encode();
    const early = this.#bug === "the snapshot is captured late"
      ? undefined
      : encode();
    const names = this.#names;
    const bug = this.#bug;
    return {
      async *chunks() {
        yield new Uint8Array(0);
        if (bug === "the snapshot shares the state") {
          yield copyBytes(encodeCbor([Array.from(names), 0]));
          return;
        }
        const bytes = early ?? encode();
        yield bytes.subarray(0, 1);
        yield bytes.subarray(1);
        if (bug === "a chunk is huge") {
          yield new Uint8Array(1024 * 1024 + 1);
        }
      },
    };
  }

  async restore(chunks: AsyncIterable<Uint8Array>): Promise<void> {
    const parts: Uint8Array[] = [];
    for await (const chunk of chunks) {
      if (
        this.#bug === "restore relies on chunk borders" && chunk.length > 1 ||
        this.#bug === "restore keeps the chunks"
      ) {
        parts.push(chunk);
      } else {
        parts.push(copyBytes(chunk));
      }
    }
    if (this.#bug === "restore relies on chunk borders") {
      const [, first, second] = parts;
      const whole = joinBytes([first ?? parts[0], second].filter(isPresent));
      this.#names = this.#decode(whole);
      return;
    }
    if (this.#bug === "restored machines take other snapshots") {
      this.#extra = 1;
    }
    const before = this.#names;
    this.#names = this.#decode(trimmed(joinBytes(parts)));
    if (this.#bug === "restore merges") {
      this.#names = new Map([...before, ...this.#names]);
    }
  }

  #encode(): Uint8Array {
    const forgets = this.#bug === "the snapshot forgets the counter";
    return copyBytes(
      encodeCbor([
        Array.from(this.#names),
        forgets ? 0 : this.#applied,
        this.#extra,
        this.#skipped,
      ]),
    );
  }

  #decode(bytes: Uint8Array): Map<string, number> {
    const [names, applied, , skipped = 0] = decodeCbor(bytes) as [
      [string, number][],
      ...number[],
    ];
    this.#applied = applied ?? 0;
    if (this.#bug !== "restore forgets the skipped numbers") {
      this.#skipped = skipped;
    }
    return new Map(names);
  }
}

/** A list of byte arrays that promises to copy them. */
class Blobs {
  readonly command = { parse: (input: unknown) => input as Uint8Array };
  readonly #bug: "keeps" | "changes" | undefined;
  #list: Uint8Array[] = [];

  constructor(bug?: "keeps" | "changes") {
    this.#bug = bug;
    setInternals(this, { copiesBytes: true });
  }

  apply(entries: readonly CommittedCommand<Uint8Array>[]): number[] {
    return entries.map(({ command }) => {
      const bytes = this.#bug === "keeps" ? command : copyBytes(command);
      if (this.#bug === "changes") command.fill(0);
      return this.#list.push(bytes);
    });
  }

  query(_query: "all"): Uint8Array[] {
    return this.#list.map(copyBytes);
  }

  snapshot(): SnapshotSource {
    const bytes = encodeCbor(this.#list);
    return {
      async *chunks() {
        yield bytes;
      },
    };
  }

  async restore(chunks: AsyncIterable<Uint8Array>): Promise<void> {
    const parts: Uint8Array[] = [];
    for await (const chunk of chunks) parts.push(copyBytes(chunk));
    this.#list = decodeCbor(joinBytes(parts)) as Uint8Array[];
  }
}

function isPresent<T>(value: T | undefined): value is T {
  return value !== undefined;
}

/** Removes the padding of a huge chunk. */
function trimmed(bytes: Uint8Array): Uint8Array {
  return bytes.length > 1024 * 1024
    ? bytes.subarray(0, bytes.length - 1024 * 1024 - 1)
    : bytes;
}

const commands: readonly Change[] = [
  { add: "a" },
  { add: "b" },
  { add: "a", drop: "b" },
  { add: "c" },
  { add: "d", drop: "a" },
  { add: "a" },
  { add: "e", drop: "c" },
];

/** Returns the names of the cases that reject the machine, in order. */
async function rejections(bug?: Bug): Promise<string[]> {
  const cases = machineCases({
    create: () => new Names(bug),
    commands,
    queries: ["all" as const],
  });
  const found: string[] = [];
  for (const { name, run } of cases) {
    try {
      await run();
    } catch {
      found.push(name);
    }
  }
  return found;
}

const seen =
  "queries show the effects of commands (otherwise no case could fail)";
const logged = "a command stays equal after its schema and the log";
const cached = "a result stays equal after the session table";
const batches = "results depend neither on the batch nor on later commands";
const queried = "a query does not change the state";
const captured =
  "a snapshot does not contain commands that are applied after it";
const replaced = "restore replaces the whole state";
const goesOn = "a restored machine gives the same results as the original";
const skipped =
  "a snapshot contains the effect of `skipRevisions`, if the machine has this method";
const equal = "equal states give snapshots with equal bytes";
const borders = "restore accepts chunks of any size";
const bounded = "the chunks of a snapshot have a limited size";

/** For each bug, a case that must detect it. */
const finders: Readonly<Record<Bug, string>> = {
  "queries are blind": seen,
  "commands hold an instance of a class": logged,
  "results are instances of a class": cached,
  "results depend on the batch": batches,
  "results share the state": batches,
  "a result is missing": batches,
  "queries change the state": queried,
  "queries change only the snapshot": queried,
  "the snapshot is captured late": captured,
  "the snapshot shares the state": captured,
  "snapshots contain random bytes": equal,
  "restored machines take other snapshots": equal,
  "restore merges": replaced,
  "the snapshot forgets the counter": goesOn,
  "skip does nothing": skipped,
  "restore forgets the skipped numbers": skipped,
  "restore relies on chunk borders": borders,
  "restore keeps the chunks": captured,
  "a chunk is huge": bounded,
};

describe("machineCases()", () => {
  it("accepts a machine that follows the contract", async () => {
    assertEquals(await rejections(), []);
  });

  for (const [bug, finder] of Object.entries(finders) as [Bug, string][]) {
    it(`rejects a machine if ${bug}`, async () => {
      const found = await rejections(bug);
      assertEquals(found.includes(finder), true, found.join("; "));
    });
  }

  it("reports the results from before a mutation as the expected values", async () => {
    const apply = machineCases({
      create: () => new Names("results share the state"),
      commands: ["a", "a", "a", "a"].map((add) => ({ add })),
      queries: ["all" as const],
    }).find(({ name }) => name === batches);
    const error = await assertRejects(async () => await apply?.run(), Error);
    const expected = error.message.slice(error.message.indexOf("expected"));
    assertStringIncludes(expected, '[{"count":1,"applied":1},{"count":2,');
  });

  it("rejects a machine that retains or mutates log buffers", async () => {
    for (const bug of [undefined, "keeps", "changes"] as const) {
      const cases = machineCases({
        create: () => new Blobs(bug),
        commands: ["a", "b", "c", "d"].map(encodeCbor),
        queries: ["all" as const],
      });
      const runs = await Promise.allSettled(cases.map(({ run }) => run()));
      const hasFailed = runs.some(({ status }) => status === "rejected");
      assertEquals(hasFailed, bug !== undefined, bug);
    }
  });

  it("accepts commands and results with maps, sets and any text", async () => {
    const cases = machineCases<unknown, unknown, "all", unknown>({
      create: () => {
        const blobs = new Blobs();
        const apply = blobs.apply.bind(blobs);
        return Object.assign(blobs as Omit<Blobs, "apply" | "command">, {
          command: { parse: (input: unknown) => input },
          apply(entries: readonly CommittedCommand<unknown>[]) {
            apply(
              entries.map((one) => ({
                ...one,
                command: encodeCbor(one.command),
              })),
            );
            return entries.map(({ command }) => structuredClone(command));
          },
        });
      },
      commands: await plainSamples(40),
      queries: ["all"],
    });
    for (const { run } of cases) await run();
  });

  it("accepts a schema that converts commands", async () => {
    const cases = machineCases<unknown, unknown, "all", unknown>({
      create: () => {
        const names = new Names();
        const parse = (name: unknown): Change => ({ add: String(name) });
        return Object.assign(names, { command: { parse } });
      },
      commands: ["a", "b", "a", "c"],
      queries: ["all"],
    });
    for (const { run } of cases) await run();
  });

  it("accepts a schema that adds random values", async () => {
    const cases = machineCases({
      create: () => {
        const parse = ({ add }: Change): Change => ({
          add: `${add} ${Math.random()}`,
        });
        return Object.assign(new Names(), { command: { parse } });
      },
      commands,
      queries: ["all" as const],
    });
    for (const { run } of cases) await run();
  });

  it("catches at least one faulty machine with each case", () => {
    const names = machineCases({
      create: () => new Names(),
      commands,
      queries: ["all" as const],
    }).map(({ name }) => name);
    assertEquals(new Set(names), new Set(Object.values(finders)));
  });

  it("rejects too few commands or queries", () => {
    const create = () => new Names();
    const few = commands.slice(0, 3);
    const queries = ["all" as const];
    assertThrows(
      () => machineCases({ create, commands: few, queries }),
      RangeError,
    );
    assertThrows(
      () => machineCases({ create, commands, queries: [] }),
      RangeError,
    );
  });
});

describe("machineCases() with a machine that has open() and close()", () => {
  it("opens each machine before it is used, and closes it even if the case fails", async () => {
    const opened = new Set<object>();
    const create = (bug?: Bug) => {
      const machine = new Names(bug);
      const apply = machine.apply.bind(machine);
      return Object.assign(machine, {
        open: () => Promise.resolve().then(() => void opened.add(machine)),
        close: () => void opened.delete(machine),
        apply: (entries: readonly CommittedCommand<Change>[]) => {
          assertEquals(opened.has(machine), true);
          return apply(entries);
        },
      });
    };
    const casesOf = (bug?: Bug) =>
      machineCases({
        create: () => create(bug),
        commands,
        queries: ["all" as const],
      });
    for (const { run } of casesOf()) await run();
    const [first] = casesOf("queries are blind");
    await assertRejects(async () => await first?.run(), Error, "queries");
    assertEquals(opened.size, 0);
  });
});

describe("isSame()", () => {
  it("accepts the decoded copy of a value, and no other value", async () => {
    const values = await plainSamples(200);
    const encoded = values.map(encodeCbor);
    const texts = encoded.map((bytes) => bytes.toHex());
    for (const [at, copy] of encoded.map(decodeCbor).entries()) {
      assertEquals(
        values.map((value) => isSame(value, copy)),
        texts.map((text) => text === texts[at]),
      );
    }
  });

  it("compares values by content and type", () => {
    const same: [unknown, unknown][] = [
      [1, 1],
      [NaN, NaN],
      [{ a: [1, { b: null }] }, { a: [1, { b: null }] }],
      [new Map([["a", [1]]]), new Map([["a", [1]]])],
      [new Set([1, 2]), new Set([1, 2])],
      [new Date(7), new Date(7)],
      [new Uint8Array([1, 2]), new Uint8Array([1, 2])],
    ];
    for (const [left, right] of same) {
      assertEquals(isSame(left, right), true);
    }
    const different: [unknown, unknown][] = [
      [1, 2],
      [1, "1"],
      [0, -0],
      [null, undefined],
      [{ a: 1 }, { a: 1, b: undefined }],
      [{ a: 1, b: undefined }, { a: 1, c: undefined }],
      [[1, 2], [2, 1]],
      [[], {}],
      [{}, new Map()],
      [new Map([["a", 1]]), new Map([["a", 2]])],
      [new Map([["a", 1], ["b", 2]]), new Map([["b", 2], ["a", 1]])],
      [new Set([1]), new Set([2])],
      [new Date(7), new Date(8)],
      [new Uint8Array([1]), new Uint8Array([2])],
      [new Uint8Array([1]), new Uint8Array([1, 2])],
      [{ toString: 1 }, { valueOf: 1 }],
    ];
    for (const [left, right] of different) {
      assertEquals(isSame(left, right), false);
    }
  });
});

describe("machineCases() for a defined machine", () => {
  it("accepts handlers that are not deterministic", async () => {
    const cases = machineCases({
      create: defineMachine({
        state: { total: 0 },
        commands: { add: { run: (state) => state.total += Math.random() } },
        queries: { total: (state) => state.total },
      }),
      commands: Array.from({ length: 4 }, () => ({ name: "add" } as const)),
      queries: [{ name: "total" }],
    });
    for (const { run } of cases) await run();
  });
});
