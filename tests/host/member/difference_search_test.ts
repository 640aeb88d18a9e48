import { describe, it } from "node:test";
import { assertEquals, assertMatch } from "@std/assert";
import { hashText } from "../../../src/codec/hash.ts";
import type { CommittedCommand } from "../../../src/contracts/state_machine.ts";
import { Journal } from "../support/machines.ts";
import { tell } from "../support/outcomes.ts";
import { type TestGroup, withWorld, type World } from "../support/world.ts";
import { assertMentions, type Fact } from "../../support/messages.ts";

const CHECK_MS = 1_000;

/** Longer than a member searches for the first key that differs. */
const SEARCH_MS = 6_000;

/** Number of keys. A member compares them in blocks of 256. */
const KEYS = 600;

type State = Map<string, string>;

/** A machine with a table. The first command fills it. */
class Table extends Journal {
  readonly #state: State = new Map();
  readonly #damage: (state: State) => void;

  /** @param damage Changes the filled table of this member. */
  constructor(damage: (state: State) => void = () => {}) {
    super();
    this.#damage = damage;
  }

  override apply(entries: readonly CommittedCommand<string>[]): number[] {
    if (this.#state.size === 0 && entries.length > 0) {
      for (let at = 0; at < KEYS; at++) this.#state.set(keyOf(at), "old");
      this.#damage(this.#state);
    }
    return entries.map(({ command }) => this.lines.push(command));
  }

  checksum(): number {
    return hashText(JSON.stringify(this.items()));
  }

  items(): [key: string, value: unknown][] {
    return [...this.#state].sort(([left], [right]) => left < right ? -1 : 1);
  }
}

/** A machine whose method `items` is wrong. */
class Broken extends Table {
  readonly #list: () => unknown;

  constructor(list: () => unknown) {
    super();
    this.#list = list;
  }

  override checksum(): number {
    return hashText(JSON.stringify(super.items()));
  }

