import { describe, it } from "node:test";
import { assert, assertEquals, assertThrows } from "@std/assert";
import * as z from "zod";
import { formatCursor } from "../../../../src/codec/cursor.ts";
import { hashText } from "../../../../src/codec/hash.ts";
import { setInternals } from "../../../../src/contracts/machine_internals.ts";
import type { CommittedCommand } from "../../../../src/contracts/state_machine.ts";
import type { GroupOf } from "../../../../src/host/raft_group.ts";
import { assertMentions } from "../../../support/messages.ts";
import { FeedReader } from "../../../support/host/feeds.ts";
import { Journal } from "../../../support/host/machines.ts";
import {
  codeAndOutcome,
  fulfilled,
  isolate,
} from "../../../support/host/outcomes.ts";
import {
  type GroupSetup,
  type LedGroup,
  lines,
  memberAt,
  NOTHING_TRAILS,
  watch,
  withGroup,
  withWorld,
  write,
} from "../../../support/host/world.ts";
import { setEffects } from "../../../support/machines/effects.ts";

/** A journal with one event for each word of a line. */
class Words extends Journal {
  eventsOf(line: string): string[] {
    return line.match(/\w+/g) ?? [];
  }
}

class OnDisk extends Journal {
  appliedIndex = 0;
  override apply(entries: readonly CommittedCommand<string>[]) {
    this.appliedIndex = entries.at(-1)?.index ?? 0;
    return super.apply(entries);
  }
}

/** Runs a test with a group of `count` members whose machines are `Words`. */
function withWords(
  count: number,
  setup: GroupSetup,
  test: (group: LedGroup) => Promise<void>,
): Promise<void> {
  const machines = Array.from({ length: count }, () => new Words());
  return withWorld(count, async (world) => {
    await test(await world.ledGroup({ machines, ...setup }));
  });
}

const FROM_START = { after: formatCursor(null, 0) };

function afterEntry(member: LedGroup["leader"], index = NaN) {
  return { after: formatCursor(member.status().historyId, index) };
}

