/** Applies each remedy of docs/runbooks/state-full.md. */
import process from "node:process";
import { describe, it } from "node:test";
import { defineMachine, type GroupOf, Table } from "@balsa/raft";
import { assert, assertEquals, assertThrows } from "@std/assert";
import * as z from "zod";
import { encodeCbor } from "../../../../src/codec/cbor.ts";
import { REPAIR } from "../../../../src/machines/define/calls.ts";
import { computeEtag } from "../../../../src/machines/define/releases/repair.ts";
import type { World } from "../../../support/host/world.ts";
import {
  assertCode,
  hooksOf,
  Leader,
  type Trio,
  withTrio,
  withWallClock,
} from "../../../support/machines/define/support.ts";
import { assertMentions } from "../../../support/messages.ts";

const QUOTA = 20_000;
const MIB = 1 << 20;
const TEXT = "x".repeat(1_000);

/** @param deletes Whether `prune` does anything. */
function release(deletes = false) {
  return defineMachine({
    state: { rows: new Table<number, string>() },
    idempotency: { retentionMs: 60_000 },
    tasks: { send: { input: z.string() } },
    commands: {
      add: {
        input: z.string(),
        run: ({ rows }, text) => void rows.set(rows.size, text),
      },
      later: {
        input: z.enum(["add", "send"]),
        run: (_state, name, ctx) => ctx.after(3_600_000, name, TEXT),
      },
      prune: { run: ({ rows }) => deletes ? rows.clear() : undefined },
    },
  });
}
type Release = ReturnType<typeof release>;

async function fill(world: World, call: () => Promise<unknown>): Promise<void> {
  const error = await world.error((async () => {
    for (let count = 0; count < 100; count++) await call();
  })());
  assertCode(error, "storeFull");
}

function problemOf(member: GroupOf<Release>): string {
  return member.problems().find(({ code }) => code === "storeFull")?.message ??
    "";
}

/** Restarts the members one by one, the leader last, and returns the new leader. */
async function roll(
  trio: Trio<Release>,
  next = release(),
): Promise<GroupOf<Release>> {
  const { id: last } = (await trio.roles()).leader;
  for (const id of [...[1, 2, 3].filter((it) => it !== last), last]) {
    await trio.world.value((await trio.restart(id, next)).ready);
  }
  return (await trio.roles()).leader;
}

/** Returns a leader that this call has filled, and the results of the calls. */
function filledBy(
  name: string,
  input: string,
  isKeyed = false,
): [Leader, unknown[]] {
  const leader = new Leader(release());
  hooksOf(leader.machine).limitState((scale) => scale * QUOTA, () => QUOTA);
  for (const idempotencyKey of isKeyed ? "abcd" : "") {
    leader.execute({ name: "prune", idempotencyKey });
  }
  const results: unknown[] = [];
  const error = assertThrows(() => {
    while (results.length < 1_000) results.push(leader.call(name, input));
  });
  assertCode(error, "storeFull");
  return [leader, results];
}

function partOf({ machine }: Leader, name: string): number {
  return Number(new Map(hooksOf(machine).stateParts()).get(name));
}

describe("a full store accepts inserts again", () => {
  it("after a new release deletes the table that its problem names", () =>
    withTrio(release(), async ({ leader, trio, world }) => {
      await fill(world, () => leader.commands.add(TEXT));
      assertMentions(problemOf(leader), "(rows: ", "19.5 KiB");
      const next = await roll(trio, release(true));
      assertCode(await world.error(next.commands.add(TEXT)), "storeFull");
      await world.value(next.commands.prune());
      await world.value(next.commands.add(TEXT));
      assertEquals(problemOf(next), "");
    }, { limits: { maxStateBytes: QUOTA } }));

  it("after restarts with a higher limits.maxStateBytes", () => {
    const limits = { maxStateBytes: QUOTA };
    return withTrio(release(), async ({ leader, trio, world }) => {
      await fill(world, () => leader.commands.later("add"));
      assertMentions(problemOf(leader), "($timers: ");
      limits.maxStateBytes *= 2;
      await world.value((await roll(trio)).commands.add(TEXT));
    }, { limits });
  });

  it("after restarts with more memory", async () => {
    const original = process.constrainedMemory;
    process.constrainedMemory = () => 380 * MIB;
    try {
      await withTrio(release(), async ({ leader, trio, world }) => {
        await fill(world, () => leader.commands.add(TEXT.repeat(400)));
        process.constrainedMemory = () => 500 * MIB;
        await world.value((await roll(trio)).commands.add(TEXT));
      });
    } finally {
      process.constrainedMemory = original;
    }
  });

  it("after an operator deletes a row", () => {
    const [leader, { length }] = filledBy("add", TEXT);
    const etag = computeEtag({ revision: 1, value: encodeCbor(TEXT) });
    leader.call(REPAIR, {
      action: "delete",
      table: "rows",
      key: length - 1,
      etag,
    });
    leader.call("add", TEXT);
  });

  it("after an operator cancels a timer or a task", () => {
    for (const name of ["add", "send"]) {
      const [leader, ids] = filledBy("later", name);
      assert(partOf(leader, "$timers") > 0.9 * QUOTA);
      leader.call(REPAIR, { action: "cancel", id: ids.at(-1) });
      leader.call("add", TEXT);
    }
  });

  it("after its idempotency keys expire", () =>
    withWallClock((clock) => {
      const [leader] = filledBy("add", "x".repeat(100), true);
      assert(partOf(leader, "$keys") > 400);
      for (let second = 0; second < 75; second++) {
        clock.now += 1_000;
        leader.runAllDue();
      }
      leader.call("add", TEXT);
    }));
});
