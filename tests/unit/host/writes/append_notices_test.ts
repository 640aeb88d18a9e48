/** Tests of the option `onAppended` of proposals. */
import { describe, it } from "node:test";
import {
  assert,
  assertEquals,
  assertRejects,
  assertStrictEquals,
} from "@std/assert";
import type { FakeFrame } from "../../../support/host/fake_network.ts";
import {
  codeAndOutcome,
  fulfilled,
  isolate,
  lose,
} from "../../../support/host/outcomes.ts";
import {
  type TestGroup,
  watch,
  withGroup,
  withWorld,
} from "../../../support/host/world.ts";

interface Place {
  readonly index: number;
  readonly term: number;
}

/** Proposes a command and collects the calls of `onAppended`. */
function proposeWatched(member: TestGroup, line: string, timeoutMs = 9_000) {
  const appended: Place[] = [];
  const onAppended = (entry: Place) => void appended.push(entry);
  return { appended, result: member.propose(line, { onAppended, timeoutMs }) };
}

describe("onAppended", () => {
  it("reports the index and term on the leader before the command commits", () =>
    withGroup(3, async ({ world, leader }) => {
      isolate(world, leader);
      const { appended, result } = proposeWatched(leader, "a");
      const state = watch(result);
      await world.settle();
      const { commitIndex, lastIndex, term } = leader.status();
      assertEquals(appended, [{ index: lastIndex, term }]);
      assertEquals([state().type, commitIndex], ["pending", lastIndex - 1]);
    }));

  it("is called once on a follower, before the call resolves", () =>
    withGroup(3, async ({ world, follower }) => {
      const { appended, result } = proposeWatched(follower, "a");
      const before = result.then(() => [...appended]);
      const { index, term } = await world.value(result);
      assertEquals(await before, [{ index, term }]);
      await world.advance(1_000);
      assertEquals(appended.length, 1);
    }));

  it("is called before the call resolves, and only once, if the leader's response is late", () =>
    withGroup(3, async ({ world, leader, follower }) => {
      lose(world, leader, "proposeResponse");
      const { drop } = world.network;
      const lost: FakeFrame[] = [];
      world.network.drop = (frame) => drop(frame) && lost.push(frame) > 0;
      const { appended, result } = proposeWatched(follower, "a");
      const before = result.then(() => [...appended]);
      const { index, term } = await world.value(result);
      assertEquals(await before, [{ index, term }]);
      world.network.heal();
      for (const { envelopes, from, to } of lost) {
        world.network.inject(from, to, envelopes);
      }
      await world.settle();
      assertEquals(appended, [{ index, term }]);
    }));

  it("is called again if the entry of another leader replaces the command", () =>
    withGroup(3, async ({ world, members, leader: old }) => {
      isolate(world, old);
      const { appended, result } = proposeWatched(old, "a");
      await world.advance(100);
      const first = { ...appended[0] };
      await world.leader(members.filter((member) => member !== old));
      world.network.heal();
      const { index, term } = await world.value(result);
      assertEquals(appended, [first, { index, term }]);
      assert(term > (first.term ?? Infinity));
    }));

  it("is not called if no leader has appended the command", () =>
    withWorld(3, async (world) => {
      const member = await world.member(1);
      const { appended, result } = proposeWatched(member, "a", 900);
      assertEquals(codeAndOutcome(await world.error(result))[1], "notAppended");
      assertEquals(appended, []);
    }));

  it("is called for each command of a batch, in order", () =>
    withGroup(3, async ({ world, follower }) => {
      const appended: Place[] = [];
      const onAppended = (entry: Place) => void appended.push(entry);
      const results = await world.value(
        fulfilled(follower.proposeAll(["a", "b", "c"], { onAppended })),
      );
      assertEquals(
        appended,
        results.map(({ index, term }) => ({ index, term })),
      );
    }));

  it("is called for each copy of a command that a session sends", () =>
    withGroup(3, async ({ world, leader: old }) => {
      isolate(world, old);
      const appended: Place[] = [];
      const onAppended = (entry: Place) => void appended.push(entry);
      const session = old.session("client");
      const result = session.propose("a", { sequence: 0, onAppended });
      // The session sends the command again after two seconds.
      await world.advance(2_500);
      const [first] = appended;
      world.network.heal();
      const { index, term } = await world.value(result);
      assertEquals(appended, [first, { index, term }]);
      assertEquals(await world.value(old.read(null)), ["a"]);
    }));

  it("can propose another command", () =>
    withWorld(1, async (world) => {
      const member = await world.member(1);
      const more: Promise<unknown>[] = [];
      const onAppended = () => void more.push(member.propose("b"));
      await world.value(member.propose("a", { onAppended }));
      await world.value(Promise.all(more));
      assertEquals(await world.value(member.read(null)), ["a", "b"]);
    }));

  it("makes the call reject if it throws, but the command is applied", () =>
    withWorld(1, async (world) => {
      const member = await world.member(1);
      const thrown = new Error("not on Sundays");
      const onAppended = () => {
        throw thrown;
      };
      const error = await world.error(member.propose("a", { onAppended }));
      assertStrictEquals(error, thrown);
      assertEquals(await world.value(member.read(null)), ["a"]);
      assertEquals(member.pendingCount, 0);
    }));

  it("makes the call reject if it returns a promise that rejects", () =>
    withWorld(1, async (world) => {
      const member = await world.member(1);
      const thrown = new Error("not on Sundays");
      const onAppended = () => Promise.reject(thrown);
      const error = await world.error(member.propose("a", { onAppended }));
      assertStrictEquals(error, thrown);
    }));

  it("must be a function", () =>
    withWorld(1, async (world) => {
      const member = await world.member(1);
      const options = { onAppended: "log" } as unknown as object;
      for (
        const propose of [
          () => member.propose("a", options),
          () => fulfilled(member.proposeAll(["a"], options)),
          () => member.session("client").propose("a", options),
        ]
      ) {
        await assertRejects(
          propose,
          TypeError,
          'onAppended is "log" (a string), expected a function',
        );
      }
    }));
});