describe("watch()", () => {
  it("yields the same commands and cursors on every member", () =>
    withGroup(3, async ({ leader, members, world }) => {
      await write(world, leader, ["before"]);
      await world.advance(200);
      const readers = members.map((member) => new FeedReader(member.watch()));
      await write(world, leader, ["a", "b"]);
      await world.advance(200);
      for (const { events, items } of readers) {
        assertEquals(events, ["a", "b"]);
        assertEquals(items, readers[0]?.items);
      }
    }));

  it("starts every iteration at the position of the call", () =>
    withGroup(1, async ({ leader, world }) => {
      const feed = leader.watch();
      await write(world, leader, ["a"]);
      const readers = [new FeedReader(feed), new FeedReader(feed)];
      await write(world, leader, ["b"]);
      for (const { events } of readers) assertEquals(events, ["a", "b"]);
    }));

  it("omits session retries and control entries", () =>
    withGroup(1, async ({ leader, world }) => {
      const reader = new FeedReader(leader.watch());
      const session = leader.session("client");
      await world.value(session.propose("a", { sequence: 1 }));
      await world.value(session.propose("a", { sequence: 1 }));
      await world.error(session.propose("reused", { sequence: 1 }));
      await world.value(leader.clearClient("client"));
      assertEquals(reader.events, ["a"]);
    }));

  it("resumes on another member from any cursor", () =>
    withWords(3, {}, async ({ follower, leader, world }) => {
      const reader = new FeedReader(leader.watch());
      await write(world, leader, ["a b c", "", "d", "e f"]);
      const { events, items } = reader;
      assertEquals(events, ["a", "b", "c", "d", "e", "f"]);
      for (const [at, { cursor }] of items.entries()) {
        const resumed = new FeedReader(follower.watch({ after: cursor }));
        await world.advance(200);
        assertEquals(resumed.items, items.slice(at + 1));
      }
    }));

  it("continues on another member where the state of a query ends", () =>
    withWorld(3, async (world) => {
      class WithCursor extends Words {
        override query(_: null, at?: { cursor: string }) {
          return [at?.cursor ?? "", ...this.lines];
        }
      }
      const machines = [1, 2, 3].map(() => new WithCursor());
      const { follower, leader } = await world.ledGroup({ machines });
      await write(world, leader, ["a b"]);
      await world.advance(200);
      isolate(world, follower);
      await write(world, leader, ["c d"]);
      const [after, ...seen] = await world.value(
        follower.read(null, { consistency: "stale" }),
      );
      const reader = new FeedReader(leader.watch({ after }));
      await world.settle();
      assertEquals([seen, reader.events], [["a b"], ["c", "d"]]);
    }));

  it("waits on a member that has not reached the position", () =>
    withGroup(3, async ({ follower, leader, world }) => {
      isolate(world, follower);
      const [, b] = await world.value(
        fulfilled(leader.proposeAll(["a", "b", "c"])),
      );
      const reader = new FeedReader(
        follower.watch(afterEntry(leader, b?.index)),
      );
      await world.advance(100);
      assertEquals([reader.state, reader.events], ["open", []]);
      world.network.heal();
      await world.advance(1_000);
      assertEquals(reader.events, ["c"]);
    }));

  it("reports a gap for a cursor of another history, even beyond the log", () =>
    withGroup(1, async ({ leader, world }) => {
      await write(world, leader, ["a"]);
      for (const historyId of ["f".repeat(16), null]) {
        for (const index of [1, 1_000]) {
          const after = formatCursor(historyId, index);
          const reader = new FeedReader(leader.watch({ after }));
          await world.settle();
          assertEquals([reader.state, reader.events], ["compacted", []]);
        }
      }
    }));

  it("waits on a new member that does not know the history yet", () =>
    withWorld(2, async (world) => {
      const { leader } = await world.ledGroup({ members: [memberAt(1)] });
      const { index } = await world.value(leader.propose("a"));
      const options = { join: true, members: undefined };
      const added = await world.member(2, new Journal(), options);
      const reader = new FeedReader(added.watch(afterEntry(leader, index)));
      await write(world, leader, ["b"]);
      await world.value(leader.changeMembership({ add: [memberAt(2)] }));
      await world.advance(200);
      assertEquals(reader.events, ["b"]);
    }));

  it("refuses anything but a cursor, including a log index", () =>
    withGroup(1, ({ leader }) => {
      // @ts-expect-error: One index can stand for many events.
      assertThrows(() => leader.watch({ after: 1 }), RangeError, "after is");
      const wrong = ["", "1", "c1", "c1-2-3", formatCursor(null, 2 ** 53)];
      for (
        const after of [...wrong, JSON.parse("null"), [formatCursor(null, 1)]]
      ) {
        assertThrows(() => leader.watch({ after }), RangeError, "after is");
      }
      assertThrows(() => leader.watch({ signal: Object({}) }), TypeError);
    }));

  it("gives each reader a copy that the machine and other readers cannot change", () =>
    withWorld(1, async (world) => {
      for (const copiesBytes of [false, true]) {
        const member = await world.value(
          world.place(1).host.startGroup({
            group: copiesBytes ? 1 : 2,
            id: 1,
            members: [memberAt(1)],
            machine: setInternals(
              {
                command: z.object({ list: z.array(z.instanceof(Uint8Array)) }),
                apply: (
                  entries: readonly { command: { list: Uint8Array[] } }[],
                ) => entries.map(({ command }) => void command.list.pop()),
                query: () => null,
                snapshot: () => new Journal().snapshot(),
                restore: () => Promise.resolve(),
              },
              { copiesBytes },
            ),
          }),
        );
        const feed = member.watch();
        const first = new FeedReader(feed);
        await world.value(member.propose({ list: [Uint8Array.of(1)] }));
        assertEquals(first.events[0]?.list[0]?.fill(9), Uint8Array.of(9));
        const second = new FeedReader(feed);
        await world.settle();
        assertEquals(second.events, [{ list: [Uint8Array.of(1)] }]);
      }
    }));

  it("has the type of the machine's events, or else of its commands", () =>
    withWorld(1, async (world) => {
      class Lengths extends Journal {
        eventsOf(line: string): number[] {
          return [line.length];
        }
      }
      const { host } = world.place(1);
      const options = { id: 1, members: [memberAt(1)] };
      const plain = await world.value(
        host.startGroup({ ...options, group: 1, machine: new Journal() }),
      );
      const counted = await world.value(
        host.startGroup({ ...options, group: 2, machine: new Lengths() }),
      );
      const readers = [
        new FeedReader<string>(plain.watch()),
        new FeedReader<number>(counted.watch()),
        new FeedReader<string>((plain as GroupOf<() => Journal>).watch()),
        new FeedReader<number>((counted as GroupOf<() => Lengths>).watch()),
      ];
      await world.value(
        Promise.all([plain.propose("a"), counted.propose("a")]),
      );
      assertEquals(readers.map(({ events }) => events[0]), ["a", 1, "a", 1]);
    }));
});

