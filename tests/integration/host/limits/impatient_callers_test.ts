/** Tests that load is measured in work, whatever its callers do meanwhile. */
import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { decodeOwnCbor } from "../../../../src/codec/cbor.ts";
import { createDurableClient } from "../../../../src/durable_object/durable_client.ts";
import { serveCall } from "../../../../src/durable_object/encoding.ts";
import type { WaitOptions } from "../../../../src/host/options.ts";
import { defineMachine } from "../../../../src/machines/define/define_machine.ts";
import type { Call } from "../../../../src/rpc/server/calls.ts";
import type { ClientFor } from "../../../../src/rpc/client/mod.ts";
import { createHttpClient } from "../../../../src/rpc/client/client.ts";
import { rpcApp } from "../../../../src/rpc/mod.ts";
import { Journal } from "../../../support/host/machines.ts";
import {
  abortAfter,
  delay,
  offer,
  run,
} from "../../../support/host/overload.ts";
import {
  memberAt,
  type TestGroup,
  type TestMachine,
  withWorld,
  type World,
} from "../../../support/host/world.ts";
import { present } from "../../../support/present.ts";
import { drawFrom, seededRandom } from "../../../support/random.ts";

const COST_MS = 50;

type Work = (count: number) => Promise<void>;
type Caller = (options: WaitOptions) => Promise<unknown>;

/** Returns work that its users must take turns at. */
function serialWork(world: World): Work {
  let queue = Promise.resolve();
  return (count) => queue = queue.then(() => delay(world, count * COST_MS));
}

function newMachine(work: Work): TestMachine {
  const machine: TestMachine = new Journal();
  machine.apply = (commands) =>
    work(commands.length).then(() => commands.map(() => 0));
  machine.query = () => work(1).then(() => []);
  return machine;
}

function startGroup(world: World) {
  const machines = world.places.map(() => newMachine(serialWork(world)));
  return world.ledGroup({ machines, sessions: {} });
}

/** Starts a group for each work on host 1. */
async function startGroups(world: World, works: Work[]): Promise<TestGroup[]> {
  const members = [];
  const tuning = { quiesceTicks: 20, stallTicks: 0 };
  for (const [at, work] of works.entries()) {
    const options = { group: at + 1, members: [memberAt(1)], tuning };
    members.push(await world.member(1, newMachine(work), options));
  }
  await world.advance(3_000);
  return members;
}

async function scatter(world: World): Promise<() => TestGroup> {
  const members = await startGroups(world, Array(200).fill(serialWork(world)));
  return () => present(members[Math.floor(200 * world.clock.random())]);
}

function defineWorker(world: World) {
  const run = () => world.clock.skip(COST_MS);
  return defineMachine({
    state: { count: 0 },
    commands: { add: { run: (state) => ++state.count }, work: { run } },
    queries: { count: (state) => state.count, look: run },
  });
}

async function startWorker(world: World, role: string) {
  const newWorker = defineWorker(world);
  const members = [1, 2, 3].map(memberAt);
  const all = await world.value(
    Promise.all(members.map(({ id }) =>
      world.place(id).host.startGroup({
        group: 1,
        id,
        members,
        machine: newWorker(),
      })
    )),
  );
  await world.value(Promise.all(all.map(({ ready }) => ready)));
  return present(all.find((it) => it.status().role === role));
}

async function namedCaller(world: World, role: string): Promise<Caller> {
  const member = await startWorker(world, role);
  return (options) => member.commands.work(undefined, options);
}

async function connectToWorker(world: World) {
  const app = rpcApp(await startWorker(world, "leader"), {
    expose: ["work", "look"],
    authorize: () => "ada",
  });
  return createHttpClient({
    addresses: ["http://a"],
    clock: world.clock,
    fetch: async (url, init) => await app.request(url, init),
    headers: {},
    sharing: "task",
  }) as ClientFor<ReturnType<typeof defineWorker>>;
}

