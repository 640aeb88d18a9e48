/**
 * A cut costs every caller a round trip, and small batches cost CPU time. A
 * member must avoid both, whatever its calls cost.
 */
import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import * as z from "zod";
import { defineMachine, Table } from "../../../../../mod.ts";
import {
  internalsOf,
  type MachineFork,
} from "../../../../../src/contracts/machine_internals.ts";
import { BATCH, decodeBatch } from "../../../../../src/codec/batch.ts";
import {
  parseCall,
  parseEffect,
} from "../../../../../src/machines/define/calls.ts";
import type { World } from "../../../../support/host/world.ts";
import {
  hooksOf,
  withTrio,
} from "../../../../support/machines/define/support.ts";
import { Random } from "../../../../support/random.ts";

const CALLERS = 128;
const COST = z.object({ bytes: z.int().default(0), ms: z.number().default(0) });
type Cost = z.input<typeof COST>;

/** What the leader has done with one call of each caller. */
interface Round {
  batchCount: number;
  isCut: boolean;
}

type RunRound = (costOf: (caller: number) => Cost) => Promise<Round>;

function withCallers(
  role: "leader" | "follower",
  test: (runRound: RunRound) => Promise<void>,
  options?: Parameters<typeof withTrio>[2],
): Promise<void> {
  let clock: World["clock"];
  let round: Round;
  const newStore = defineMachine({
    state: { rows: new Table<number, Uint8Array>() },
    commands: {
      spend: {
        input: COST,
        run({ rows }, { bytes, ms }) {
          clock.skip(ms);
          rows.set(0, new Uint8Array(bytes));
        },
      },
    },
  });
  const newObserved = () => {
    const machine = newStore();
    const { fork: ownFork } = hooksOf(machine);
    const fork = (): MachineFork => {
      const inner = ownFork();
      return {
        execute(request, entry) {
          const effect = inner.execute(request, entry);
          const { input, name } = parseCall(request);
          assertEquals(name, BATCH);
          const { length } = parseEffect(effect).reply.value as unknown[];
          round.batchCount++;
          round.isCut ||= length < decodeBatch(input).calls.length;
          return effect;
        },
      };
    };
    Object.assign(internalsOf(machine).effects ?? {}, { fork });
    return machine;
  };
  return withTrio(newObserved, ({ world, [role]: member }) => {
    clock = world.clock;
    return test(async (costOf) => {
      round = { batchCount: 0, isCut: false };
      const calls = Array.from(
        { length: CALLERS },
        (_, caller) => member.commands.spend(costOf(caller)),
      );
      await world.value(Promise.all(calls));
      return round;
    });
  }, options);
}

/** Skips the first round, in which the member does not know the costs yet. */
async function countCutRounds(
  runRound: RunRound,
  roundCount: number,
  costOf: () => Cost,
): Promise<number> {
  await runRound(costOf);
  let count = 0;
  for (let left = roundCount; left > 0; left--) {
    count += Number((await runRound(costOf)).isCut);
  }
  return count;
}

const cheap = () => ({});

describe("the size of batches", () => {
  for (const role of ["leader", "follower"] as const) {
    it(`avoids cuts on the ${role} as calls become dearer or cheaper`, () =>
      withCallers(role, async (runRound) => {
        for (
          const cost of [
            { bytes: 4_096 },
            { ms: 0.2 },
            { ms: 2 },
            { ms: 0.5, bytes: 2_048 },
          ]
        ) {
          const count = await countCutRounds(runRound, 2, () => cost);
          assertEquals(count, 0, JSON.stringify(cost));
        }
      }));
  }

  it("avoids cuts if the entry limit is the tightest", () =>
    withCallers("leader", async (runRound) => {
      const costOf = () => ({ bytes: 900 });
      assertEquals(await countCutRounds(runRound, 4, costOf), 0);
    }, { limits: { maxEntryBytes: 16_384 } }));

  for (
    const [share, cost] of [
      [0.3, { ms: 1 }],
      [0.1, { ms: 2 }],
      [0.1, { bytes: 16_384 }],
    ] as const
  ) {
    it(`makes cuts rare if ${share} of the calls cost ${JSON.stringify(cost)}`, () =>
      withCallers("leader", async (runRound) => {
        const random = new Random(1);
        const costOf = () => random.chance(share) ? cost : {};
        const count = await countCutRounds(runRound, 10, costOf);
        assert(count <= 2, `${count} rounds were cut`);
      }));
  }

  for (const position of [0, 50]) {
    it(`is full again in the round after a pause in call ${position}`, () =>
      withCallers("leader", async (runRound) => {
        assertEquals((await runRound(cheap)).batchCount, 2);
        await runRound((caller) => caller === position ? { ms: 200 } : {});
        const { batchCount } = await runRound(cheap);
        assert(batchCount <= 4, `${batchCount} batches`);
      }));
  }

  it("is full again two rounds after the calls have become cheap", () =>
    withCallers("leader", async (runRound) => {
      await runRound(() => ({ ms: 2 }));
      await runRound(cheap);
      assertEquals((await runRound(cheap)).batchCount, 2);
    }));
});

describe("a call that no longer fits in its batch", () => {
  const newLog = defineMachine({
    state: { count: 0, rows: new Table<number, Uint8Array>() },
    commands: {
      append: {
        input: z.int(),
        run(state, bytes) {
          state.rows.set(++state.count, new Uint8Array(bytes));
          return state.count;
        },
      },
    },
  });

  it("leaves no writes for another member's calls to see", () =>
    withTrio(newLog, async ({ follower, leader, world }) => {
      const calls = [leader, follower].flatMap(({ commands }) =>
        [10, 9_000, 9_000].map((bytes) => commands.append(bytes))
      );
      const counts = await world.value(Promise.all(calls));
      assertEquals(counts.toSorted(), [1, 2, 3, 4, 5, 6]);
    }, { limits: { maxEntryBytes: 16_384 } }));
});