describe("watch() after a restart", () => {
  it("does not present the replayed log as new events", () =>
    withGroup(1, async ({ leader, world }) => {
      await write(world, leader, ["a", "b"]);
      await world.crash(1);
      await world.restartHost(1);
      const feeds = world.place(1).host
        .startGroup({ group: 1, id: 1, machine: new Journal() })
        .then((member) => ({
          member,
          live: new FeedReader(member.watch()),
          all: new FeedReader(member.watch(FROM_START)),
        }));
      const { all, live, member } = await world.value(feeds);
      await write(world, member, ["c"]);
      assertEquals([live.events, all.events], [["c"], ["a", "b", "c"]]);
    }));

  it("yields the entries that replace the end of the stored log", () =>
    withGroup(3, async ({ follower, leader, members, world }) => {
      isolate(world, leader);
      watch(fulfilled(leader.proposeAll(lines("lost", 20))));
      await world.leader(members.filter((member) => member !== leader));
      const restarted = await world.restart(leader.id);
      const reader = new FeedReader(restarted.watch());
      const { index } = await world.value(follower.propose("new"));
      assert(index < restarted.status().lastIndex);
      world.network.heal();
      await world.advance(2_000);
      assertEquals(reader.events, ["new"]);
    }));

  it("includes replayed events that a disk-backed machine skips", () =>
    withWorld(1, async (world) => {
      const machine = new OnDisk();
      const { leader } = await world.ledGroup({ machines: [machine] });
      await write(world, leader, ["a", "b"]);
      const member = await world.restart(1, machine);
      const reader = new FeedReader(member.watch(FROM_START));
      await write(world, member, ["c"]);
      assertEquals(reader.events, ["a", "b", "c"]);
      assertEquals(machine.lines, reader.events);
    }));

  it("accepts the cursor of a stale query that arrives before the replay", () =>
    withWorld(1, async (world) => {
      const machine = new OnDisk();
      machine.query = (_: null, at?: { cursor: string }) => [at?.cursor ?? ""];
      const { leader } = await world.ledGroup({ machines: [machine] });
      await write(world, leader, ["a"]);
      await write(world, leader, ["b"]);
      await world.crash(1);
      await world.restartHost(1);
      const { member, reader } = await world.value(
        world.place(1).host.startGroup({ group: 1, id: 1, machine }).then(
          async (member) => {
            const [after] = await member.read(null, { consistency: "stale" });
            return { member, reader: new FeedReader(member.watch({ after })) };
          },
        ),
      );
      await write(world, member, ["c"]);
      assertEquals([reader.state, reader.events], ["open", ["c"]]);
    }));

  it("reports a gap only if the snapshot contains a later event", () =>
    withWords(1, {}, async ({ leader, world }) => {
      const [a, b] = await world.value(
        fulfilled(leader.proposeAll(["a", "b", "", ""])),
      );
      await world.value(leader.snapshot());
      const member = await world.restart(1, new Words());
      const behind = new FeedReader(member.watch(afterEntry(leader, a?.index)));
      const current = new FeedReader(
        member.watch(afterEntry(leader, b?.index)),
      );
      await write(world, member, ["c"]);
      assertEquals([behind.state, behind.events], ["compacted", []]);
      assertEquals([current.state, current.events], ["open", ["c"]]);
    }));
});

