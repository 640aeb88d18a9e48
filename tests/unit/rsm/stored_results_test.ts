import { setImmediate } from "node:timers";
import { collectGarbage } from "../../support/garbage.ts";
import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import type { CommandEntry } from "../../../src/core/types.ts";
import {
  encodeControlEntry,
  type SessionControlEntry,
} from "../../../src/rsm/control_entries.ts";
import { parseLimits } from "../../../src/rsm/limits.ts";
import { StoredResults } from "../../../src/rsm/stored_results.ts";
import { Journal } from "../../support/rsm/journal.ts";
import {
  applyNow,
  brief,
  entriesFor,
  refOf,
  type Runner,
  snapshotOf,
  type Spec,
  start,
} from "../../support/rsm/runner_support.ts";
import { commandEntry, inChunks, metaAt } from "../../support/rsm/support.ts";
import { below, seededRandom } from "../../support/random.ts";
import { scaled } from "../../support/effort.ts";

/** Returns a command whose result takes `size` bytes, 26 to 257. */
function sized(size: number, session: string): Spec {
  return [`!repeat ${size - 2}`, session];
}

/** Retries commands. Returns which of them the runner refused. */
function expiredOf(runner: Runner, ...specs: readonly Spec[]): string[] {
  const outcomes = brief(applyNow(runner, ...specs));
  return specs.flatMap(([, session = ""], at) =>
    outcomes[at] === "sessionExpired" ? [session] : []
  );
}

function linesOf(runner: Runner): readonly string[] {
  return runner.query("lines") as readonly string[];
}

describe("The size limit of session results", () => {
  it("removes the oldest results first, whichever client they belong to (H106)", () => {
    const runner = start(new Journal(), { maxResultBytes: 300 });
    const specs = ["a/1", "b/1", "a/2", "b/2"].map((one) => sized(100, one));
    applyNow(runner, ...specs.slice(0, 3));
    assertEquals(expiredOf(runner, ...specs.slice(0, 3)), []);
    applyNow(runner, ...specs);
    assertEquals(expiredOf(runner, ...specs), ["a/1"]);
    applyNow(runner, sized(101, "c/1"));
    assertEquals(expiredOf(runner, ...specs), ["a/1", "b/1", "a/2"]);
    assertEquals(linesOf(runner).length, 5);
  });

  it("refuses a retried command whose result was removed, and applies new commands of its client", () => {
    const runner = start(new Journal(), { maxResultBytes: 100 });
    applyNow(runner, sized(100, "a/1"), sized(100, "b/1"));
    const [repeat, next] = applyNow(
      runner,
      sized(100, "a/1"),
      sized(50, "a/2"),
    );
    assert(repeat?.type === "refused" && next?.type === "result");
    assertEquals(repeat.error.outcome, "unknown");
    assertEquals(linesOf(runner).length, 3);
  });

  it("does not store a result that is larger than the limit, and keeps all others", () => {
    const runner = start(new Journal(), { maxResultBytes: 100 });
    const specs = [sized(50, "a/1"), sized(101, "a/2"), sized(50, "a/3")];
    const results = applyNow(runner, ...specs).map(({ type }) => type);
    assertEquals(results, ["result", "result", "result"]);
    assertEquals(expiredOf(runner, ...specs), ["a/2"]);
    assertEquals(linesOf(runner).length, 3);
  });

  it("does not count results that were removed because of other limits", async () => {
    const runner = start(new Journal(), {
      maxClients: 2,
      maxResultsPerClient: 2,
      maxResultBytes: 400,
    });
    const first = sized(100, "old/1");
    applyNow(runner, first, ...[1, 2, 3, 4].map((at) => sized(100, `a/${at}`)));
    assertEquals(expiredOf(runner, first), []);
    applyNow(runner, sized(100, "b/1"), sized(100, "b/2")); // retires client a
    assertEquals(expiredOf(runner, first), []);
    const control = encodeControlEntry({ type: "clear", client: "b" });
    await runner.apply([commandEntry(runner.appliedIndex + 1, control)]);
    applyNow(runner, sized(100, "c/1"), sized(200, "c/2"));
    assertEquals(expiredOf(runner, first), []);
    // Dropped at once, because the client already has two later results.
    applyNow(runner, sized(100, "c/0"));
    assertEquals(expiredOf(runner, first), []);
  });

  it("applies to the existing results when it changes in the log", async () => {
    const runner = start();
    const specs = ["a/1", "b/1", "a/2"].map((one) => sized(100, one));
    const limits = parseLimits({ maxResultBytes: 200 });
    const control = encodeControlEntry({ type: "limits", limits });
    const entries = entriesFor(runner, [...specs, ...specs]);
    entries[3] = commandEntry(4, control);
    const outcomes = brief(await runner.apply(entries));
    assertEquals(outcomes.slice(4), ["x".repeat(98), "x".repeat(98)]);
    assertEquals(expiredOf(runner, ...specs), ["a/1"]);
  });

  it("does not change a snapshot that is being written (H68)", async () => {
    const runner = start(new Journal(), { maxResultBytes: 200 });
    applyNow(runner, sized(100, "a/1"), sized(100, "a/2"));
    const before = await snapshotOf(runner);
    const frames = runner.sessionFrames();
    const wanted = [...frames];
    applyNow(runner, sized(200, "b/1"));
    assertEquals([...frames], wanted);
    const copy = start();
    await copy.restore(metaAt(2), inChunks(before));
    assertEquals(expiredOf(copy, sized(100, "a/1"), sized(100, "a/2")), []);
  });

  it("removes the same results for all batch sizes, after a restored snapshot and after a replay (H103)", async () => {
    let removedCount = 0;
    for (let seed = 1; seed <= scaled(20); seed++) {
      removedCount += await compareWithModel(seed);
    }
    assert(
      removedCount > scaled(200),
      `only ${removedCount} results were removed`,
    );
  });

  it("does not change the table or a result if a machine with its own disk restarts (H57, H103)", async () => {
    let restoredCount = 0;
    for (let seed = 1; seed <= scaled(20); seed++) {
      restoredCount += await compareRestarts(seed);
    }
    assert(
      restoredCount > scaled(40),
      `only ${restoredCount} results were returned again`,
    );
  });
});

