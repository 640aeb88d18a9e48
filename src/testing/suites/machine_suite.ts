/**
 * The contract of state machines, as test cases for any test runner.
 *
 * @module
 */
import { describePlace, NotPlainError } from "../../codec/cbor_writer.ts";
import { decodeCbor, encodeCbor } from "../../codec/cbor.ts";
import { internalsOf } from "../../contracts/machine_internals.ts";
import { CommandCodec } from "../../rsm/command_codec.ts";
import { copyBytes, joinBytes } from "../../util/bytes.ts";
import { toParser } from "../../contracts/state_machine.ts";
import type {
  CommittedCommand,
  ExtendedMachine,
  SnapshotSource,
} from "../../contracts/state_machine.ts";
import { describeBoth } from "../describe_data.ts";
import { isSame } from "../../util/is_same.ts";
import type { TestCase } from "./test_case.ts";

/** The state machine under test and its commands and queries. */
export interface MachineSuiteOptions<Command, Result, Query, Answer> {
  /**
   * Returns a new machine in its initial state. A case uses several machines at
   * the same time, so each one needs its own files. The case calls `open` and
   * `close` of the machines.
   */
  create(): ExtendedMachine<Command, Result, Query, Answer>;
  /**
   * At least four commands, applied in order from index 1 in term 1. Cover as
   * much of the machine as possible, including deletions.
   */
  readonly commands: readonly Command[];
  /** Queries that together return the whole state. */
  readonly queries: readonly Query[];
}

type AnyMachine = ExtendedMachine<unknown, unknown, unknown, unknown>;
type AnyOptions = MachineSuiteOptions<unknown, unknown, unknown, unknown>;

/** Maximum length of a snapshot's chunk in bytes. */
const MAX_CHUNK_BYTES = 1024 * 1024;

/** The first argument of `skipRevisions`, as large as in a first recovery. */
const SKIP_COUNT = 1_800_000_000_000_000;

/**
 * Returns test cases for your own state machine. They check the contract in
 * `src/contracts/state_machine.ts`.
 *
 * @example Run all cases
 * ```ts
 * import { machineCases } from "@balsa/raft/testing";
 * import { KvMachine } from "@balsa/raft/machines/kv";
 *
 * const value = new Uint8Array([1]);
 * const cases = machineCases({
 *   create: () => new KvMachine(),
 *   commands: [
 *     { type: "put", key: "a", value },
 *     { type: "put", key: "b", value },
 *     { type: "delete", key: "a" },
 *     { type: "put", key: "c", value },
 *   ],
 *   queries: [{ type: "list" }],
 * });
 * // With a test runner: for (const { name, run } of cases) test(name, run);
 * for (const { run } of cases) await run();
 * ```
 */
export function machineCases<Command, Result, Query, Answer>(
  options: MachineSuiteOptions<Command, Result, Query, Answer>,
): TestCase[] {
  const { commands, queries } = options;
  if (commands.length < 4 || queries.length === 0) {
    throw new RangeError(
      `Cannot test the machine: the suite needs at least 4 commands and 1 query, ` +
        `but got ${commands.length} and ${queries.length}`,
    );
  }
  return Object.entries(CASES).map(([name, test]) => ({
    name,
    run: () => new MachineFixture(options).run(test),
  }));
}

/** Test cases, keyed by the rule that they check. */
const CASES: Readonly<
  Record<string, (fixture: MachineFixture) => Promise<void>>