describe("the history of the change feed", () => {
  for (const limits of [{ maxFeedEvents: 3 }, { maxFeedBytes: 350 }]) {
    const name = JSON.stringify(limits);

    it(`keeps the newest entries with events within ${name}`, () =>
      withWords(1, { limits }, async ({ leader, world }) => {
        const written = lines("line", 5, 100);
        const [a, b] = await world.value(fulfilled(leader.proposeAll(written)));
        await write(world, leader, ["", "", "", ""]);
        const late = new FeedReader(leader.watch(afterEntry(leader, a?.index)));
        const timely = new FeedReader(
          leader.watch(afterEntry(leader, b?.index)),
        );
        await world.settle();
        assertEquals(timely.events, ["line2", "line3", "line4"]);
        assertEquals([late.state, late.events], ["compacted", []]);
        assertMentions(late.message, `index ${a?.index}`, `index ${b?.index}`);
      }));

    it(`does not wait for a slow reader beyond ${name}`, () =>
      withWords(1, { limits }, async ({ leader, world }) => {
        const slow = leader.watch()[Symbol.asyncIterator]();
        const first = slow.next();
        for (const line of lines("line", 6, 100)) {
          await write(world, leader, [line]);
        }
        assertEquals((await first).value.event, "line0");
        assertEquals(
          codeAndOutcome(await world.error(slow.next()))[0],
          "compacted",
        );
      }));
  }

  for (const limits of [{ maxFeedEvents: 0 }, { maxFeedBytes: 100 }]) {
    it(`gives a waiting reader more than ${JSON.stringify(limits)} at once, but does not keep it`, () =>
      withWords(1, { limits }, async ({ leader, world }) => {
        const feed = leader.watch();
        const reader = new FeedReader(feed);
        const written = ["a", "b".repeat(5_000), ...lines("c", 1_000, 0)];
        const last = (await world.value(fulfilled(leader.proposeAll(written))))
          .at(-1);
        assertEquals(reader.events, written);
        const late = leader.watch(afterEntry(leader, (last?.index ?? 0) - 50));
        const next = late[Symbol.asyncIterator]().next();
        assertEquals(codeAndOutcome(await world.error(next))[0], "compacted");
      }));
  }

  it("drops an entry that exceeds its limit if no reader needs it", () =>
    withWords(
      1,
      { limits: { maxFeedBytes: 100 } },
      async ({ leader, world }) => {
        const before = await world.value(leader.propose("a"));
        const large = await world.value(leader.propose("b".repeat(5_000)));
        await write(world, leader, ["c"]);
        const late = new FeedReader(
          leader.watch(afterEntry(leader, before.index)),
        );
        const timely = new FeedReader(
          leader.watch(afterEntry(leader, large.index)),
        );
        await world.settle();
        assertEquals([late.state, timely.events], ["compacted", ["c"]]);
      },
    ));

  it("counts each event of an entry", () =>
    withWords(
      1,
      { limits: { maxFeedEvents: 3 } },
      async ({ leader, world }) => {
        const four = leader.watch();
        await write(world, leader, ["a"]);
        const three = leader.watch();
        await write(world, leader, ["b c d"]);
        const [late, timely] = [new FeedReader(four), new FeedReader(three)];
        await world.settle();
        assertEquals(
          [late.state, timely.events],
          ["compacted", [
            "b",
            "c",
            "d",
          ]],
        );
      },
    ));

  it("keeps a large entry for a reader that is busy with an earlier one", () =>
    withWords(1, { limits: { maxFeedBytes: 100 } }, async (group) => {
      const busy = group.leader.watch()[Symbol.asyncIterator]();
      const first = busy.next();
      const written = ["a", "b", "c".repeat(5_000), "d"];
      for (const line of written) {
        await write(group.world, group.leader, [line]);
      }
      const results = [first, busy.next(), busy.next(), busy.next()];
      const items = await Promise.all(results);
      assertEquals(items.map(({ value }) => value.event), written);
    }));

  for (const [missed, state] of [["a", "compacted"], ["", "open"]] as const) {
    it(`is ${state} for a reader after a snapshot has skipped "${missed}"`, () =>
      withWords(3, NOTHING_TRAILS, async ({ follower, leader, world }) => {
        const reader = new FeedReader(follower.watch());
        isolate(world, follower);
        await write(world, leader, [missed, ""]);
        const index = await world.value(leader.snapshot());
        world.network.heal();
        await world.advance(2_000);
        assertEquals(follower.status().snapshotIndex, index);
        assertEquals([reader.state, reader.events], [state, []]);
      }));
  }
});

