// The simulator finds a bug that only an upgrade reveals. Release 2 of a gift
// card counts cents instead of euros. Its migration converts the whole state,
// but the timers that release 1 has left pending still carry euros.
// `deno task example simulation 100` runs 100 seeds instead of 5.
import assert from "node:assert/strict";
import process from "node:process";
import { defineMachine, HandlerError, Table } from "@balsa/raft";
import { simulate } from "@balsa/raft/simulator";
import * as z from "zod";

const EUROS = 1_000;

/** A gift card that holds the price of an order until it is paid or expires. */
function defineCard({ version, isFixed }: { version: 1 | 2; isFixed?: true }) {
  const unitsPerEuro = version === 1 ? 1 : 100;
  return defineMachine({
    state: {
      issued: EUROS * unitsPerEuro,
      balance: EUROS * unitsPerEuro,
      spent: 0,
      holds: new Table({ key: z.int(), row: z.int() }),
    },
    version,
    migrations: version === 1 ? {} : {
      2: {
        $fields: ({ issued, balance, spent }) => ({
          issued: issued * 100,
          balance: balance * 100,
          spent: spent * 100,
        }),
        holds: (amount) => amount * 100,
      },
    },
    commands: {
      hold: {
        input: z.object({ order: z.int(), euros: z.int().min(1) }),
        run(state, { order, euros }, ctx) {
          const amount = euros * unitsPerEuro;
          if (state.holds.has(order)) throw new HandlerError("alreadyHeld");
          if (amount > state.balance) {
            throw new HandlerError("insufficientFunds");
          }
          state.balance -= amount;
          state.holds.set(order, amount);
          ctx.after(5_000, "expire", { order, amount });
        },
      },
      pay: {
        input: z.int(),
        run(state, order) {
          const held = state.holds.get(order);
          if (held === undefined) throw new HandlerError("notHeld");
          state.holds.delete(order);
          state.spent += held;
        },
      },
      expire: {
        input: z.object({ order: z.int(), amount: z.int() }),
        run(state, { order, amount }) {
          const held = state.holds.get(order);
          if (held === undefined) return;
          state.holds.delete(order);
          // The bug: the row has been migrated, but the timer's input has not.
          state.balance += isFixed ? held : amount;
        },
      },
    },
  });
}

type Release = ReturnType<typeof defineCard>;
const seeds = z.coerce.number().int().min(1).default(5).parse(process.argv[2]);

/** Simulates one cluster per seed, with crashes, partitions and disk faults. */
async function report(title: string, machine: Release, upgrade?: Release) {
  const failures: string[] = [];
  for (let seed = 1; seed <= seeds; seed++) {
    const { failure } = await simulate({
      seed,
      machine,
      upgrade,
      // Busy clients keep some timers pending at all times.
      overrides: {
        groups: 1,
        members: 3,
        clients: { count: 2, thinkMs: 300, batchCount: 1 },
      },
      // Chooses a client's next operation.
      next: (random, serial) => ({
        type: "command",
        command: random.chance(0.7)
          ? {
            name: "hold",
            input: { order: serial, euros: random.between(1, 5) },
          }
          : { name: "pay", input: serial - 1 },
      }),
      // Checked on every member, whenever it has applied entries.
      invariant({ balance, holds, issued, spent }) {
        const held = [...holds.values()].reduce((sum, it) => sum + it, 0);
        const missing = issued - balance - held - spent;
        assert.ok(missing === 0, `${missing} of ${issued} went missing`);
      },
    });
    if (failure) failures.push(`Seed ${seed}: ${failure.message}`);
  }
  console.log(`${title}: ${failures.length} of ${seeds} seeds fail`);
  if (failures.length > 0) console.log(`  ${failures[0]}`);
}

const first = defineCard({ version: 1 });
const second = defineCard({ version: 2 });
const fixed = defineCard({ version: 2, isFixed: true });
await report("Release 1 alone", first);
await report("Release 2 alone", second);
await report("The upgrade", first, second);
await report("The fixed upgrade", first, fixed);
