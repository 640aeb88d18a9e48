import { describe, it } from "node:test";
import {
  assert,
  assertEquals,
  assertInstanceOf,
  assertMatch,
  assertStrictEquals,
  assertStringIncludes,
} from "@std/assert";
import { RaftError } from "../../../../src/contracts/errors.ts";
import type { Envelope } from "../../../../src/contracts/transport.ts";
import { Journal } from "../../../support/host/machines.ts";
import {
  addressOf,
  lines,
  watch,
  withGroup,
  withWorld,
} from "../../../support/host/world.ts";
import {
  codeAndOutcome,
  fulfilled,
  isolate,
  lose,
} from "../../../support/host/outcomes.ts";

describe("propose() errors with the outcome notAppended (H104)", () => {
  it("invalidCommand: the machine's schema refuses the command", () =>
    withWorld(1, async (world) => {
      const member = await world.member(1);
      const wrong: unknown = 7;
      const error = await world.error(member.propose(wrong as string));
      assertEquals(codeAndOutcome(error), ["invalidCommand", "notAppended"]);
      assertEquals(member.pendingCount, 0);
    }));

  it("tooLarge: the command exceeds the maximum entry size", () =>
    withWorld(1, async (world) => {
      const member = await world.member(1, new Journal(), {
        limits: { maxEntryBytes: 100 },
      });
      const error = await world.error(member.propose("x".repeat(200)));
      assertEquals(codeAndOutcome(error), ["tooLarge", "notAppended"]);
      assertMatch(
        `${error}`,
        /: the command has at least 2\d\d bytes, over the limit of 100 bytes \(maxEntryBytes\)$/,
      );
    }));

  it("overloaded: too many proposals are waiting (H36)", () =>
    withWorld(1, async (world) => {
      const member = await world.member(1, new Journal(), {
        limits: { maxPendingCount: 3 },
      });
      const taken = ["a", "b", "c"].map((line) => member.propose(line));
      const error = await world.error(member.propose("d"));
      assertEquals(codeAndOutcome(error), ["overloaded", "notAppended"]);
      await world.value(Promise.all(taken));
      assertEquals((await world.value(member.propose("e"))).result, 4);
    }));

  it("overloaded: too many bytes are waiting (H36)", () =>
    withWorld(1, async (world) => {
      const member = await world.member(1, new Journal(), {
        limits: { maxPendingBytes: 150 },
      });
      const taken = member.propose("x".repeat(100));
      const error = await world.error(member.propose("y".repeat(100)));
      assertEquals(codeAndOutcome(error), ["overloaded", "notAppended"]);
      await world.value(taken);
      // The bytes of settled proposals no longer count toward the limit.
      const two = ["x", "y"].map((line) => member.propose(line.repeat(50)));
      await world.value(Promise.all(two));
    }));

  it("noLeader: the group has no leader before the deadline, and the error names failing connections", () =>
    withWorld(3, async (world) => {
      const member = await world.member(1);
      const reason = "the deployment is shop, expected bank";
      const state = { type: "handshakeRefused", reason } as const;
      world.network.peerState(addressOf(1), addressOf(2), state);
      const error = await world.error(member.propose("a", { timeoutMs: 900 }));
      assertEquals(codeAndOutcome(error), ["noLeader", "notAppended"]);
      assertStringIncludes(String(error), `${addressOf(2)}: ${reason}`);
    }));

  it("notLeader: `forward` is false on a follower, and the error names the leader", () =>
    withGroup(3, async ({ world, leader, follower }) => {
      const error = await world.error(
        follower.propose("a", { forward: false }),
      );
      assertEquals(codeAndOutcome(error), ["notLeader", "notAppended"]);
      assertInstanceOf(error, RaftError);
      assertEquals(error.leader, leader.id);
    }));

  it("stopped: the member stops while the proposal is queued", () =>
    withWorld(3, async (world) => {
      const member = await world.member(1);
      const proposal = watch(member.propose("a"));
      await world.value(member.stop());
      const state = proposal();
      assert(state.type === "rejected");
      assertEquals(codeAndOutcome(state.error), ["stopped", "notAppended"]);
    }));

  it("stopped: the member has already stopped", () =>
    withWorld(1, async (world) => {
      const member = await world.member(1);
      await world.value(member.stop());
      assertEquals(
        codeAndOutcome(await world.error(member.propose("a"))),
        ["stopped", "notAppended"],
      );
    }));
});