> = {
  async "queries show the effects of commands (otherwise no case could fail)"(
    fixture,
  ) {
    const initial = await fixture.stateAfter(0);
    const half = await fixture.stateAfter(fixture.half);
    const all = await fixture.stateAfter(fixture.options.commands.length);
    assertHolds(
      !isSame(initial, half) && !isSame(half, all) && !isSame(initial, all),
      "the queries do not show every change: at least one answer must change after each half of `commands`. Add commands or queries",
    );
  },

  "a command stays equal after its schema and the log"(fixture) {
    const machine = fixture.options.create();
    const parse = toParser(machine.command);
    const codec = new CommandCodec(machine);
    for (const command of fixture.options.commands) {
      const checked = parse(command);
      assertSame(
        roundTrip(checked),
        checked,
        "a command decoded from the log",
      );
      // Throws if the schema refuses its own output.
      codec.encode(command);
    }
    return Promise.resolve();
  },

  async "a result stays equal after the session table"(fixture) {
    const machine = await fixture.open();
    for (const result of await fixture.applyRange(machine, 0)) {
      assertSame(
        roundTrip(result),
        result,
        "a result decoded from the session table",
      );
    }
  },

  async "results depend neither on the batch nor on later commands"(fixture) {
    const { length: count } = fixture.options.commands;
    let wanted: { results: unknown[]; state: unknown } | undefined;
    // In a batch of one command, no later command can change the result.
    for (const size of [1, 3, count]) {
      const machine = await fixture.open();
      const results: unknown[] = [];
      for (let from = 0; from < count; from += size) {
        const some = await fixture.applyRange(machine, from, from + size);
        results.push(...some.map(roundTrip));
      }
      const state = await fixture.state(machine);
      wanted ??= { results, state };
      assertSame(
        results,
        wanted.results,
        `the results in batches of ${size}`,
      );
      assertSame(state, wanted.state, `the state after batches of ${size}`);
    }
  },

  async "a query does not change the state"(fixture) {
    const machine = await fixture.machineAfter(fixture.half);
    const checksum = machine.checksum?.();
    const first = await fixture.state(machine);
    assertSame(
      await fixture.state(machine),
      first,
      "the state after the same queries",
    );
    assertSame(machine.checksum?.(), checksum, "the checksum after queries");
    const untouched = await fixture.machineAfter(fixture.half);
    // Queries may miss hidden state that affects later commands, such as a
    // cache's eviction order.
    assertSame(
      await readSnapshot(machine),
      await readSnapshot(untouched),
      "the snapshot after queries",
    );
    assertSame(
      await fixture.applyRange(machine, fixture.half),
      await fixture.applyRange(untouched, fixture.half),
      "the results after queries",
    );
  },

  async "a snapshot does not contain commands that are applied after it"(
    fixture,
  ) {
    const machine = await fixture.machineAfter(fixture.half);
    const captured = machine.snapshot();
    let next = fixture.half;
    const chunks: Uint8Array[] = [];
    await fixture.applyRange(machine, next, next + 1);
    next += 1;
    const later = machine.snapshot();
    for await (const chunk of captured.chunks()) {
      chunks.push(copyBytes(chunk));
      await fixture.applyRange(machine, next, next + 1);
      next += 1;
    }
    captured.release?.();
    await fixture.applyRange(machine, next);
    await fixture.assertRestores(chunks, fixture.half);
    await fixture.assertRestores(await drain(later), fixture.half + 1);
  },

  async "restore replaces the whole state"(fixture) {
    const count = fixture.options.commands.length;
    for (
      const [from, to] of [[count, fixture.half], [fixture.half, 0]] as const
    ) {
      const chunks = await drain((await fixture.machineAfter(to)).snapshot());
      const machine = await fixture.machineAfter(from);
      await machine.restore(stream(chunks));
      assertSame(
        await fixture.state(machine),
        await fixture.stateAfter(to),
        `the state after ${to} commands, restored over that after ${from},`,
      );
    }
  },

  async "a restored machine gives the same results as the original"(fixture) {
    await fixture.assertResumes(
      await fixture.machineAfter(fixture.half),
      fixture.half,
    );
  },

  async "a snapshot contains the effect of `skipRevisions`, if the machine has this method"(
    fixture,
  ) {
    const machine = await fixture.machineAfter(fixture.half);
    if (machine.skipRevisions === undefined) return;
    const before = await readSnapshot(machine);
    // The index of the next command, which this case leaves out.
    const index = fixture.half + 1;
    await machine.skipRevisions(SKIP_COUNT, index);
    assertHolds(
      !isSame(await readSnapshot(machine), before),
      "`skipRevisions` does not change the snapshot",
    );
    if (machine.appliedIndex !== undefined) {
      assertSame(
        machine.appliedIndex,
        index,
        "`appliedIndex` after `skipRevisions`",
      );
    }
    await fixture.assertResumes(machine, index);
  },

  async "equal states give snapshots with equal bytes"(fixture) {
    const count = fixture.options.commands.length;
    const half = await fixture.machineAfter(fixture.half);
    const restored = await fixture.open();
    await restored.restore(stream(await drain(half.snapshot())));
    await fixture.applyRange(restored, fixture.half);
    const wanted = await readSnapshot(await fixture.machineAfter(count));
    assertSame(
      await readSnapshot(await fixture.machineAfter(count)),
      wanted,
      "the snapshot of a second machine with the same commands",
    );
    assertSame(
      await readSnapshot(restored),
      wanted,
      "the snapshot of a restored machine with the same commands",
      "Possible cause: `restore` loses data or its order",
    );
  },

  async "restore accepts chunks of any size"(fixture) {
    const whole = await readSnapshot(await fixture.machineAfter(fixture.half));
    await fixture.assertRestores([whole], fixture.half);
    for (const longest of [1, 2, 7, 1_000]) {
      if (whole.length / longest <= 100_000) {
        await fixture.assertRestores(cut(whole, longest), fixture.half);
      }
    }
  },

  async "the chunks of a snapshot have a limited size"(fixture) {
    const machine = await fixture.machineAfter(fixture.options.commands.length);
    for (const { length } of await drain(machine.snapshot())) {
      assertHolds(
        length <= MAX_CHUNK_BYTES,
        `a chunk has ${length} bytes, expected at most ${MAX_CHUNK_BYTES}`,
      );
    }
  },
};