const PATHS: Record<string, (world: World) => Promise<Caller>> = {
  "proposals": async (world) => {
    const { leader } = await startGroup(world);
    return (options) => leader.propose("a", options);
  },
  "forwarded proposals": async (world) => {
    const { follower } = await startGroup(world);
    return (options) => follower.propose("a", options);
  },
  "commands of a session": async (world) => {
    const session = (await startGroup(world)).follower.session();
    return (options) => session.propose("a", options);
  },
  "reads": async (world) => {
    const { leader } = await startGroup(world);
    return (options) => leader.read(null, options);
  },
  "named calls": (world) => namedCaller(world, "leader"),
  "forwarded named calls": (world) => namedCaller(world, "follower"),
  "scattered writes": async (world) => {
    const pick = await scatter(world);
    return (options) => pick().propose("a", options);
  },
  "scattered reads": async (world) => {
    const pick = await scatter(world);
    return (options) => pick().read(null, options);
  },
  "remote commands": async (world) => {
    const { commands } = await connectToWorker(world);
    return (options) => commands.work(undefined, options);
  },
  "remote queries": async (world) => {
    const { queries } = await connectToWorker(world);
    return (options) => queries.look(undefined, options);
  },
};

function withSeed(seed: number, test: (world: World) => Promise<void>) {
  return withWorld(3, async (world) => {
    world.clock.random = seededRandom(seed);
    // The leader ends a batch by this clock, so it must see the handlers' cost.
    const { now } = performance;
    performance.now = () => world.clock.now();
    await test(world).finally(() => performance.now = now);
  });
}

/** Offers calls at a multiple of the capacity. */
function load(
  world: World,
  factor: number,
  seconds: number,
  call: () => Promise<unknown>,
) {
  const durationMs = 1_000 * seconds;
  return run(
    world,
    offer(world, { call, costMs: COST_MS, durationMs, factor }),
  );
}

describe("Callers that abort do not defeat load shedding", () => {
  for (const [seed, [path, start]] of Object.entries(PATHS).entries()) {
    it(`for ${path}`, () =>
      withSeed(seed, async (world) => {
        const caller = await start(world);
        const abortMs = 1_500 + drawFrom(seed)(1_000);
        const call = () => caller({ signal: abortAfter(world, abortMs) });
        const tally = await load(world, 2, 25, call);
        assert(tally.goodput > 0.7, JSON.stringify(tally));
        const { failed, refused } = await load(world, 0.7, 10, call);
        assertEquals([failed, refused], [0, 0]);
      }));
  }

  it("for callers with different timeouts", () =>
    withSeed(1, async (world) => {
      const pick = await scatter(world);
      const draw = drawFrom(1);
      const call = () =>
        pick().propose("a", { signal: abortAfter(world, 1_000 + draw(2_000)) });
      const tally = await load(world, 2, 25, call);
      assert(tally.goodput > 0.7, JSON.stringify(tally));
    }));

  it("for a remote client, whose aborted calls keep waiting on the member", () =>
    withSeed(1, async (world) => {
      const { leader } = await startGroup(world);
      const client = createDurableClient({
        timeoutMs: 10_000,
        clock: world.clock,
        addresses: ["a"],
        names: undefined,
        maxInputBytes: 100,
        send: (_, call) => serveCall(leader, decodeOwnCbor(call) as Call),
      });
      const call = () =>
        client.propose("a", { signal: abortAfter(world, 2_000) });
      await load(world, 2, 25, call);
      // The queue holds at most half of the client's timeout.
      await run(world, delay(world, 3_000));
      const { failed, refused } = await load(world, 0.7, 10, call);
      assertEquals([failed, refused], [0, 0]);
    }));
});

describe("A host with many groups", () => {
  for (const factor of [1.3, 4]) {
    it(`serves at its capacity under ${factor} times as many writes`, () =>
      withSeed(1, async (world) => {
        const pick = await scatter(world);
        const tally = await load(world, factor, 60, () => pick().propose("a"));
        assert(tally.goodput > 0.9, JSON.stringify(tally));
      }));
  }

  it("refuses nothing if its groups are slow, but do not wait for each other", () =>
    withSeed(1, async (world) => {
      const wait = (ms: number) =>
        delay(world, ms * (0.9 + 0.2 * world.clock.random()));
      const works = [() => wait(0), ...Array(100).fill(() => wait(6_000))];
      const [quick, ...slow] = await startGroups(world, works);
      const loop = async (member: TestGroup) => {
        for (let count = 0; count < 5; count++) await member.propose("a");
      };
      const loops = Promise.all(slow.map(loop));
      const call = () => present(quick).propose("a", { timeoutMs: 2_000 });
      const { failed, refused } = await load(world, 0.02, 30, call);
      assertEquals([failed, refused], [0, 0]);
      await run(world, loops);
    }));
});

