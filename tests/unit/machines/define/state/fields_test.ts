import { describe, it } from "node:test";
import { assert, assertEquals, assertThrows } from "@std/assert";
import * as z from "zod";
import { defineMachine, field } from "../../../../../mod.ts";
import { REPAIR } from "../../../../../src/machines/define/calls.ts";
import { SimRandom } from "../../../../../src/simulator/base/prng.ts";
import { addressOf, watch } from "../../../../support/host/world.ts";
import {
  accepting,
  assertCode,
  hooksOf,
  Leader,
  withTrio,
} from "../../../../support/machines/define/support.ts";
import { assertMentions } from "../../../../support/messages.ts";

type Fields = Record<string, unknown>;

function release(state: Fields, rest: object = {}) {
  return defineMachine({
    ...rest,
    state,
    commands: {
      assign: {
        input: accepting<Fields>(),
        run: (state, values) => void Object.assign(state, values),
      },
      read: { run: (state) => ({ ...state }) },
    },
    queries: { all: (state) => ({ ...state }), none: () => 0 },
  });
}

function stored(state: Fields): Leader {
  const leader = new Leader(release(state));
  leader.call("assign", {});
  return leader;
}

/** No two of them have the same type. */
const SAMPLES = [
  0,
  "",
  false,
  0n,
  new Date(0),
  new Uint8Array(0),
  [],
  new Map(),
  new Set(),
  {},
];

/** Returns an initial value, and one with another type at a random depth. */
function drawMismatch(random: SimRandom): [initial: unknown, other: unknown] {
  if (random.chance(0.5)) {
    const [initial, other] = drawMismatch(random);
    const sibling = random.pick(SAMPLES);
    const isMissing = random.chance(0.2);
    return [
      { sibling, inner: initial },
      isMissing ? { sibling } : { sibling, inner: other },
    ];
  }
  const initial = random.pick(SAMPLES);
  const others = [...SAMPLES, null, undefined, NaN]
    .filter((other) => other !== initial);
  return [initial, others[random.below(others.length)]];
}

describe("a field without a schema", () => {
  it("refuses a release whose initial values have other shapes", async () => {
    const leader = stored({ stats: { sold: 0 }, seen: [] });
    const state = { stats: { sold: 0, refunded: 0 }, seen: {} };
    await leader.restart(release(state));
    assertMentions(
      leader.check() ?? "",
      "2 fields",
      "state.stats: refunded is undefined",
      "state.seen: it is Array",
      "migration",
    );
    const migrate = ($fields: (old: typeof state) => object) =>
      release(state, { version: 2, migrations: { 2: { $fields } } });
    await leader.restart(migrate((old) => old));
    assertMentions(
      leader.check() ?? "",
      "state.stats",
      "state.seen",
      "$fields",
    );
    await leader.restart(
      migrate(({ stats }) => ({ stats: { ...stats, refunded: 0 }, seen: {} })),
    );
    assertEquals(leader.check(), undefined);
    assertEquals(leader.call("read"), state);
  });

  it("gets no value of another shape, from a write or from an old release", async () => {
    const random = new SimRandom(1);
    for (let round = 0; round < 100; round++) {
      const [initial, other] = drawMismatch(random);
      const leader = stored({ it: initial });
      const write = () => leader.call("assign", { it: other });
      assertThrows(write, Error, "field(schema, initial)");
      assertEquals(leader.call("read"), { it: initial });
      const old = stored({ it: undefined });
      old.call("assign", { it: other });
      await old.restart(release({ it: initial }));
      assertMentions(old.check() ?? "", "1 field", "state.it");
    }
  });

  it("takes no NaN in the parts that its initial value does not describe", () => {
    const values = [
      [[0], [0, NaN]],
      [[], [{ refunded: NaN }]],
      [new Map(), new Map([["a", { refunded: NaN }]])],
      [{ counts: {} }, { counts: { a: NaN } }],
    ];
    for (const [initial, it] of values) {
      assertThrows(
        () => stored({ it: initial }).call("assign", { it }),
        Error,
        "NaN",
      );
    }
  });

  it("can gain a property without a migration only if that starts as undefined", async () => {
    const leader = stored({ it: {} });
    await leader.restart(release({ it: { vat: null } }));
    assertMentions(leader.check() ?? "", "vat is undefined");
    await leader.restart(release({ it: { vat: undefined } }));
    assertEquals(leader.check(), undefined);
  });

  it("accepts further properties, and anything in place of null", async () => {
    const leader = stored({ it: { count: 0, owner: null } });
    const it = { count: 1, owner: ["Ada"], note: "" };
    leader.call("assign", { it });
    await leader.restart(release({ it: { count: 5 } }));
    assertEquals([leader.check(), leader.call("read")], [undefined, { it }]);
  });
});

describe("field()", () => {
  const tags = (item: z.ZodType) => release({ tags: field(item.array(), []) });

  it("checks every write and every changed release", async () => {
    const leader = new Leader(tags(z.string()));
    const write = () => leader.call("assign", { tags: [1] });
    assertThrows(write, Error, "state.tags: 0:");
    leader.call("assign", { tags: ["a"] });
    await leader.restart(tags(z.string().min(2)));
    assertMentions(leader.check() ?? "", "1 field", "balsa data", "$fields");
  });

  it("refuses an invalid initial value, and a declaration inside a value", () => {
    const count = field(z.int().min(1), 0);
    assertThrows(() => release({ count }), TypeError, "state.count");
    assertThrows(() => release({ a: { count } }), TypeError, "plain data");
    assertThrows(() => field(0 as never, 0 as never), TypeError, "schema");
    const defaulted = field(z.int().default(1), undefined as never);
    assertThrows(() => release({ defaulted }), TypeError, "defaults");
  });
});