/** A reference model of the session table that takes one entry at a time. */
class Model {
  maxBytes = 600;
  /** The stored results, oldest first. */
  #stored: { readonly session: string; readonly size: number }[] = [];
  readonly #clients = new Map<string, { mark: number; sequences: number[] }>();

  /** Returns true if the group refuses the command. */
  refuses(client: string, sequence: number, size: number): boolean {
    const known = this.#clients.get(client) ?? { mark: -1, sequences: [] };
    const session = `${client}/${sequence}`;
    if (known.sequences.includes(sequence)) {
      return this.#stored.every((each) => each.session !== session);
    }
    if (sequence <= known.mark) return true;
    this.#clients.set(client, known);
    known.sequences.push(sequence);
    known.sequences.sort((left, right) => left - right);
    if (known.sequences.length > LIMITS.maxResultsPerClient) {
      known.mark = known.sequences.shift() ?? known.mark;
      this.#remove(`${client}/${known.mark}`);
    }
    if (size <= this.maxBytes && sequence > known.mark) {
      this.#stored.push({ session, size });
      this.shrink();
    }
    return false;
  }

  clear(client: string): void {
    const { sequences } = this.#clients.get(client) ?? { sequences: [] };
    for (const sequence of sequences) this.#remove(`${client}/${sequence}`);
    this.#clients.set(client, { mark: Infinity, sequences: [] });
  }

  shrink(): void {
    const sum = () => this.#stored.reduce((total, { size }) => total + size, 0);
    while (sum() > this.maxBytes) this.#stored.shift();
  }

  #remove(session: string): void {
    this.#stored = this.#stored.filter((each) => each.session !== session);
  }
}

const LIMITS = { maxResultsPerClient: 4, maxResultBytes: 600 };

/** Returns a random log, and which of its commands the group refuses. */
function randomLog(seed: number): {
  readonly entries: readonly CommandEntry[];
  readonly refused: readonly boolean[];
} {
  const random = seededRandom(seed);
  const model = new Model();
  const encoder = start();
  const entries: CommandEntry[] = [];
  const refused: boolean[] = [];
  for (let at = 0; at < 300; at++) {
    const client = Math.floor(at / 50) + below(random, 5);
    const choice = below(random, 60);
    if (choice > 1) {
      const sequence = Math.floor(at / 20) + below(random, 6);
      // A retried command has the same result.
      const size = 26 + (client * 71 + sequence * 37) % 200;
      const spec = sized(size, `${client}/${sequence}`);
      entries.push(...entriesFor(encoder, [spec], at));
      refused.push(model.refuses(`${client}`, sequence, size));
      continue;
    }
    let control: SessionControlEntry = { type: "clear", client: `${client}` };
    if (choice === 0) {
      model.maxBytes = 26 + below(random, 900);
      model.shrink();
      const limits = { ...LIMITS, maxResultBytes: model.maxBytes };
      control = { type: "limits", limits: parseLimits(limits) };
    } else {
      model.clear(control.client);
    }
    entries.push(commandEntry(at + 1, encodeControlEntry(control)));
    refused.push(false);
  }
  return { entries, refused };
}

