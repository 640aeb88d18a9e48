// Tests a state machine under simulated crashes, partitions and disk faults,
// and then shows the simulator finding a bug in a second version of it.
// `deno task example simulation 100` runs 100 seeds instead of 10.
import assert from "node:assert/strict";
import process from "node:process";
import { defineMachine, HandlerError, Table } from "@balsa/raft";
import { simulate } from "@balsa/raft/simulator";
import * as z from "zod";

const TICKETS = 10;
const BUYERS = ["Ada", "Bo", "Cy"];

/** A box office that holds tickets for a buyer until they pay or time out. */
function defineBoxOffice({ hasBug }: { hasBug: boolean }) {
  const order = z.object({ buyer: z.string(), count: z.int().min(1) });
  return defineMachine({
    state: {
      available: TICKETS,
      sold: 0,
      holds: new Table({
        key: z.string(),
        row: z.object({ count: z.int(), timer: z.string() }),
      }),
    },
    commands: {
      hold: {
        input: order,
        run(state, { buyer, count }, ctx) {
          if (state.holds.has(buyer)) throw new HandlerError("alreadyHeld");
          if (count > state.available) throw new HandlerError("soldOut");
          state.available -= count;
          const timer = ctx.after(2_000, "expire", { buyer, count });
          state.holds.set(buyer, { count, timer });
        },
      },
      pay: {
        input: z.string(),
        run(state, buyer, ctx) {
          const hold = state.holds.get(buyer);
          if (hold === undefined) throw new HandlerError("notHeld");
          state.holds.delete(buyer);
          state.sold += hold.count;
          // A timer that is left running puts the sold tickets back on sale.
          if (!hasBug) ctx.cancel(hold.timer);
        },
      },
      expire: {
        input: order,
        run(state, { buyer, count }) {
          state.holds.delete(buyer);
          state.available += count;
        },
      },
    },
  });
}

/** Simulates one cluster per seed, and returns the first failure. */
async function findFailure(
  machine: ReturnType<typeof defineBoxOffice>,
  seeds: number,
) {
  for (let seed = 1; seed <= seeds; seed++) {
    const { failure } = await simulate({
      seed,
      machine,
      // Chooses a client's next operation. Chances are out of 1,000.
      next(random) {
        const buyer = random.pick(BUYERS);
        return {
          type: "command",
          command: random.chance(0.7)
            ? { name: "hold", input: { buyer, count: random.between(1, 2) } }
            : { name: "pay", input: buyer },
        };
      },
      // Checked on every member, whenever it has applied entries.
      invariant({ available, holds, sold }) {
        const held = [...holds.values()].reduce((n, { count }) => n + count, 0);
        const total = available + held + sold;
        assert.equal(total, TICKETS, `${total} tickets instead of ${TICKETS}`);
      },
    });
    if (failure !== undefined) return failure;
  }
  return undefined;
}

const seeds = z.coerce.number().int().min(1).default(10).parse(process.argv[2]);

assert.ifError(await findFailure(defineBoxOffice({ hasBug: false }), seeds));
console.log(`The correct machine passes ${seeds} seeds.`);

const failure = await findFailure(defineBoxOffice({ hasBug: true }), seeds);
assert.ok(failure, "No seed found the bug. Try more seeds.");
console.log(`The buggy machine fails: ${failure.message}`);