/** The ways in which a caller gives up on a group that is in trouble. */
const TROUBLES: Record<string, (world: World) => WaitOptions> = {
  "aborts": (world) => ({ signal: abortAfter(world, 1_000) }),
  "timeouts": () => ({ timeoutMs: 1_000 }),
  "long waits": () => ({ timeoutMs: 60_000 }),
};

describe("The trouble of a few groups refuses nothing in the others", () => {
  for (const [name, giveUp] of Object.entries(TROUBLES)) {
    for (const seed of [1, 2, 3, 4]) {
      it(`for ${name}, seed ${seed}`, () =>
        withSeed(seed, async (world) => {
          const draw = drawFrom(seed);
          const call = (member: TestGroup, options: WaitOptions) =>
            seed % 2 === 0
              ? member.propose("a", options)
              : member.read(null, options);
          const troubledCount = 1 + draw(4);
          const stuckMs = 2_000 + draw(6_000);
          const [queued, ...members] = await startGroups(world, [
            serialWork(world),
            ...Array(troubledCount).fill(() => delay(world, stuckMs)),
            ...Array(40).fill(() => delay(world, 100 + draw(200))),
          ]);
          const troubled = members.splice(0, troubledCount);
          const endsAt = world.clock.now() + 20_000;
          const trouble = async (member: TestGroup) => {
            const calls = [];
            while (world.clock.now() < endsAt) {
              for (let left = draw(4) ? 1 : draw(300); left > 0; left--) {
                calls.push(call(member, giveUp(world)).catch(() => {}));
              }
              await delay(world, draw(1_000));
            }
            await Promise.all(calls);
          };
          const loop = async (member: TestGroup) => {
            while (world.clock.now() < endsAt) {
              await call(member, { timeoutMs: 1_000 });
            }
          };
          const { signal } = new AbortController();
          const patient = offer(world, {
            call: () => call(present(queued), { signal, timeoutMs: 60_000 }),
            costMs: COST_MS,
            durationMs: 10_000,
            factor: 2,
          });
          const loops = [...troubled.map(trouble), ...members.map(loop)];
          await run(world, Promise.all(loops));
          const { failed, refused } = await run(world, patient);
          assertEquals([failed, refused], [0, 0]);
        }));
    }
  }

  it("for calls that have only a signal", () =>
    withSeed(1, async (world) => {
      const works = [serialWork(world), serialWork(world)];
      const [busy, other] = await startGroups(world, works);
      const impatient = offer(world, {
        call: () =>
          present(busy).propose("a", { signal: abortAfter(world, 1_000) }),
        costMs: COST_MS,
        durationMs: 20_000,
        factor: 2,
      });
      await run(world, delay(world, 12_000));
      const { signal } = new AbortController();
      const call = () => present(other).propose("a", { signal });
      const { failed, refused } = await load(world, 0.7, 3, call);
      assertEquals([failed, refused], [0, 0]);
      assert((await run(world, impatient)).refused > 0);
    }));
});

describe("A signal causes no refusal of a call with a timeout", () => {
  const wait = { signal: new AbortController().signal, timeoutMs: 10_000 };

  for (const [seed, [path, start]] of Object.entries(PATHS).entries()) {
    it(`of ${path} during peaks that the group can serve`, () =>
      withSeed(seed, async (world) => {
        const caller = await start(world);
        const draw = drawFrom(seed);
        const call = () => caller(wait);
        const steady = { call, costMs: COST_MS, durationMs: 24_000 };
        const tallies = [offer(world, { ...steady, factor: 0.5 })];
        for (let count = 0; count < 2; count++) {
          const durationMs = 10 + draw(2_500);
          const factor = (2_000 + draw(1_500)) / durationMs;
          tallies.push(offer(world, { ...steady, durationMs, factor }));
          await run(world, delay(world, 12_000));
        }
        for (const tally of await run(world, Promise.all(tallies))) {
          assertEquals([tally.failed, tally.refused], [0, 0]);
        }
      }));
  }

  for (const pause of ["an election", "a stall of the disks"]) {
    for (const seed of [1, 2, 3]) {
      it(`because of ${pause}, seed ${seed}`, () =>
        withSeed(seed, async (world) => {
          const draw = drawFrom(seed);
          const { follower, leader } = await startGroup(world);
          const session = follower.session();
          const tally = offer(world, {
            call: () => session.propose("a", wait),
            costMs: COST_MS,
            durationMs: 20_000,
            factor: 0.8,
          });
          await run(world, delay(world, 5_000 + draw(2_000)));
          if (pause === "an election") await world.crash(leader.id);
          else {
            for (const { disk } of world.places) disk.hold = true;
            await world.advance(1_500 + draw(1_500));
            for (const { disk } of world.places) disk.release();
          }
          const { failed, refused } = await run(world, tally);
          assertEquals([failed, refused], [0, 0]);
        }));
    }
  }
});