/**
 * Applies a random log in batches of several sizes, with restored snapshots in
 * between. Returns the number of refused commands.
 */
async function compareWithModel(seed: number): Promise<number> {
  const { entries, refused } = randomLog(seed);
  const random = seededRandom(seed);
  const replayed = start(new Journal(), LIMITS);
  await replayed.apply(entries);
  for (const longest of [1, 10, 100, 300]) {
    let runner = start(new Journal(), LIMITS);
    const found: boolean[] = [];
    while (found.length < entries.length) {
      const end = found.length + 1 + below(random, longest);
      const outcomes = await runner.apply(entries.slice(found.length, end));
      found.push(...outcomes.map(({ type }) => type === "refused"));
      if (below(random, 5) === 0) {
        const bytes = await snapshotOf(runner);
        runner = start();
        await runner.restore(metaAt(found.length), inChunks(bytes));
      }
    }
    assertEquals(found, refused, `seed ${seed}, up to ${longest}`);
    assertEquals(await snapshotOf(runner), await snapshotOf(replayed));
    assertEquals(runner.sessionChecksum(), replayed.sessionChecksum());
  }
  return refused.filter((each) => each).length;
}

/**
 * Compares two members whose machines have their own disks. Only one of them
 * restarts. Returns the number of retries to which both had the result.
 */
async function compareRestarts(seed: number): Promise<number> {
  const random = seededRandom(seed);
  const steady = start(new Journal({ durable: true }), LIMITS);
  const disk = new Journal({ durable: true });
  let restarting = start(disk, LIMITS);
  const log: CommandEntry[] = [];
  const applied = new Set<string>();
  let restoredCount = 0;
  for (let step = 0; step < 200; step++) {
    const client = `${below(random, 5)}`;
    const sequence = Math.floor(step / 20) + below(random, 6);
    const session = `${client}/${sequence}`;
    const spec = sized(26 + (sequence * 37) % 200, session);
    const added = entriesFor(steady, [spec]);
    const [wanted] = brief(await steady.apply(added));
    const [found] = brief(await restarting.apply(added));
    if (found !== "sessionExpired" && wanted !== "sessionExpired") {
      assertEquals(found, wanted, `seed ${seed}, step ${step}`);
      if (applied.has(session)) restoredCount += 1;
    }
    applied.add(session);
    const control = steady.resultEntry(refOf(session));
    if (control !== undefined && below(random, 5) > 0) {
      const entry = commandEntry(
        steady.appliedIndex + 1,
        encodeControlEntry(control),
      );
      added.push(entry);
      await steady.apply([entry]);
      await restarting.apply([entry]);
    }
    log.push(...added);
    if (below(random, 10) === 0) {
      restarting = start(disk, LIMITS);
      await restarting.apply(log);
    }
    assertEquals(restarting.sessionChecksum(), steady.sessionChecksum());
  }
  assertEquals(linesOf(restarting), linesOf(steady));
  return restoredCount;
}

describe("StoredResults", () => {
  const SIZE = 10_000;
  const COUNT = 10;

  it("keeps no reference to a removed result", async () => {
    const results = new StoredResults(COUNT * SIZE);
    const stored = Array.from({ length: 300 }, (_, index) => {
      results.add(index, new Uint8Array(SIZE));
      const bytes = results.get(index);
      assert(bytes !== undefined);
      return new WeakRef(bytes);
    });
    await assertAlive(stored, COUNT);
    results.drop(stored.map((_, index) => index));
    await assertAlive(stored, 0);
    assertEquals(results.capture(), []);
  });
});

/** Collects garbage, and checks how many objects remain. */
async function assertAlive(
  references: readonly WeakRef<Uint8Array>[],
  wanted: number,
): Promise<void> {
  // A weak reference keeps its object until the current task has ended.
  await new Promise((resolve) => setImmediate(resolve));
  collectGarbage();
  const alive = references.filter((each) => each.deref() !== undefined);
  // Bun might keep an object in memory while the address of the object is still
  // on the stack.
  const surplus = alive.length - wanted;
  assert(surplus >= 0 && surplus <= 2, `${surplus} removed results remain`);
}