/** Creates, feeds and closes the machines of one case. */
class MachineFixture {
  readonly options: AnyOptions;
  /** Number of commands before the snapshot. */
  readonly half: number;
  /**
   * The commands as the log would store them. Cached, because the schema and a
   * fork may add random values.
   */
  #parsed: readonly unknown[] | undefined;
  /** The next byte to overwrite a command with. */
  #filler = 0;
  readonly #opened: AnyMachine[] = [];

  constructor(options: AnyOptions) {
    this.options = options;
    this.half = Math.floor(options.commands.length / 2);
  }

  /** Runs one case, and then closes all machines that it has opened. */
  async run(test: (fixture: this) => Promise<void>): Promise<void> {
    const errors: unknown[] = [];
    const attempt = async (work: () => void | Promise<void>) => {
      try {
        await work();
      } catch (error) {
        errors.push(error);
      }
    };
    await attempt(() => test(this));
    for (const machine of this.#opened) await attempt(() => machine.close?.());
    if (errors.length > 0) throw errors[0];
  }

  /**
   * Checks that a machine restored from a snapshot of `original` behaves like
   * it for the commands from position `from` on.
   */
  async assertResumes(
    original: AnyMachine,
    from: number,
  ): Promise<void> {
    const restored = await this.open();
    await restored.restore(stream(await drain(original.snapshot())));
    for (let at = from; at < this.options.commands.length; at++) {
      assertSame(
        await this.applyRange(restored, at, at + 1),
        await this.applyRange(original, at, at + 1),
        `the result of command ${at + 1} after a restore`,
      );
      assertSame(
        await this.state(restored),
        await this.state(original),
        `the state after command ${at + 1}, after a restore`,
      );
    }
  }

  async assertRestores(
    chunks: readonly Uint8Array[],
    count: number,
  ): Promise<void> {
    const machine = await this.open();
    await machine.restore(stream(chunks));
    assertSame(
      await this.state(machine),
      await this.stateAfter(count),
      `the state after ${count} commands, restored from ${chunks.length} chunks,`,
    );
  }

  async open(): Promise<AnyMachine> {
    const machine = this.options.create();
    await machine.open?.();
    this.#opened.push(machine);
    return machine;
  }

  async machineAfter(count: number): Promise<AnyMachine> {
    const machine = await this.open();
    await this.applyRange(machine, 0, count);
    return machine;
  }

  async stateAfter(count: number): Promise<unknown> {
    return await this.state(await this.machineAfter(count));
  }

  /** All observable state of a machine. */
  async state(machine: AnyMachine): Promise<unknown> {
    const answers: unknown[] = [];
    for (const query of this.options.queries) {
      answers.push(await machine.query(query));
    }
    return { answers, checksum: machine.checksum?.() };
  }

  /** Returns the parsed commands, or their effects for a defined machine. */
  async #logged(): Promise<unknown[]> {
    const machine = await this.open();
    const commands = this.options.commands.map(toParser(machine.command));
    const fork = internalsOf(machine).effects?.fork();
    if (fork === undefined) return commands;
    return commands.map((command, at) =>
      roundTrip(
        fork.execute(command, { index: at + 1, term: 1, maxBytes: Infinity }),
      )
    );
  }