describe("A call that states its timeout is judged by it alone", () => {
  for (const [seed, [path, start]] of Object.entries(PATHS).entries()) {
    // A remote command waits for the earlier ones of its client, whatever they allow.
    if (path === "remote commands") continue;
    it(`for ${path} with a signal, while others abort`, () =>
      withSeed(seed, async (world) => {
        const caller = await start(world);
        const impatient = offer(world, {
          call: () => caller({ signal: abortAfter(world, 1_500) }),
          costMs: COST_MS,
          durationMs: 12_000,
          factor: 2,
        });
        const { signal } = new AbortController();
        const call = () => caller({ signal, timeoutMs: 60_000 });
        const { failed, refused } = await load(world, 0.2, 12, call);
        assertEquals([failed, refused], [0, 0]);
        assert((await run(world, impatient)).refused > 0);
      }));
  }
});

describe("A live query", () => {
  it("outlasts an overload of reads", () =>
    withSeed(1, async (world) => {
      const member = await startWorker(world, "leader");
      const ending = new AbortController();
      const follow = async () => {
        const { signal } = ending;
        let last = 0;
        for await (last of member.live.count(undefined, { signal }));
        return last;
      };
      const followed = follow();
      followed.catch(() => {});
      const writes = offer(world, {
        call: () => member.commands.add(),
        costMs: 200,
        durationMs: 15_000,
        factor: 1,
      });
      const look = () => member.queries.look();
      assert((await load(world, 3, 15, look)).refused > 0);
      await run(world, writes.then(() => delay(world, 1_000)));
      ending.abort();
      assertEquals(await followed, await world.value(member.queries.count()));
    }));
});

describe("Aborts cause no refusal", () => {
  for (const path of ["forwarded proposals", "reads", "scattered writes"]) {
    it(`of ${path} below the capacity`, () =>
      withSeed(1, async (world) => {
        const caller = await present(PATHS[path])(world);
        const draw = drawFrom(1);
        const call = () => caller({ signal: abortAfter(world, draw(COST_MS)) });
        const { failed, refused } = await load(world, 0.8, 30, call);
        assert(failed > 400);
        assertEquals(refused, 0);
      }));
  }

  for (const [seed, [path, start]] of Object.entries(PATHS).entries()) {
    it(`of patient ${path}, after another caller has canceled its own`, () =>
      withSeed(seed, async (world) => {
        const caller = await start(world);
        const draw = drawFrom(seed);
        const { signal } = new AbortController();
        const endsAt = world.clock.now() + 20_000;
        let refused = 0;
        const loop = async () => {
          while (world.clock.now() < endsAt) {
            await caller({ signal, timeoutMs: 10_000 }).catch(() => {
              refused++;
              return delay(world, 100);
            });
          }
        };
        const loops = Promise.all(Array.from({ length: 30 }, loop));
        await run(world, delay(world, 5_000));
        const canceled = { signal: abortAfter(world, draw(300)) };
        const calls = Array.from(
          { length: 10 + draw(10) },
          () => caller(canceled),
        );
        await run(world, Promise.all([loops, Promise.allSettled(calls)]));
        assertEquals(refused, 0);
      }));
  }

  it("of calls without a signal, while their own timeout suffices", () =>
    withSeed(1, async (world) => {
      const { leader } = await startGroup(world);
      const impatient = offer(world, {
        call: () => leader.propose("a", { signal: abortAfter(world, 1_000) }),
        costMs: COST_MS,
        durationMs: 15_000,
        factor: 2,
      });
      const { failed, refused } = await load(
        world,
        0.2,
        15,
        () => leader.propose("a"),
      );
      assertEquals([failed, refused], [0, 0]);
      assert((await run(world, impatient)).refused > 0);
    }));
});
