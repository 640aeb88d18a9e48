import { describe, it } from "node:test";
import {
  assert,
  assertEquals,
  assertInstanceOf,
  assertNotEquals,
  assertRejects,
} from "@std/assert";
import { RaftError } from "../../../../src/contracts/errors.ts";
import type {
  CommittedCommand,
  Schema,
} from "../../../../src/contracts/state_machine.ts";
import { Journal } from "../../../support/host/machines.ts";
import {
  lines,
  type TestGroup,
  watch,
  withGroup,
  withWorld,
} from "../../../support/host/world.ts";
import {
  codeAndOutcome,
  isolate,
  leaderAndFollower,
  lose,
} from "../../../support/host/outcomes.ts";

describe("Session.propose()", () => {
  it("returns the first result again for a retried sequence number", () =>
    withGroup(3, async ({ world, leader, follower }) => {
      const session = leader.session("client");
      const first = await world.value(session.propose("a", { sequence: 0 }));
      const again = await world.value(
        follower.session("client").propose("a", { sequence: 0 }),
      );
      assertEquals([first.result, again.result], [1, 1]);
      assertEquals(await world.value(leader.read(null)), ["a"]);
    }));

  it("resolves a command's outcome after the leader fails (H102)", () =>
    withGroup(3, async ({ world, leader, follower }) => {
      lose(world, leader, "proposeResponse");
      const proposal = watch(follower.session("client").propose("a"));
      await world.settle();
      isolate(world, leader);
      const { result } = await world.value(proposal);
      assertEquals(result, 1);
      assertEquals(await world.value(follower.read(null)), ["a"]);
    }));

  it("resends the same bytes, even if the schema's output varies", () =>
    withWorld(3, async (world) => {
      const members = [
        await world.member(1, new NumberedJournal()),
        await world.member(2, new NumberedJournal()),
        await world.member(3, new NumberedJournal()),
      ];
      const [leader, follower] = await leaderAndFollower(world, members);
      lose(world, leader, "proposeResponse");
      const proposal = watch(follower.session("client").propose("a"));
      await world.settle();
      isolate(world, leader);
      await world.outcome(proposal);
      const lines = await world.value(follower.read(null));
      assertEquals(lines.length, 1, `applied: ${lines}`);
    }));

  it("numbers its commands itself, also for concurrent calls", () =>
    withWorld(1, async (world) => {
      const member = await world.member(1);
      const session = member.session("client");
      const all = await world.value(
        Promise.all(["a", "b", "c"].map((line) => session.propose(line))),
      );
      assertEquals(all.map(({ result }) => result), [1, 2, 3]);
    }));

  it("rejects at its deadline", () =>
    withWorld(3, async (world) => {
      const member = await world.member(1);
      const before = world.clock.now();
      const error = await world.error(
        member.session("client").propose("a", { timeoutMs: 5_000 }),
      );
      assertEquals(codeAndOutcome(error), ["noLeader", "notAppended"]);
      assert(world.clock.now() - before < 6_000);
    }));

  it("rejects with outcome `unknown` if one of its attempts is in a log (H104)", () =>
    withGroup(3, async ({ world, leader, follower }) => {
      isolate(world, leader);
      const proposal = watch(
        leader.session("client").propose("a", {
          sequence: 0,
          timeoutMs: 5_000,
        }),
      );
      const error = await world.error(proposal);
      assertEquals(codeAndOutcome(error), ["timeout", "unknown"]);
      assertEquals(leader.status().lastIndex, leader.status().commitIndex + 1);
      const repeat = follower.session("client").propose("a", { sequence: 0 });
      assertEquals((await world.value(repeat)).result, 1);
    }));

  it("rejects with notLeader on a follower with `forward: false`, and names the leader", () =>
    withGroup(3, async ({ world, leader, follower }) => {
      const options = { sequence: 7, forward: false };
      for (const chosen of [options, { forward: false }]) {
        const error = await world.error(
          follower.session("client").propose("a", chosen),
        );
        assertEquals(codeAndOutcome(error), ["notLeader", "notAppended"]);
        assertInstanceOf(error, RaftError);
        assertEquals(error.leader, leader.id);
      }
      assertEquals(await world.value(leader.read(null)), []);
      const there = leader.session("client").propose("a", options);
      assertEquals((await world.value(there)).result, 1);
    }));

  it("refuses an invalid client id", () =>
    withWorld(1, async (world) => {
      const member = await world.member(1);
      const error = await world.error(member.session("").propose("a"));
      assertEquals(codeAndOutcome(error), ["invalidCommand", "notAppended"]);
    }));
});