  override items(): never {
    // The type of `items` in `Table` allows only correct items.
    return this.#list() as never;
  }
}

/** A machine that differs only in data without a key. */
class Shifted extends Table {
  override checksum(): number {
    return super.checksum() + 1;
  }
}

function fail(): never {
  throw new Error("the list broke");
}

/** A machine that never answers a query. */
class Hanging extends Table {
  override query(): never {
    // The type of `query` in `Journal` allows no promise.
    return new Promise(() => {}) as never;
  }
}

function keyOf(at: number): string {
  return `key ${String(at).padStart(4, "0")}`;
}

function lose7(state: State): void {
  state.delete(keyOf(7));
}

/**
 * Starts these machines and waits until the members have compared them.
 *
 * @param onFilled Called before the comparison.
 */
async function compared(
  world: World,
  machines: readonly Table[],
  onFilled: (members: readonly TestGroup[]) => void = () => {},
): Promise<readonly TestGroup[]> {
  const { leader, members } = await world.ledGroup({
    machines,
    tuning: { stateCheckMs: CHECK_MS },
  });
  await world.value(leader.propose("fill"));
  onFilled(members);
  await world.advance(2 * CHECK_MS);
  return members;
}

/** Returns the message with which each member has stopped. */
function reasons(members: readonly TestGroup[]): (string | undefined)[] {
  return members.map((member) => member.status().stopped?.message);
}

describe("a member whose state differs from that of the majority", () => {
  const cases: [name: string, damage: (state: State) => void, facts: Fact[]][] =
    [
      [
        "a value in the first block",
        (state) => state.set(keyOf(0), "new"),
        ['"key 0000"', "another value"],
      ],
      [
        "a value in the last block, not a later one",
        (state) => state.set(keyOf(598), "new").set(keyOf(599), "new"),
        ['"key 0598"', "another value"],
      ],
      [
        "a missing key",
        (state) => state.delete(keyOf(255)),
        ['"key 0255"', "not here"],
      ],
      [
        "the first of many missing keys",
        (state) => {
          for (let at = 100; at < 500; at++) state.delete(keyOf(at));
        },
        ['"key 0100"', "not here"],
      ],
      [
        "a missing key at the end",
        (state) => state.delete(keyOf(KEYS - 1)),
        ['"key 0599"', "not here"],
      ],
      [
        "an additional key",
        (state) => state.set(`${keyOf(300)}a`, "old"),
        ['"key 0300a"', "not on member 1"],
      ],
      [
        "an additional key at the end",
        (state) => state.set(keyOf(KEYS), "old"),
        ['"key 0600"', "not on member 1"],
      ],
    ];
  for (const [name, damage, facts] of cases) {
    it(`stops and names ${name}`, () =>
      withWorld(3, async (world) => {
        const machines = [new Table(), new Table(damage), new Table()];
        const [first, wrong, last] = reasons(await compared(world, machines));
        assertEquals([first, last], [undefined, undefined]);
        assertMentions(wrong, "member 1", ...facts);
      }));
  }

  // One of these members is the leader.
  for (const wrong of [1, 3]) {
    it(`stops and names the key, whether it is a leader or a follower (member ${wrong})`, () =>
      withWorld(3, async (world) => {
        const machines = [1, 2, 3].map((id) =>
          id === wrong ? new Table(lose7) : new Table()
        );
        const found = reasons(await compared(world, machines))[wrong - 1] ?? "";
        assertMentions(found, '"key 0007"', "not here");
      }));
  }

  it("rejects all calls while it searches for a different key, and names no key if the search fails", () =>
    withWorld(3, async (world) => {
      const machines = [new Broken(fail), new Hanging(lose7), new Broken(fail)];
      let pending: Promise<unknown> = Promise.resolve();
      const members = await compared(world, machines, ([, wrong]) => {
        const options = { consistency: "stale", timeoutMs: 60_000 } as const;
        pending = world.error(wrong?.read(null, options) ?? pending);
      });
      const [right, wrong] = members;
      if (right === undefined || wrong === undefined) throw new Error("none");
      assertEquals(wrong.status().stopped, null);
      assertEquals(tell(await pending), ["stopped", undefined]);
      const read = wrong.read(null, { consistency: "stale" });
      assertEquals(tell(await world.error(read)), ["stopped", undefined]);
      const write = wrong.propose("b");
      assertEquals(tell(await world.error(write)), ["stopped", "notAppended"]);
      await world.advance(SEARCH_MS);
      const { code, message = "" } = wrong.status().stopped ?? {};
      assertEquals(code, "diverged");
      assertMatch(message, /an entry from \d+ to \d+\. Check whether/);
      await world.value(right.propose("c"));
    }));

  it("stops without naming a key if no key differs", () =>
    withWorld(3, async (world) => {
      const machines = [new Table(), new Shifted(), new Table()];
      const [, wrong = ""] = reasons(await compared(world, machines));
      assertMatch(wrong, /an entry from \d+ to \d+\. Check whether/);
    }));

  const mistakes: [name: string, list: () => unknown][] = [
    ["throws", fail],
    ["returns a promise", () => Promise.resolve([])],
    ["throws during the iteration", function* () {
      yield fail();
    }],
    ["returns items that are not pairs", () => [undefined]],
    ["returns numbers as keys", () => [[1, "old"], [2, "old"]]],
    ["returns half a surrogate pair as a key", () => [["\ud83d", "old"]]],
    ["returns a byte order mark as a key", () => [["\ufeff", "old"]]],
  ];
  for (const [name, list] of mistakes) {
    it(`stops alone if \`items\` of the other members ${name}`, () =>
      withWorld(3, async (world) => {
        const machines = [new Broken(list), new Table(lose7), new Broken(list)];
        const members = await compared(world, machines);
        await world.advance(SEARCH_MS);
        const codes = members.map((member) => member.status().stopped?.code);
        assertEquals(codes, [undefined, "diverged", undefined]);
      }));
  }
});

describe("members without a majority", () => {
  it("name the first key that differs from another member", () =>
    withWorld(3, async (world) => {
      const machines = [1, 2, 3].map((id) =>
        new Table((state) => state.set(keyOf(9), `${id}`))
      );
      const members = await compared(world, machines);
      const told = reasons(members).filter((reason) =>
        /"key 0009".*another value/.test(reason ?? "")
      );
      assertEquals(told.length >= 1, true, reasons(members).join("\n"));
    }));
});
