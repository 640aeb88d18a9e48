import { assert, assertEquals, assertStringIncludes } from "@std/assert";
import { describe, it } from "node:test";
import { SimRandom } from "@balsa/raft/simulator";
import {
  checkRegister,
  RegisterHistory,
  type RegisterInput,
  type RegisterOperation,
  type Value,
} from "../../support/chaos/register_history.ts";

/** An operation that has returned, with the value that it found. */
function operation(
  input: RegisterInput,
  [invokedAt, returnedAt]: readonly [number, number],
  found?: Value,
): RegisterOperation {
  const output = found === undefined ? undefined : { value: found };
  return { input, output, invokedAt, returnedAt };
}

const read: RegisterInput = { type: "read" };
const write = (value: string): RegisterInput => ({ type: "write", value });
const compareAndSet = (expected: Value, value: string): RegisterInput => ({
  type: "compareAndSet",
  expected,
  value,
});

describe("checkRegister()", () => {
  const right: readonly [string, readonly RegisterOperation[]][] = [
    ["reads of a key before and after its first write", [
      operation(read, [1, 2], null),
      operation(write("a"), [3, 4]),
      operation(read, [5, 6], "a"),
    ]],
    ["a write with an unknown outcome that takes effect late", [
      operation(write("a"), [1, Infinity]),
      operation(write("b"), [2, 3]),
      operation(read, [4, 5], "b"),
      operation(read, [6, 7], "a"),
    ]],
    ["a write with an unknown outcome that never takes effect", [
      operation(write("a"), [1, Infinity]),
      operation(read, [2, 3], null),
    ]],
    ["a compare-and-set that found another value", [
      operation(write("a"), [1, 2]),
      operation(compareAndSet("b", "c"), [3, 4], "a"),
      operation(read, [5, 6], "a"),
    ]],
    ["a chain of compare-and-sets with unknown outcomes", [
      operation(compareAndSet("a", "b"), [1, Infinity]),
      operation(write("a"), [2, Infinity]),
      operation(read, [3, 4], null),
      operation(read, [5, 6], "b"),
    ]],
  ];
  for (const [what, history] of right) {
    it(`accepts ${what}`, () => {
      assertEquals(checkRegister(history), "linearizable");
    });
  }

  const wrong: readonly [string, readonly RegisterOperation[]][] = [
    ["a stale read", [
      operation(write("a"), [1, 2]),
      operation(write("b"), [3, 4]),
      operation(read, [5, 6], "a"),
    ]],
    ["a lost write", [
      operation(write("a"), [1, 2]),
      operation(read, [3, 4], null),
    ]],
    ["a value that was never written", [operation(read, [1, 2], "a")]],
    ["a write with an unknown outcome that takes effect twice", [
      operation(write("a"), [1, Infinity]),
      operation(read, [2, 3], "a"),
      operation(write("b"), [4, 5]),
      operation(read, [6, 7], "a"),
    ]],
    ["two compare-and-sets that replaced the same value", [
      operation(compareAndSet(null, "a"), [1, 4], null),
      operation(compareAndSet(null, "b"), [2, 3], null),
    ]],
    ["a compare-and-set that took effect without its expected value", [
      operation(compareAndSet("a", "b"), [1, Infinity]),
      operation(read, [2, 3], "b"),
    ]],
  ];
  for (const [what, history] of wrong) {
    it(`rejects ${what}`, () => {
      assertEquals(checkRegister(history), "violated");
    });
  }

  it("agrees with an exhaustive search on thousands of small histories", () => {
    const random = new SimRandom(13);
    const verdicts = { linearizable: 0, violated: 0, undecided: 0 };
    for (let i = 0; i < 5_000; i++) {
      const history = drawHistory(random);
      const verdict = checkRegister(history);
      verdicts[verdict]++;
      const expected = hasOrder(history, null) ? "linearizable" : "violated";
      assertEquals(verdict, expected, JSON.stringify(history));
    }
    const { linearizable, violated } = verdicts;
    assert(linearizable > 1_000 && violated > 1_000, JSON.stringify(verdicts));
  });

  it("decides long histories with many unknown outcomes", () => {
    const random = new SimRandom(5);
    for (let i = 0; i < 20; i++) {
      const history = playRegister(random, 400);
      assertEquals(checkRegister(history), "linearizable");
      const end = 10 * history.length + 3_000;
      const stale = operation(read, [end, end + 1], "value 0");
      assertEquals(checkRegister([...history, stale]), "violated");
    }
  });
});