describe("a session", () => {
  it("returns the result of a command that commits more slowly than the resend timeout", () =>
    withGroup(3, async ({ world, leader, follower }) => {
      const sessions = [leader.session(), follower.session()];
      await world.value(Promise.all(sessions.map((one) => one.propose("a"))));
      const { lastIndex } = leader.status();
      const disks = world.places.filter((_, at) => at + 1 !== leader.id)
        .map(({ disk }) => disk);
      for (const disk of disks) disk.hold = true;
      const states = sessions.map((session) => watch(session.propose("b")));
      const types = () => states.map((state) => state().type);
      await world.advance(5_000);
      assertEquals(types(), ["pending", "pending"]);
      for (const disk of disks) disk.release();
      await world.until(
        "both calls are settled",
        () => !types().includes("pending"),
      );
      assertEquals(types(), ["resolved", "resolved"]);
      // The leader has appended each command only once.
      assertEquals(leader.status().lastIndex, lastIndex + 2);
    }));

  it("resends a command whose response is lost, without blocking later commands", () =>
    withWorld(3, async (world) => {
      const sessions = { maxResultsPerClient: 4 };
      const members = await world.group({ sessions });
      const [leader, follower] = await leaderAndFollower(world, members);
      const session = follower.session();
      await world.value(session.propose("first"));
      lose(world, leader, "proposeResponse");
      const lost = watch(session.propose("lost"));
      await world.settle();
      world.network.heal();
      const later = lines("later", 20).map((line) =>
        watch(session.propose(line))
      );
      await world.until(
        "all calls are settled",
        () => [lost, ...later].every((state) => state().type !== "pending"),
      );
      const results = [lost, ...later].map((state) => state().type);
      assertEquals(new Set(results), new Set(["resolved"]));
      assertEquals((await world.value(leader.read(null))).length, 22);
    }));

  it("rejects a command whose deadline passes while it waits for earlier commands", () =>
    withWorld(3, async (world) => {
      const sessions = { maxResultsPerClient: 1 };
      const members = await world.group({ sessions });
      const [leader] = await leaderAndFollower(world, members);
      const session = leader.session();
      await world.value(session.propose("first"));
      for (const { disk } of world.places) disk.hold = true;
      const first = session.propose("a");
      const controller = new AbortController();
      const { signal } = controller;
      const aborted = watch(session.propose("b", { signal }));
      const late = session.propose("c", { timeoutMs: 500 });
      const last = session.propose("d");
      assertEquals(codeAndOutcome(await world.error(late)), [
        "timeout",
        "notAppended",
      ]);
      controller.abort("enough");
      await world.settle();
      assertEquals(aborted(), { type: "rejected", error: "enough" });
      for (const { disk } of world.places) disk.release();
      await world.value(Promise.all([first, last]));
      assertEquals(await world.value(leader.read(null)), ["first", "a", "d"]);
    }));

  it("refuses further commands if too many wait for earlier ones", () =>
    withWorld(1, async (world) => {
      const member = await world.member(1, new Journal(), {
        sessions: { maxResultsPerClient: 1 },
        limits: { maxPendingCount: 3 },
      });
      const session = member.session();
      await world.value(session.propose("first"));
      const { disk } = world.place(1);
      disk.hold = true;
      const accepted = ["a", "b", "c"].map((line) => session.propose(line));
      await world.settle();
      for (const refused of [session.propose("d"), member.propose("d")]) {
        const error = await world.error(refused);
        assertEquals(codeAndOutcome(error), ["overloaded", "notAppended"]);
      }
      disk.release();
      await world.value(Promise.all(accepted));
      await world.value(session.propose("e"));
      const applied = await world.value(member.read(null));
      assertEquals(applied, ["first", "a", "b", "c", "e"]);
    }));

  it("checks the signal of a command that must wait for earlier ones", () =>
    withWorld(1, async (world) => {
      const sessions = { maxResultsPerClient: 1 };
      const member = await world.member(1, new Journal(), { sessions });
      const session = member.session();
      await world.value(session.propose("first"));
      const { disk } = world.place(1);
      disk.hold = true;
      const first = session.propose("a");
      await world.settle();
      const signal = AbortSignal.abort("enough");
      const aborted = watch(session.propose("b", { signal }));
      const wrong = watch(
        Reflect.apply(session.propose, session, ["c", { signal: "stop" }]),
      );
      await world.settle();
      assertEquals(aborted(), { type: "rejected", error: "enough" });
      const state = wrong();
      assert(state.type === "rejected");
      assertInstanceOf(state.error, TypeError);
      disk.release();
      await world.value(first);
      await world.value(session.propose("d"));
      assertEquals(await world.value(member.read(null)), ["first", "a", "d"]);
    }));

  for (const chooser of ["session", "caller"]) {
    it(`applies the first commands of a group in order if the ${chooser} chooses the sequences`, () =>
      withWorld(1, async (world) => {
        const sessions = { maxResultsPerClient: 4 };
        const member = await world.member(1, new Journal(), { sessions });
        const session = member.session();
        const all = lines("line", 10);
        const calls = all.map((line, position) => {
          const options = chooser === "caller" ? { sequence: position } : {};
          return session.propose(line, options);
        });
        await world.value(Promise.all(calls));
        assertEquals(await world.value(member.read(null)), all);
      }));
  }
});

