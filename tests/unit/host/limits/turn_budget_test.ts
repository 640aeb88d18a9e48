import { AsyncLocalStorage } from "node:async_hooks";
import { describe, it } from "node:test";
import { assert, assertEquals, assertRejects } from "@std/assert";
import {
  TURN_MS,
  TurnBudget,
} from "../../../../src/host/limits/turn_budget.ts";
import { LocalGroup } from "../../../../src/host/local_group.ts";
import { scaled } from "../../../support/effort.ts";
import { Journal } from "../../../support/host/machines.ts";
import { ManualClock } from "../../../support/host/manual_clock.ts";
import {
  microtasks,
  type TestGroup,
  type TestMachine,
  TICK_MS,
  watch,
  withWorld,
  type World,
} from "../../../support/host/world.ts";
import { present } from "../../../support/present.ts";
import { Random } from "../../../support/random.ts";
import { setEffects } from "../../../support/machines/effects.ts";

const KINDS = [
  "linearizable",
  "lease",
  "stale",
  "command",
  "forwarded",
  "job",
] as const;
const COSTS_MS = [0, 3, 9, 20, 55, 150, 250];
const WAIT = { timeoutMs: 600_000 };

/** Calls that arrive at once, and each block the thread for `costMs`. */
interface Burst {
  readonly group: number;
  readonly kind: typeof KINDS[number];
  readonly count: number;
  readonly costMs: number;
}

/** A machine whose queries and requests are the time that they take. */
function costlyMachine(clock: ManualClock): TestMachine {
  const spend = (costMs: unknown) => clock.skip(Number(costMs));
  const query = (costMs: unknown) => (spend(costMs), []);
  return setEffects(Object.assign(new Journal(), { query }), {
    fork: () => ({ execute: (costMs) => (spend(costMs), "done") }),
  });
}

/** Starts a group that host 1 leads. */
async function startGroup(
  world: World,
  group: number,
  heartbeatTicks = 1,
): Promise<TestGroup[]> {
  const machines = [1, 2, 3].map(() => costlyMachine(world.clock));
  const tuning = { heartbeatTicks, leaseReads: true };
  const { leader, members } = await world.ledGroup({ group, machines, tuning });
  await world.value(leader.transferLeadership(1));
  await world.leader(members);
  return members;
}

function send(
  { clock }: World,
  members: readonly TestGroup[],
  { costMs, kind }: Burst,
): Promise<unknown> {
  const leader = present(members[0]);
  if (kind === "command") return leader.propose(`${costMs}`, WAIT);
  if (kind === "forwarded") {
    return present(members[1]).propose(`${costMs}`, WAIT);
  }
  if (kind !== "job") {
    return leader.read(costMs as never, { ...WAIT, consistency: kind });
  }
  const { budget } = present(LocalGroup.memberOf(leader)).context.engine;
  return budget.run(() => clock.skip(costMs));
}

/** Runs one iteration of an event loop that prefers turns to timers. */
async function iterate({ clock, network }: World): Promise<void> {
  const hasRun = clock.runScheduled();
  await microtasks();
  const hasDelivered = network.deliver();
  const limit = clock.now() + (hasRun || hasDelivered ? 0 : 5);
  while (clock.fireNext(limit));
  await microtasks();
}

/** Asserts that all calls succeed, while heartbeats wait for one call at most. */
function assertKeepsLeading(
  bursts: readonly Burst[],
  heartbeatTicks = 1,
): Promise<void> {
  return withWorld(3, async (world) => {
    const groups = new Map<number, TestGroup[]>();
    for (const group of new Set(bursts.map(({ group }) => group))) {
      groups.set(group, await startGroup(world, group, heartbeatTicks));
    }
    const terms = () =>
      [...groups.values()].flat().map((it) => it.status().term);
    const termsBefore = terms();
    const beatAt = new Map(
      [...groups.keys()].map((it) => [it, world.clock.now()]),
    );
    let longestGapMs = 0;
    world.network.onSend = ({ envelopes }) => {
      for (const { group, message } of envelopes) {
        if (message.type !== "heartbeat") continue;
        const now = world.clock.now();
        longestGapMs = Math.max(longestGapMs, now - present(beatAt.get(group)));
        beatAt.set(group, now);
      }
    };
    const all = watch(Promise.all(bursts.flatMap((burst) =>
      Array.from(
        { length: burst.count },
        () => send(world, present(groups.get(burst.group)), burst),
      )
    )));
    while (all().type === "pending") await iterate(world);
    await world.advance(heartbeatTicks * TICK_MS);
    assertEquals(all().type, "resolved");
    assertEquals(terms(), termsBefore);
    // Calls that are shorter than a tick cause no cooldown, and can precede a long one.
    const limitMs = Math.max(...bursts.map(({ costMs }) => costMs)) +
      (heartbeatTicks + 1) * TICK_MS + 2 * TURN_MS;
    assert(longestGapMs <= limitMs, `no heartbeat for ${longestGapMs} ms`);
  });
}

