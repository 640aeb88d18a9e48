import { describe, it } from "node:test";
import {
  assert,
  assertEquals,
  assertRejects,
  assertStringIncludes,
} from "@std/assert";
import { isRaftError, RaftError } from "../../../../src/contracts/errors.ts";
import type { MachineFork } from "../../../../src/contracts/machine_internals.ts";
import { Journal } from "../../../support/host/machines.ts";
import { fulfilled, isolate } from "../../../support/host/outcomes.ts";
import {
  type GroupSetup,
  type LedGroup,
  watch,
  withWorld,
  type World,
} from "../../../support/host/world.ts";
import { setEffects } from "../../../support/machines/effects.ts";

/**
 * A journal whose leader numbers the lines. A request that is a number becomes a
 * line of that length.
 */
class NumberedJournal extends Journal {
  /** Requests that this release refuses. */
  unknown: readonly string[] = [];
  executedCount = 0;

  constructor() {
    super();
    setEffects(this, { fork: () => this.#fork() });
  }

  #fork(): MachineFork {
    const lines = [...this.lines];
    return {
      execute: (request: string) => {
        this.executedCount++;
        if (this.unknown.includes(request)) {
          throw new RaftError("unsupported", `Unknown command ${request}`);
        }
        if (lines.some((line) => line.endsWith(`:${request}`))) {
          throw new RaftError("invalidCommand", `${request} exists already`);
        }
        const effect = `${lines.length + 1}:${request}`
          .padEnd(Number(request) || 0, ".");
        lines.push(effect);
        if (request === "bug") throw new Error("halfway");
        return effect;
      },
    };
  }
}

interface Trio extends LedGroup {
  readonly machines: readonly NumberedJournal[];
}

function withTrio(
  setup: GroupSetup,
  test: (trio: Trio) => Promise<void>,
): Promise<void> {
  return withWorld(3, async (world) => {
    const machines = [1, 2, 3].map(() => new NumberedJournal());
    await test({ ...await world.ledGroup({ ...setup, machines }), machines });
  });
}

async function expectFailure(
  world: World,
  call: Promise<unknown>,
): Promise<RaftError> {
  const error = await world.error(call);
  assert(isRaftError(error));
  return error;
}

describe("a machine that forks", () => {
  it("executes each request once on the leader, and applies its effect on all members", () =>
    withTrio({}, async ({ follower, leader, machines, members, world }) => {
      await world.value(Promise.all([
        leader.propose("a"),
        fulfilled(leader.proposeAll(["b", "c"])),
        follower.session().propose("d"),
      ]));
      for (const member of members) {
        assertEquals(
          await world.value(member.read(null)),
          ["1:a", "2:b", "3:c", "4:d"],
        );
      }
      assertEquals(
        machines.map(({ executedCount }) => executedCount),
        members.map((member) => member === leader ? 4 : 0),
      );
    }));

  it("returns the first result for a retry, even if both copies are in flight or the leader has changed", () =>
    withTrio({}, async ({ follower, leader, world }) => {
      const send = (member: typeof leader) =>
        member.session("client").propose("a", { sequence: 1 });
      const copies = await world.value(
        Promise.all([send(leader), send(follower)]),
      );
      await world.value(leader.transferLeadership(follower.id));
      copies.push(await world.value(send(leader)));
      assertEquals(copies.map(({ result }) => result), [1, 1, 1]);
      assertEquals(await world.value(leader.read(null)), ["1:a"]);
    }));

  it("does not execute a request of a cleared client", () =>
    withTrio({}, async ({ leader, world }) => {
      await world.value(leader.propose("a"));
      const cleared = leader.clearClient("client");
      const late = leader.session("client").propose("b", { sequence: 1 });
      assertEquals((await expectFailure(world, late)).code, "sessionExpired");
      await world.value(Promise.all([cleared, leader.propose("c")]));
      assertEquals(await world.value(leader.read(null)), ["1:a", "2:c"]);
    }));

  it("keeps the sequence of a refused request free for a retry", () =>
    withTrio({}, async ({ follower, machines, world }) => {
      const send = () =>
        follower.session("client").propose("new", { sequence: 1 });
      for (const machine of machines) machine.unknown = ["new"];
      const { code, message, outcome } = await expectFailure(world, send());
      assertEquals(
        [code, outcome, message],
        ["unsupported", "notAppended", "Unknown command new"],
      );
      for (const machine of machines) machine.unknown = [];
      assertEquals((await world.value(send())).result, 1);
    }));

  it("does not report a refusal that is based on an uncommitted write", () =>
    withTrio({}, async ({ leader, members, world }) => {
      isolate(world, leader);
      const lost = new AbortController();
      watch(leader.propose("a", { signal: lost.signal }));
      const second = watch(leader.propose("a"));
      await world.settle();
      lost.abort();
      await world.leader(members.filter((member) => member !== leader));
      assertEquals(second().type, "pending");
      world.network.heal();
      assertEquals((await world.value(second)).result, 1);
    }));

  it("executes a request again after another leader has replaced its effect", () =>
    withTrio({}, async ({ leader, members, world }) => {
      isolate(world, leader);
      const replaced = watch(leader.propose("old"));
      const next = await world.leader(members.filter((one) => one !== leader));
      await world.value(next.propose("new"));
      world.network.heal();
      await world.value(replaced);
      assertEquals(await world.value(next.read(null)), ["1:new", "2:old"]);
    }));

  for (
    const [request, code] of [
      ["bug", "machineFailed"],
      ["5000", "tooLarge"],
    ] as const
  ) {
    it(`fails only its own call with ${code}, and forgets the writes of that call`, () =>
      withTrio(
        { limits: { maxEntryBytes: 1_000 } },
        async ({ follower, world }) => {
          const before = follower.propose("a");
          const failed = follower.propose(request);
          const after = follower.propose("b");
          const error = await expectFailure(world, failed);
          assertEquals([error.code, error.outcome], [code, "notAppended"]);
          await world.value(Promise.all([before, after]));
          assertEquals(await world.value(follower.read(null)), ["1:a", "2:b"]);
        },
      ));
  }

  it("defers small requests whose effects exceed the limit together", () =>
    withTrio(
      { limits: { maxEntryBytes: 1_000 } },
      async ({ follower, world }) => {
        const calls = ["601", "602", "603", "604"].map((one) =>
          follower.propose(one)
        );
        const committed = await world.value(Promise.all(calls));
        assertEquals(committed.map(({ result }) => result), [1, 2, 3, 4]);
        const first = committed[0]?.index ?? 0;
        // Two entries without an effect lie between the two halves.
        assertEquals(committed.map(({ index }) => index - first), [0, 1, 4, 5]);
      },
    ));

  it("holds a forwarded request until the leader can fork, without waiting for a tick", () =>
    withTrio({}, async ({ follower, leader, world }) => {
      world.network.drop = ({ envelopes }) =>
        envelopes.some(({ message }) => message.type === "appendEntries");
      await world.value(leader.transferLeadership(follower.id));
      const held = watch(leader.propose("a"));
      await world.advance(100);
      assertEquals(
        follower.status().lastIndex,
        follower.status().commitIndex + 1,
      );
      const proposed: number[] = [];
      world.network.drop = ({ envelopes }) => {
        for (const { message } of envelopes) {
          if (message.type === "propose") proposed.push(message.from);
        }
        return false;
      };
      assertEquals((await world.value(held)).result, 1);
      assertEquals(proposed, []);
    }));

  it("does not delay the commit notice of a request that it has held", () =>
    withTrio({}, async ({ follower, leader, world }) => {
      for (const { disk } of world.places) disk.hold = true;
      // The bug discards the fork, and the next one needs "a" to be applied.
      for (const line of ["a", "bug"]) watch(leader.propose(line));
      await world.settle();
      const held = watch(follower.propose("b"));
      await world.settle();
      for (const { disk } of world.places) disk.release();
      await world.settle();
      assertEquals(held().type, "resolved");
    }));

  it("refuses forwarded requests when too many are held, and the sender can try again", () =>
    withTrio(
      { limits: { maxPendingCount: 2 } },
      async ({ follower, leader, members, world }) => {
        world.network.drop = ({ envelopes }) =>
          envelopes.some(({ message }) => message.type === "appendEntries");
        await world.value(leader.transferLeadership(follower.id));
        await world.advance(100);
        const third = members.find((one) => one !== leader && one !== follower);
        assert(third !== undefined);
        const held = watch(fulfilled(leader.proposeAll(["a", "b"])));
        await world.settle();
        const { code, outcome } = await expectFailure(
          world,
          third.propose("c"),
        );
        assertEquals([code, outcome], ["overloaded", "notAppended"]);
        world.network.drop = () => false;
        await world.value(held);
        assertEquals((await world.value(third.propose("c"))).result, 3);
      },
    ));

  it("stops a member without fork() instead of applying an effect as a command", () =>
    withTrio({}, async ({ follower, leader, world }) => {
      await world.value(leader.propose("a"));
      const plain = await world.restart(follower.id, new Journal());
      const { code, message } = await world.value(plain.closed);
      assertEquals(code, "unsupportedFormat");
      assertStringIncludes(
        message,
        "written by a machine from defineMachine()",
      );
    }));

  it("refuses a snapshot written by a machine without fork()", () =>
    withWorld(1, async (world) => {
      const { leader } = await world.ledGroup();
      await world.value(leader.propose("a"));
      await world.value(leader.snapshot());
      await assertRejects(
        () => world.restart(1, new NumberedJournal()),
        RaftError,
        "written by a machine class",
      );
    }));

  it("refuses a log written by a machine without fork()", () =>
    withWorld(1, async (world) => {
      const { leader } = await world.ledGroup();
      await world.value(leader.propose("a"));
      const forking = await world.restart(1, new NumberedJournal());
      const { code, message } = await world.value(forking.closed);
      assertEquals(code, "unsupportedFormat");
      assertStringIncludes(message, "written by a machine class");
    }));
});