  /** Applies a range of the commands as one batch. */
  async applyRange(
    machine: AnyMachine,
    from: number,
    to: number = this.options.commands.length,
  ): Promise<unknown[]> {
    this.#parsed ??= await this.#logged();
    const log = this.#parsed.slice(from, to).map(encodePlain);
    const batch = log.map((data, at): CommittedCommand<unknown> => ({
      index: from + at + 1,
      term: 1,
      command: decodeCbor(data),
    }));
    if (batch.length === 0) {
      return [];
    }
    const before = log.map(copyBytes);
    const results = await machine.apply(batch);
    if (internalsOf(machine).copiesBytes) {
      assertSame(log, before, "with copiesBytes, the log after apply");
      // Overwrite the buffers to catch a machine that retains them. A different
      // filler each time makes two such machines disagree.
      for (const data of log) data.fill(this.#filler++);
    }
    assertHolds(
      results.length === batch.length,
      `apply returned ${results.length} results for ${batch.length} commands`,
    );
    return results;
  }
}

/**
 * Encodes and decodes `value`, as the log and the session table do.
 *
 * @throws {Error} If `value` is not plain data.
 */
function roundTrip<T>(value: T): T {
  // The cases check whether the decoded value still has the type T.
  return decodeCbor(encodePlain(value)) as T;
}

function encodePlain(value: unknown): Uint8Array {
  try {
    return encodeCbor(value);
  } catch (error) {
    if (!(error instanceof NotPlainError)) throw error;
    const { path, what } = error;
    throw new Error(
      `The machine violates its contract: in a command or result, ` +
        `${describePlace(path)} is ${what}, expected plain data`,
    );
  }
}

/** Returns the whole snapshot of a machine. */
async function readSnapshot(
  machine: { snapshot(): SnapshotSource },
): Promise<Uint8Array> {
  return joinBytes(await drain(machine.snapshot()));
}

async function drain(source: SnapshotSource): Promise<Uint8Array[]> {
  const chunks = await Array.fromAsync(source.chunks(), copyBytes);
  source.release?.();
  return chunks;
}

/**
 * Yields chunks and then overwrites them: the reader must copy what it keeps
 * (H121).
 */
async function* stream(
  chunks: readonly Uint8Array[],
): AsyncGenerator<Uint8Array, void, undefined> {
  for (const chunk of chunks) {
    const borrowed = copyBytes(chunk);
    yield borrowed;
    borrowed.fill(0xaa);
  }
}

/** Cuts bytes into chunks of 0 to `longest` bytes, in a fixed pattern. */
function cut(whole: Uint8Array, longest: number): Uint8Array[] {
  const chunks: Uint8Array[] = [];
  let from = 0;
  for (let at = 0; from < whole.length; at++) {
    const chunk = whole.subarray(from, from + (at * 5 + 1) % (longest + 1));
    chunks.push(chunk);
    from += chunk.length;
  }
  return chunks;
}

function assertSame(
  found: unknown,
  wanted: unknown,
  what: string,
  hint?: string,
): void {
  const [left, right] = describeBoth(found, wanted);
  const difference = `${what} is ${left}, expected ${right}`;
  assertHolds(
    isSame(found, wanted),
    hint === undefined ? difference : `${difference}. ${hint}`,
  );
}

function assertHolds(condition: boolean, otherwise: string): void {
  if (!condition) {
    throw new Error(`The machine violates its contract: ${otherwise}`);
  }
}