describe("propose()", () => {
  it("retries if the queue to the leader is full", () =>
    withGroup(3, async ({ world, leader, follower }) => {
      const { address } = world.place(leader.id);
      world.network.full.add(address);
      const proposal = follower.propose("a");
      await world.advance(100);
      world.network.full.delete(address);
      assertEquals((await world.value(proposal)).result, 1);
      await world.advance(200);
      assertEquals(await world.value(leader.read(null)), ["a"]);
    }));

  it("rejects with a RangeError if the timeout is invalid", () =>
    withWorld(1, async (world) => {
      const member = await world.member(1);
      for (const timeoutMs of [0, -1, NaN]) {
        const error = await world.error(member.propose("a", { timeoutMs }));
        assertInstanceOf(error, RangeError);
      }
      assertEquals(member.pendingCount, 0);
    }));
});

describe("propose() errors with the outcome unknown (H104)", () => {
  it("timeout: the leader has appended the command but reaches no other member", () =>
    withWorld(3, async (world) => {
      const { leader } = await world.ledGroup({
        tuning: { checkQuorum: false },
      });
      isolate(world, leader);
      const error = await world.error(
        leader.propose("maybe", { timeoutMs: 300 }),
      );
      assertEquals(codeAndOutcome(error), ["timeout", "unknown"]);
      assertEquals(leader.pendingCount, 0);
    }));

  it("timeout: the command is applied after the call was rejected", () =>
    withWorld(3, async (world) => {
      const { leader } = await world.ledGroup({
        tuning: { checkQuorum: false },
      });
      isolate(world, leader);
      await world.error(leader.propose("maybe", { timeoutMs: 300 }));
      world.network.heal();
      await world.advance(1_000);
      assertEquals(await world.value(leader.read(null)), ["maybe"]);
    }));

  it("timeout: a forwarded command is lost, and the follower does not send it again (H102)", () =>
    withGroup(3, async ({ world, leader, follower }) => {
      lose(world, follower, "propose");
      const proposal = watch(follower.propose("lost", { timeoutMs: 3_000 }));
      await world.settle();
      world.network.heal();
      await world.advance(4_000);
      const state = proposal();
      assert(state.type === "rejected");
      assertEquals(codeAndOutcome(state.error), ["timeout", "unknown"]);
      assertEquals(await world.value(leader.read(null)), []);
    }));

  it("leadershipLost: reported as soon as the leader exits without responding", () =>
    withGroup(3, async ({ world, leader, follower }) => {
      isolate(world, leader);
      const proposal = watch(follower.propose("a"));
      await world.settle();
      assertEquals(proposal().type, "pending");
      const [from, to] = [follower.id, leader.id].map(addressOf);
      const reason = "refused";
      const state = { type: "unreachable", reason, refused: true } as const;
      world.network.peerState(from ?? "", to ?? "", state);
      await world.settle();
      const ended = proposal();
      assert(ended.type === "rejected");
      assertEquals(codeAndOutcome(ended.error), ["leadershipLost", "unknown"]);
    }));

  it("stopped: the member stops after it has appended the command", () =>
    withGroup(3, async ({ world, leader }) => {
      isolate(world, leader);
      const proposal = watch(leader.propose("a"));
      await world.advance(100);
      await world.value(leader.stop());
      const state = proposal();
      assert(state.type === "rejected");
      assertEquals(codeAndOutcome(state.error), ["stopped", "unknown"]);
    }));
});