describe("RegisterHistory", () => {
  it("checks each key separately and prints the operations on a failing key", () => {
    const history = new RegisterHistory();
    history.begin("right", write("a")).returned();
    history.begin("right", read).returned("a");
    history.begin("wrong", write("b")).returned();
    history.begin("wrong", write("c"));
    assertEquals(history.check(), []);
    history.begin("wrong", read).returned(null);
    const [violation = ""] = history.check();
    assertStringIncludes(violation, "the history of wrong is violated");
    assertStringIncludes(violation, '"value":"b"');
    assertEquals(history.counts, { operations: 5, unknown: 1 });
  });

  it("rejects the value of a write that failed", () => {
    const history = new RegisterHistory();
    history.begin("key", write("a")).failed();
    assertEquals(history.check(), []);
    history.begin("key", read).returned("a");
    assertEquals(history.check().length, 1);
  });

  it("rejects values that were stored twice or never written", () => {
    const history = new RegisterHistory();
    history.begin("key", write("acknowledged")).returned();
    history.begin("key", write("unknown"));
    history.begin("key", write("failed")).failed();
    assertEquals(history.checkStored(["acknowledged"]), []);
    const stored = ["unknown", "acknowledged", "unknown", "failed", "other"];
    assertEquals(
      history.checkStored(stored),
      ["unknown", "failed", "other"].map((value) =>
        `the value ${value} was stored twice or without a write`
      ),
    );
  });
});

/** Draws a small history. Its results are random and often impossible. */
function drawHistory(random: SimRandom): RegisterOperation[] {
  const values = [null, "0", "1", "2", "3", "4", "5"];
  const count = random.between(1, 6);
  return Array.from({ length: count }, (_, at) => {
    const value = () => values[random.below(count + 1)] ?? null;
    const input = [read, write(`${at}`), compareAndSet(value(), `${at}`)][
      random.below(3)
    ] ?? read;
    const invokedAt = 2 * random.below(20);
    if (random.chance(0.3)) return operation(input, [invokedAt, Infinity]);
    const returnedAt = invokedAt + 1 + 2 * random.below(10);
    const found = input.type === "write" ? undefined : value();
    return operation(input, [invokedAt, returnedAt], found);
  });
}

/**
 * Returns true if the history is linearizable. Tries all orders of all
 * operations, and leaves out any of those with an unknown outcome.
 */
function hasOrder(
  history: readonly RegisterOperation[],
  state: Value,
): boolean {
  if (history.every(({ returnedAt }) => returnedAt === Infinity)) return true;
  return history.some((one) => {
    const rest = history.filter((other) => other !== one);
    const { input, invokedAt, output } = one;
    if (rest.some(({ returnedAt }) => returnedAt < invokedAt)) return false;
    if (output !== undefined && output.value !== state) return false;
    if (input.type === "read") return hasOrder(rest, state);
    const isStored = input.type === "write" || input.expected === state;
    return hasOrder(rest, isStored ? input.value : state);
  });
}

/**
 * Runs operations on a correct register. They overlap, and many have an unknown
 * outcome. Some of these take effect much later or never.
 */
function playRegister(random: SimRandom, count: number): RegisterOperation[] {
  const events: { at: number; run: () => void }[] = [];
  const history: RegisterOperation[] = [];
  let state: Value = null;
  for (let i = 0; i < count; i++) {
    const invokedAt = 10 * i;
    const isUnknown = i > 0 && random.chance(0.2);
    const effectAt = invokedAt + random.between(1, isUnknown ? 2_000 : 40);
    const returnedAt = isUnknown ? Infinity : effectAt + random.between(1, 40);
    if (isUnknown && random.chance(0.5)) {
      history.push(operation(write(`value ${i}`), [invokedAt, Infinity]));
      continue;
    }
    const run = () => {
      const found = state;
      const input = [
        read,
        write(`value ${i}`),
        compareAndSet(random.chance(0.7) ? found : "value 1", `value ${i}`),
      ][i === 0 ? 1 : random.below(3)] ?? read;
      if (input.type === "write") state = input.value;
      if (input.type === "compareAndSet" && input.expected === found) {
        state = input.value;
      }
      const isSeen = !isUnknown && input.type !== "write";
      history.push(
        operation(input, [invokedAt, returnedAt], isSeen ? found : undefined),
      );
    };
    events.push({ at: effectAt, run });
  }
  for (const { run } of events.sort((a, b) => a.at - b.at)) run();
  return history;
}