describe("a reopened session", () => {
  it("never confuses its own sequences with those of other sessions", () =>
    withGroup(3, async ({ world, leader, follower }) => {
      await world.value(leader.session("till").propose("a"));
      await world.value(follower.session("till").propose("a"));
      await world.value(leader.session("till").propose("a", { sequence: 0 }));
      assertEquals(await world.value(leader.read(null)), ["a", "a", "a"]);
    }));

  it("continues after a restart of the whole group", () =>
    withWorld(1, async (world) => {
      const first = await world.member(1);
      await world.value(first.session("till").propose("a"));
      const second = await world.restart(1);
      await world.value(second.session("till").propose("b"));
      assertEquals(await world.value(second.read(null)), ["a", "b"]);
    }));

  it("loses no command while other sessions with the same name are in use", () =>
    withGroup(3, async ({ world, members, leader }) => {
      const sessions = members.map((member) => member.session("till"));
      for (let round = 0; round < 3; round++) {
        const proposals = sessions.map((session) => session.propose("a"));
        await world.value(Promise.all(proposals));
      }
      assertEquals(
        await world.value(leader.read(null)),
        Array.from({ length: 9 }, () => "a"),
      );
    }));

  it("continues after another session with the same name has sent more commands", () =>
    withWorld(1, async (world) => {
      const sessions = { maxResultsPerClient: 4 };
      const member = await world.member(1, new Journal(), { sessions });
      const idle = member.session("till");
      await world.value(idle.propose("a"));
      const busy = member.session("till");
      for (const line of lines("busy", 9)) {
        await world.value(busy.propose(line));
      }
      assertEquals((await world.value(idle.propose("b"))).result, 11);
    }));

  it("refuses a different command with a used sequence number", () =>
    withWorld(1, async (world) => {
      const member = await world.member(1);
      await world.value(member.session("till").propose("a", { sequence: 0 }));
      const reused = member.session("till").propose("b", { sequence: 0 });
      assertEquals(codeAndOutcome(await world.error(reused)), [
        "sequenceReused",
        "notAppended",
      ]);
      assertEquals(await world.value(member.read(null)), ["a"]);
    }));

  it("accepts new commands but refuses retries after its eviction", () =>
    withWorld(1, async (world) => {
      const sessions = { maxClients: 1, maxRetiredClients: 0 };
      const member = await world.member(1, new Journal(), { sessions });
      const idle = member.session("idle");
      const { index } = await world.value(idle.propose("a"));
      const first = { sequence: 0, afterIndex: index };
      await world.value(member.session("till").propose("b", first));
      const other = await world.value(idle.propose("c"));
      const retry = member.session("till").propose("b", first);
      assertEquals(codeAndOutcome(await world.error(retry)), [
        "sessionExpired",
        "unknown",
      ]);
      const next = { sequence: 1, afterIndex: other.index };
      await world.value(member.session("till").propose("d", next));
      assertEquals(await world.value(member.read(null)), ["a", "b", "c", "d"]);
    }));
});