describe("an iteration of watch()", () => {
  it("ends quietly after an abort, or a return during a pending next()", () =>
    withGroup(1, async ({ leader, world }) => {
      const controller = new AbortController();
      const reader = new FeedReader(
        leader.watch({ signal: controller.signal }),
      );
      const iterator = leader.watch()[Symbol.asyncIterator]();
      const pending = iterator.next();
      await world.settle();
      controller.abort();
      await iterator.return?.();
      await reader.done;
      assertEquals([reader.state, (await pending).done], ["ended", true]);
    }));

  it("yields no further event of an entry after an abort", () =>
    withWords(1, {}, async ({ leader, world }) => {
      const controller = new AbortController();
      const feed = leader.watch({ signal: controller.signal });
      await write(world, leader, ["a b"]);
      for await (const { event } of feed) {
        assertEquals(event, "a");
        controller.abort();
      }
    }));

  it("ends quietly on stop(), but throws if the member had already stopped", () =>
    withGroup(1, async ({ leader, world }) => {
      const early = new FeedReader(leader.watch());
      await world.value(leader.stop());
      const late = new FeedReader(leader.watch());
      await world.settle();
      assertEquals([early.state, late.state], ["ended", "stopped"]);
    }));

  it("throws the error of a failed member, without yielding the failed command", () =>
    withGroup(1, async ({ leader, world }) => {
      const reader = new FeedReader(leader.watch());
      await world.error(leader.propose("throw"));
      assertEquals([reader.state, reader.events], ["machineFailed", []]);
    }));

  for (const [name, calls] of [["apply", 0], ["a reader", 1]] as const) {
    it(`stops the member if eventsOf fails for ${name}`, () =>
      withWorld(1, async (world) => {
        let count = 0;
        const machine = Object.assign(new Journal(), {
          eventsOf: (line: string) => count++ < calls ? [line] : Object(line),
        });
        const { leader } = await world.ledGroup({ machines: [machine] });
        const reader = new FeedReader(leader.watch());
        await world.outcome(leader.propose("a"));
        assertEquals(reader.state, "machineFailed");
        assertMentions(reader.message, "eventsOf");
        assertEquals(leader.status().stopped?.code, "machineFailed");
      }));
  }

  it("throws outdated if the state is newer than the release", () =>
    withWorld(1, async (world) => {
      const machine: Journal = setEffects(new Journal(), {
        fork: () => ({ execute: String }),
        versions: () => ({
          own: 1,
          stored: machine.lines.includes("later") ? 2 : 1,
          oldest: 1,
        }),
      });
      const { leader } = await world.ledGroup({ machines: [machine] });
      const reader = new FeedReader(leader.watch());
      await write(world, leader, ["a"]);
      await world.outcome(leader.propose("later"));
      assertEquals([reader.state, reader.events], ["outdated", ["a"]]);
    }));

  it("throws noState on a witness", () =>
    withWorld(3, async (world) => {
      const { leader } = await world.ledGroup({
        members: [memberAt(1), memberAt(2)],
      });
      const options = { join: true, members: undefined };
      const witness = await world.member(3, new Journal(), options);
      const reader = new FeedReader(witness.watch());
      await world.value(
        leader.changeMembership({ add: [{ ...memberAt(3), role: "witness" }] }),
      );
      await world.advance(200);
      assertEquals(reader.state, "noState");
    }));

  it("throws diverged on a diverged member, and rechecking after its restart", () =>
    withWorld(3, async (world) => {
      const summed = (flaw: string) =>
        Object.assign(new Journal(), { checksum: () => hashText(flaw) });
      const { leader, members: [wrong = leader] } = await world.ledGroup({
        machines: [summed("flaw"), summed(""), summed("")],
        tuning: { stateCheckMs: 500 },
      });
      const reader = new FeedReader(wrong.watch());
      await write(world, leader, ["a"]);
      const { index: recheck } = await world.value(wrong.closed);
      assertEquals(reader.state, "diverged");
      isolate(world, wrong);
      const again = await world.restart(1, summed(""), {
        recovery: { recheck },
      });
      const suspect = new FeedReader(again.watch(FROM_START));
      await world.advance(200);
      assertEquals([suspect.state, suspect.events], ["rechecking", []]);
    }));
});