describe("a forwarded proposal", () => {
  it("is not applied again if a duplicate arrives after a restart of the group (H102)", () =>
    withWorld(3, async (world) => {
      const { members, leader, follower } = await world.ledGroup();
      const forwarded: Envelope[] = [];
      world.network.onSend = ({ envelopes }) => {
        const proposals = envelopes.filter(({ message }) =>
          message.type === "propose"
        );
        forwarded.push(...proposals);
      };
      await world.value(follower.propose("once"));
      const { id } = leader;
      await world.value(leader.stop());
      const again = await world.member(id, new Journal());
      const others = members.filter((member) => member !== leader);
      const next = await world.leader([again, ...others]);
      if (next !== again) await world.value(next.transferLeadership(id));
      const [from, to] = [follower.id, id].map(addressOf);
      world.network.inject(from ?? "", to ?? "", forwarded);
      await world.advance(1_000);
      assertEquals(forwarded.length, 1);
      assertEquals(again.status().role, "leader");
      assertEquals(await world.value(again.read(null)), ["once"]);
    }));

  it("is not applied again if a duplicate arrives after the sender's group has restarted (H102)", () =>
    withGroup(3, async ({ world, leader, follower }) => {
      await world.value(follower.propose("before"));
      await world.value(follower.stop());
      const again = await world.member(follower.id, new Journal());
      await world.value(again.propose("after"));
      // The hosts and their connections have kept running.
      const duplicates = world.network.sent
        .flatMap(({ envelopes }) => envelopes)
        .filter(({ message }) => message.type === "propose");
      assertEquals(duplicates.length, 2);
      const [from, to] = [addressOf(follower.id), addressOf(leader.id)];
      world.network.inject(from, to, duplicates);
      await world.settle();
      assertEquals(await world.value(leader.read(null)), ["before", "after"]);
    }));

  it("gets its result even if the response is lost", () =>
    withGroup(3, async ({ world, leader, follower }) => {
      lose(world, leader, "proposeResponse");
      const one = await world.value(follower.propose("a"));
      const batch = await world.value(
        fulfilled(follower.proposeAll(["b", "c"])),
      );
      assertEquals([one, ...batch].map(({ result }) => result), [1, 2, 3]);
      assertEquals(await world.value(leader.read(null)), ["a", "b", "c"]);
    }));

  it("is sent to the next leader if the deposed leader has not committed it", () =>
    withGroup(3, async ({ world, leader, follower }) => {
      isolate(world, leader);
      await world.value(
        fulfilled(follower.proposeAll(["a", "b"], { timeoutMs: 60_000 })),
      );
      assertEquals(await world.value(follower.read(null)), ["a", "b"]);
    }));

  it("is not appended if it reaches its leader in a later term (H102)", () =>
    withGroup(3, async ({ world, members, leader, follower }) => {
      lose(world, follower, "propose");
      const proposal = follower.propose("once", { timeoutMs: 60_000 });
      await world.settle();
      world.network.heal();
      const late = world.network.sent.flatMap(({ envelopes }) => envelopes)
        .filter(({ message }) => message.type === "propose");
      await world.value(leader.transferLeadership(follower.id));
      await world.value(proposal);
      await world.value(follower.transferLeadership(leader.id));
      assertStrictEquals(await world.leader(members), leader);
      world.network.inject(addressOf(follower.id), addressOf(leader.id), late);
      await world.advance(1_000);
      assertEquals(late.length, 1);
      assertEquals(await world.value(leader.read(null)), ["once"]);
    }));

  it("has the same maximum size as a proposal on the leader", () =>
    withWorld(3, async (world) => {
      const members = await world.group({ limits: { maxEntryBytes: 100 } });
      await world.leader(members);
      for (const member of members) {
        // The entry needs 3 bytes for the heads of its array and its text.
        await world.value(member.propose("x".repeat(97)));
        const error = await world.error(member.propose("x".repeat(98)));
        assertEquals(codeAndOutcome(error), ["tooLarge", "notAppended"]);
      }
    }));

  it("is appended even if it arrives after a later proposal, but only once", () =>
    withGroup(3, async ({ world, leader, follower }) => {
      const [from, to] = [follower, leader].map(({ id }) =>
        world.place(id).address
      );
      lose(world, follower, "propose");
      const slow = watch(follower.propose("slow"));
      await world.settle();
      world.network.heal();
      await world.value(follower.propose("fast"));
      // The network dropped this proposal. The test delivers it now, twice.
      const late = world.network.sent.flatMap(({ envelopes }) => envelopes)
        .filter(({ message }) => message.type === "propose").slice(0, 1);
      for (let time = 0; time < 2; time++) {
        world.network.inject(from ?? "", to ?? "", late);
        await world.settle();
      }
      assertEquals(slow().type, "resolved");
      assertEquals(await world.value(leader.read(null)), ["fast", "slow"]);
    }));

  it("is appended once even if the network duplicates all messages", () =>
    withGroup(3, async ({ world, leader, follower }) => {
      let count = 0;
      world.network.drop = (frame) => {
        const twice = frame.envelopes.filter(({ message }) =>
          message.type === "propose" || message.type === "proposeResponse"
        );
        if (twice.length > 0 && count++ < 20) {
          world.network.inject(frame.from, frame.to, twice);
        }
        return false;
      };
      assertEquals((await world.value(follower.propose("a"))).result, 1);
      assertEquals((await world.value(follower.propose("b"))).result, 2);
      assertEquals(await world.value(leader.read(null)), ["a", "b"]);
    }));
});