describe("an anonymous session", () => {
  it("gets a unique name", () =>
    withWorld(1, async (world) => {
      const member = await world.member(1);
      const sessions = [member.session(), member.session()];
      assertNotEquals(sessions[0]?.client, sessions[1]?.client);
      for (const session of sessions) {
        await world.value(session.propose("a"));
      }
      assertEquals(await world.value(member.read(null)), ["a", "a"]);
    }));
});

describe("an anonymous session on a lagging member", () => {
  it("is not mistaken for an evicted client", () =>
    withWorld(3, async (world) => {
      const sessions = { maxClients: 1, maxRetiredClients: 0 };
      const options = { sessions };
      const { leader: first } = await world.ledGroup({ ...options, count: 2 });
      const early = first.session();
      for (const line of ["a", "b", "c"]) {
        await world.value(first.session().propose(line));
      }
      const late = (await world.member(3, new Journal(), options)).session();
      await world.value(late.propose("d"));
      await world.value(early.propose("e"));
      const lines = await world.value(first.read(null));
      assertEquals(lines, ["a", "b", "c", "d", "e"]);
    }));
});

describe("session limits", () => {
  const sessions = { maxClients: 1, maxRetiredClients: 0 };

  it("apply to all members, even if only one member sets them in its options", () =>
    withWorld(3, async (world) => {
      const members = [
        await world.member(1, new Journal(), { sessions }),
        await world.member(2),
        await world.member(3),
      ];
      await world.leader(members);
      const [first] = members;
      assert(first !== undefined);
      for (const [sequence, client] of ["a", "b", "c"].entries()) {
        const options = { sequence };
        await world.value(first.session(client).propose(client, options));
      }
      for (const member of members) {
        const late = member.session("a").propose("a", { sequence: 0 });
        assertEquals(codeAndOutcome(await world.error(late)), [
          "sessionExpired",
          "unknown",
        ]);
      }
      await world.value(first.session("d").propose("d", { sequence: 2 }));
      await world.value(first.session().propose("e"));
      assertEquals(
        await world.value(first.read(null)),
        ["a", "b", "c", "d", "e"],
      );
    }));

  it("limit the total size of the results on all members", () =>
    withWorld(3, async (world) => {
      // Each result takes one byte.
      const options = { sessions: { maxResultBytes: 2 } };
      const members = [
        await world.member(1, new Journal(), options),
        await world.member(2),
        await world.member(3),
      ];
      await world.leader(members);
      const propose = (member: TestGroup | undefined, client: string) => {
        assert(member !== undefined);
        return member.session(client).propose(client, { sequence: 0 });
      };
      for (const client of ["a", "b", "c"]) {
        await world.value(propose(members[0], client));
      }
      for (const member of members) {
        const error = await world.error(propose(member, "a"));
        assertEquals(codeAndOutcome(error), ["sessionExpired", "unknown"]);
        assertEquals((await world.value(propose(member, "b"))).result, 2);
        assertEquals(await world.value(member.read(null)), ["a", "b", "c"]);
      }
    }));

  it("are validated when the group starts", () =>
    withWorld(1, async (world) => {
      const options = { sessions: { maxClients: 0 } };
      await assertRejects(
        () => world.member(1, new Journal(), options),
        RangeError,
        "maxClients is 0",
      );
    }));
});