describe("a random initial value", () => {
  const salted = (rest?: object) =>
    release({ salt: crypto.randomUUID() }, rest);
  const upgrades = {
    "in a new group": [salted, {}],
    "while a release without the field leads": [() => release({}), {}],
    "while an older version leads": [
      () => release({}),
      { version: 2, migrations: { 2: {} } },
    ],
  } as const;

  for (const [when, [first, rest]] of Object.entries(upgrades)) {
    it(`is the same on every member ${when}`, () =>
      withTrio(first(), async ({ leader, trio, world }) => {
        if (first !== salted) await world.value(leader.commands.assign({}));
        const members = first === salted ? [leader] : [];
        for (const id of [1, 2, 3].filter((id) => id !== leader.id)) {
          members.push(await trio.restart(id, salted(rest)));
        }
        const [value, ...others] = await world.value(
          Promise.all(members.map(({ queries }) => queries.all())),
        );
        assertEquals(typeof value?.salt, "string");
        for (const other of others) assertEquals(other, value);
        assertEquals(leader.status().role, "leader");
        const last = await trio.restart(leader.id, salted(rest));
        await world.advance(5_000);
        assertEquals(await world.value(last.queries.all()), value);
        assertEquals(await world.value(last.commands.read()), value);
        await trio.assertEqualStates();
      }));
  }

  it("is pinned and stored once, and only if a query reads it", () =>
    withTrio(salted(), async ({ follower, leader, world }) => {
      await world.advance(500);
      const { lastIndex } = leader.status();
      await world.value(follower.queries.none());
      assertEquals(leader.status().lastIndex, lastIndex);
      const { all } = follower.queries;
      await world.value(Promise.all([all(), all(), all()]));
      await world.value(all());
      await world.advance(500);
      assertEquals(leader.status().lastIndex, lastIndex + 2);
      assertEquals(leader.status().versions?.stored, 1);
    }));

  it("is read despite a failover, and by a stale read without a quorum", () =>
    withTrio(salted(), async ({ follower, leader, world }) => {
      world.network.isolate(addressOf(leader.id));
      const read = watch(follower.queries.all());
      await world.value(
        leader.queries.all(undefined, { consistency: "stale" }),
      );
      await world.advance(4_000);
      assertEquals(read().type, "resolved");
    }));

  for (const [when, [first, rest]] of Object.entries(upgrades).slice(1)) {
    it(`is the same for all builds that accept it ${when}`, () =>
      withTrio(first(), async ({ leader, trio, world }) => {
        await world.value(leader.commands.assign({}));
        const [a = 0, b = 0] = [1, 2, 3].filter((id) => id !== leader.id);
        const read = async (id: number, accepts: (salt: string) => boolean) => {
          const salt = [`${id}`, `${id}!`].find(accepts) ?? "";
          const state = { salt: field(z.string().refine(accepts), salt) };
          const member = await trio.restart(id, release(state, rest));
          return (await world.value(member.queries.all())).salt;
        };
        // A minifier renames the parameter.
        assertEquals(await read(a, (salt) => salt !== ""), `${a}`);
        assertEquals(await read(b, (s) => s !== ""), `${a}`);
        // These builds reject the first value, so they agree on a second one.
        assertEquals(await read(b, (salt) => salt.endsWith("!")), `${b}!`);
        assertEquals(await read(a, (s) => s.endsWith("!")), `${b}!`);
        assertEquals(await read(leader.id, (t) => t.endsWith("!")), `${b}!`);
        await world.advance(5_000);
        assertEquals(await read(a, (s) => s.endsWith("!")), `${b}!`);
      }));
  }

  it("is pinned only once although its schema has come to reject it", () => {
    let isValid = true;
    const salt = field(z.string().refine(() => isValid), "first");
    const leader = new Leader(release({ salt }));
    const findPin = () =>
      hooksOf(leader.machine)
        .prerequisiteOf(leader.machine.query({ name: "all" }));
    isValid = false;
    leader.execute(findPin() as never);
    leader.apply();
    assertEquals(findPin(), undefined);
  });

  it("is not taken over by a release with another type or version", async () => {
    for (
      const next of [release({ it: 7 }), release({ it: "7" }, { version: 2 })]
    ) {
      const leader = new Leader(release({ it: "first" }));
      const reply = leader.machine.query({ name: "all" });
      leader.execute(hooksOf(leader.machine).prerequisiteOf(reply) as never);
      await leader.restart(next);
      assertEquals(String(Object(leader.call("read")).it), "7");
    }
  });

  it("cannot be used to write other records, or bytes that do not decode", () => {
    const leader = new Leader(salted());
    const reply = leader.machine.query({ name: "all" });
    const { input } = Object(hooksOf(leader.machine).prerequisiteOf(reply));
    const [[name, key, value]] = input.pins;
    const broken = [
      [name, "sversions\0", value],
      [name, key, value.subarray(0, 3)],
    ];
    for (const pin of broken) {
      const call = () => leader.call(REPAIR, { action: "pin", pins: [pin] });
      assertCode(assertThrows(call), "invalidRepair");
    }
    assert(hooksOf(leader.machine).stateBytes() === 0);
  });
});