describe("a leader under bursts of slow calls (H110)", () => {
  it("survives 100 stale queries of 20 ms", () =>
    assertKeepsLeading([{ group: 1, kind: "stale", count: 100, costMs: 20 }]));

  it("survives eight linearizable queries of 150 ms", () =>
    assertKeepsLeading([
      { group: 1, kind: "linearizable", count: 8, costMs: 150 },
    ]));

  it("survives slow queries if a heartbeat takes several ticks", () =>
    assertKeepsLeading(
      [{ group: 1, kind: "stale", count: 9, costMs: 240 }],
      3,
    ));

  it("delays its heartbeats by one call at most, in any mixture", async () => {
    for (let seed = 0; seed < scaled(100); seed++) {
      const random = new Random(seed);
      const bursts = Array.from({ length: 1 + random.below(6) }, () => ({
        group: 1 + random.below(3),
        kind: present(KINDS[random.below(KINDS.length)]),
        count: 1 + random.below(12),
        costMs: present(COSTS_MS[random.below(COSTS_MS.length)]),
      }));
      await assertKeepsLeading(bursts).catch((cause) => {
        throw new Error(JSON.stringify(bursts), { cause });
      });
    }
  });

  for (const kind of KINDS) {
    it(`serves every other kind of call during a flood: ${kind}`, () =>
      withWorld(3, async (world) => {
        const groups = [await startGroup(world, 1), await startGroup(world, 2)];
        const call = (burst: Burst) =>
          watch(send(world, present(groups[burst.group - 1]), burst));
        const flood = Array.from(
          { length: 40 },
          () => call({ group: 1, kind, count: 1, costMs: 100 }),
        );
        await iterate(world);
        const others = KINDS.filter((it) => it !== "job" || kind !== "job").map(
          (kind) => call({ group: 2, kind, count: 1, costMs: 1 }),
        );
        while (others.some((it) => it().type === "pending")) {
          await iterate(world);
        }
        assert(others.every((it) => it().type === "resolved"));
        assertEquals(present(flood.at(-1))().type, "pending");
      }));
  }

  it("keeps applying entries while slow queries wait", () =>
    withWorld(1, async (world) => {
      const query = () => (world.clock.skip(100), []);
      const member = await world.member(
        1,
        Object.assign(new Journal(), { query }),
      );
      await world.leader([member]);
      const options = { ...WAIT, consistency: "stale" } as const;
      const reads = Array.from(
        { length: 20 },
        () => watch(member.read(null, options)),
      );
      // These take more slices than there are queries.
      const writes = watch(Promise.all(
        Array.from({ length: 2_000 }, () => member.propose("a", WAIT)),
      ));
      while (writes().type === "pending") await iterate(world);
      assertEquals(
        [writes().type, present(reads.at(-1))().type],
        ["resolved", "pending"],
      );
    }));
});

describe("TurnBudget.run", () => {
  function spentBudget(): TurnBudget {
    const clock = new ManualClock();
    const budget = new TurnBudget(clock, TICK_MS, () => {});
    budget.admit({});
    clock.skip(TURN_MS);
    return budget;
  }

  it("defers work to the next turn in order, and passes on its errors", async () => {
    const budget = spentBudget();
    const order: number[] = [];
    const failed = budget.run(() => JSON.parse("{"));
    const results = [1, 2].map((it) => budget.run(() => order.push(it)));
    assertEquals(order, []);
    budget.startTurn(TURN_MS, true);
    results.push(budget.run(() => order.push(3)));
    budget.endTurn();
    await assertRejects(() => failed, SyntaxError);
    assertEquals([await Promise.all(results), order], [[1, 2, 3], [1, 2, 3]]);
  });

  it("runs deferred work in the context of its own caller", async () => {
    const budget = spentBudget();
    const user = new AsyncLocalStorage<string>();
    const seen = ["ada", "bob"].map((name) =>
      user.run(name, () => budget.run(() => user.getStore()))
    );
    user.run("eve", () => {
      budget.startTurn(TURN_MS, true);
      budget.endTurn();
    });
    assertEquals(await Promise.all(seen), ["ada", "bob"]);
  });

  it("runs waiting and later work when the host has stopped", async () => {
    const budget = spentBudget();
    const waiting = budget.run(() => 1);
    budget.close();
    assertEquals([await waiting, await budget.run(() => 2)], [1, 2]);
  });
});