describe("a machine with its own disk", () => {
  it("returns the first result of a command that is retried after a restart (H57)", () =>
    withWorld(1, async (world) => {
      const machine = new DurableJournal();
      const first = await world.member(1, machine);
      const options = { sequence: 0 };
      await world.value(first.propose("x"));
      const answer = await world.value(
        first.session("till").propose("a", options),
      );
      const second = await world.restart(1, machine);
      const again = await world.value(
        second.session("till").propose("a", options),
      );
      assertEquals([answer.result, again.result], [2, 2]);
      assertEquals(machine.lines, ["x", "a"]);
    }));

  it("returns the result of a command that is applied while the member stops", () =>
    withWorld(1, async (world) => {
      const machine = new DurableJournal();
      const member = await world.member(1, machine);
      await world.leader([member]);
      const proposal = member.session("till").propose("a", { sequence: 0 });
      const stopped = member.stop();
      assertEquals((await world.value(proposal)).result, 1);
      await world.value(stopped);
      assertEquals(machine.lines, ["a"]);
    }));

  it("loses a retried command's result if the member stopped before logging it", () =>
    withWorld(1, async (world) => {
      const machine = new DurableJournal();
      const { disk } = world.place(1);
      const first = await world.member(1, machine);
      const options = { sequence: 0 };
      machine.onApply = () => {
        disk.fail = true;
      };
      const applied = first.session("till").propose("a", options);
      assertEquals((await world.value(applied)).result, 1);

      disk.fail = false;
      machine.onApply = () => {};
      const second = await world.restart(1, machine);
      const again = second.session("till").propose("a", options);
      assertEquals(codeAndOutcome(await world.error(again)), [
        "sessionExpired",
        "unknown",
      ]);
      const next = second.session("till").propose("b");
      assertEquals((await world.value(next)).result, 2);
      assertEquals(machine.lines, ["a", "b"]);
    }));
});

/** A journal whose schema returns a different command each time. */
class NumberedJournal extends Journal {
  #parseCount = 0;
  override readonly command: Schema<string> = {
    parse: (input: unknown) => `${input} ${++this.#parseCount}`,
  };
}

/** A journal that survives a restart of its member. */
class DurableJournal extends Journal {
  appliedIndex = 0;
  onApply: () => void = () => {};

  override apply(entries: readonly CommittedCommand<string>[]) {
    this.appliedIndex = entries.at(-1)?.index ?? this.appliedIndex;
    this.onApply();
    return super.apply(entries);
  }
}

describe("clearClient()", () => {
  it("makes every member refuse the commands of the client, including commands of an open session", () =>
    withGroup(3, async ({ world, leader, follower }) => {
      const session = leader.session();
      const other = follower.session("other");
      await world.value(session.propose("a"));
      await world.value(other.propose("b"));
      await world.value(follower.clearClient(session.client));
      const { client } = session;
      for (const open of [session, follower.session(client)]) {
        const error = await world.error(open.propose("a"));
        assertEquals(codeAndOutcome(error)[0], "sessionExpired");
        const repeated = await world.error(open.propose("a", { sequence: 0 }));
        assertEquals(codeAndOutcome(repeated), ["sessionExpired", "unknown"]);
      }
      await world.value(other.propose("c"));
      await world.value(leader.session().propose("d"));
      assertEquals(await world.value(leader.read(null)), ["a", "b", "c", "d"]);
    }));

  it("refuses an invalid client id", () =>
    withWorld(1, async (world) => {
      const member = await world.member(1);
      const error = await world.error(member.clearClient("é"));
      assertEquals(codeAndOutcome(error), ["invalidCommand", "notAppended"]);
    }));

  it("rejects after the member has stopped", () =>
    withWorld(1, async (world) => {
      const member = await world.member(1);
      await world.value(member.stop());
      const error = await world.error(member.clearClient("client"));
      assertEquals(codeAndOutcome(error), ["stopped", "notAppended"]);
    }));
});