describe("AbortSignal", () => {
  it("ends the wait with the signal's reason, but does not cancel the proposal", () =>
    withWorld(3, async (world) => {
      const { leader } = await world.ledGroup({
        tuning: { checkQuorum: false },
      });
      isolate(world, leader);
      const controller = new AbortController();
      const proposal = watch(
        leader.propose("a", { signal: controller.signal }),
      );
      await world.advance(100);
      const reason = new Error("changed my mind");
      controller.abort(reason);
      await world.settle();
      const state = proposal();
      assert(state.type === "rejected");
      assertStrictEquals(state.error, reason);
      assertEquals(leader.pendingCount, 0);
      world.network.heal();
      await world.advance(1_000);
      assertEquals(await world.value(leader.read(null)), ["a"]);
    }));

  it("removes a proposal that is still queued", () =>
    withWorld(3, async (world) => {
      const first = await world.member(1);
      const controller = new AbortController();
      const proposal = watch(first.propose("a", { signal: controller.signal }));
      await world.advance(100);
      controller.abort();
      await world.settle();
      assertEquals(proposal().type, "rejected");
      const members = [first, await world.member(2), await world.member(3)];
      await world.leader(members);
      assertEquals(await world.value(first.read(null)), []);
    }));

  it("rejects immediately if already aborted, and has no effect after the call is settled", () =>
    withGroup(1, async ({ world, leader: member }) => {
      const gone = AbortSignal.abort(new Error("gone"));
      const error = await world.error(member.propose("a", { signal: gone }));
      assertStrictEquals(error, gone.reason);
      await world.error(member.read(null, { signal: gone }));
      const controller = new AbortController();
      const { signal } = controller;
      await world.value(member.propose("b", { signal }));
      await world.value(member.read(null, { signal }));
      controller.abort();
      await world.settle();
      assertEquals(await world.value(member.read(null)), ["b"]);
    }));

  it("has one listener for all calls that share the signal, until the last call ends", () =>
    withWorld(3, async (world) => {
      const member = await world.member(1);
      const controller = new AbortController();
      const { signal } = controller;
      const count = countListeners(signal);
      const commands = lines("a", 100);
      const states = [
        ...commands.map((line) => watch(member.propose(line, { signal }))),
        watch(
          fulfilled(member.proposeAll(commands, { signal, timeoutMs: 60_000 })),
        ),
        watch(member.read(null, { signal, timeoutMs: 60_000 })),
      ];
      const stream = member.events({ signal })[Symbol.asyncIterator]();
      assertEquals(count(), { added: 1, removed: 0 });
      const others = [await world.member(2), await world.member(3)];
      await world.leader([member, ...others]);
      await world.value(member.read(null));
      for (const state of states) assertEquals(state().type, "resolved");
      assertEquals(count(), { added: 1, removed: 0 });
      await stream.return?.();
      assertEquals(count(), { added: 1, removed: 1 });
      const proposal = watch(member.propose("b", { signal }));
      controller.abort("enough");
      await world.settle();
      assertEquals(proposal(), { type: "rejected", error: "enough" });
      assertEquals(count(), { added: 2, removed: 2 });
    }));

  it("also ends reads and leadership transfers", () =>
    withWorld(3, async (world) => {
      const member = await world.member(1);
      const controller = new AbortController();
      const { signal } = controller;
      const states = [
        watch(member.read(null, { signal })),
        watch(member.transferLeadership(2, { signal })),
      ];
      await world.advance(100);
      const reason = new Error("enough");
      controller.abort(reason);
      await world.settle();
      for (const state of states) {
        assertEquals(state(), { type: "rejected", error: reason });
      }
      assertEquals(member.pendingCount, 0);
    }));
});

/** Counts the calls that add and remove listeners of a signal. */
function countListeners(
  signal: AbortSignal,
): () => { readonly added: number; readonly removed: number } {
  let added = 0;
  let removed = 0;
  const add = signal.addEventListener.bind(signal);
  const remove = signal.removeEventListener.bind(signal);
  signal.addEventListener = (...args: Parameters<typeof add>) => {
    added++;
    add(...args);
  };
  signal.removeEventListener = (...args: Parameters<typeof remove>) => {
    removed++;
    remove(...args);
  };
  return () => ({ added, removed });
}
