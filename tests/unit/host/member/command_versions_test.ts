import { describe, it } from "node:test";
import { assertEquals, assertStringIncludes } from "@std/assert";
import type {
  DueCommands,
  SnapshotSource,
} from "../../../../src/contracts/state_machine.ts";
import { Journal } from "../../../support/host/machines.ts";
import {
  addressOf,
  INITIAL_MEMBERS,
  memberAt,
  NOTHING_TRAILS,
  type TestGroup,
  withWorld,
  type World,
} from "../../../support/host/world.ts";

/** Longer than the leader needs to commit a version. */
const WHILE_MS = 5_000;

/** A machine that needs the new command "sort" once. */
class Sorting extends Journal {
  dueCommands(
    _now: number,
    _term: number,
    _stalledMs: number,
    version: number,
  ): DueCommands<string> {
    const isDue = version >= 2 && !this.lines.includes("sort");
    return { commands: isDue ? ["sort"] : [] };
  }
}

function newer(): Journal {
  return Object.assign(new Journal(), { commandVersion: 2 });
}

/** Rejects the snapshots of a later release, which begin with their format. */
class FirstFormat extends Journal {
  override async restore(chunks: AsyncIterable<Uint8Array>): Promise<void> {
    await super.restore(chunks);
    if (this.lines[0] === "format 2") throw new Error("unknown format");
  }
}

/** Reads both formats, and writes the first. */
class BothFormats extends Journal {
  override async restore(chunks: AsyncIterable<Uint8Array>): Promise<void> {
    await super.restore(chunks);
    if (this.lines[0] === "format 2") this.lines.shift();
  }
}

class SecondFormat extends BothFormats {
  override snapshot(): SnapshotSource {
    const copy = new Journal();
    copy.lines.push("format 2", ...this.lines);
    return copy.snapshot();
  }
}

function countOfSort({ lines }: Journal): number {
  return lines.filter((line) => line === "sort").length;
}

/** Members that are upgraded one by one. */
class Upgrade {
  readonly world: World;
  readonly members: TestGroup[] = [];

  constructor(world: World) {
    this.world = world;
  }

  /** Starts or restarts a member with this command version. */
  async start(
    id: number,
    version: number,
    machine: Journal = new Journal(),
  ): Promise<void> {
    const { world } = this;
    const place = world.place(id);
    await world.value(place.host.stop());
    const { address, disk, events } = place;
    place.host = await world.startHost(address, disk, events);
    if (version > 1) Object.assign(machine, { commandVersion: version });
    const role = id <= INITIAL_MEMBERS.length
      ? { members: INITIAL_MEMBERS }
      : { members: undefined, join: true };
    const options = { ...NOTHING_TRAILS, ...role };
    this.members[id - 1] = await world.member(id, machine, options);
  }

  /** Writes a command, waits, and returns the active version by member. */
  async active(): Promise<number[]> {
    const running = this.members.filter((one) => one.status().stopped === null);
    const leader = await this.world.leader(running);
    await this.world.value(leader.propose("a"));
    await this.world.advance(WHILE_MS);
    return running.map((member) => member.status().versions?.stored ?? 1);
  }

  /** Stops the host of a member. */
  async stop(id: number): Promise<void> {
    await this.world.value(this.world.place(id).host.stop());
  }
}

/** Runs a test with three members of this command version. */
async function withMembers(
  version: number,
  test: (upgrade: Upgrade) => Promise<void>,
): Promise<void> {
  await withWorld(4, async (world) => {
    const upgrade = new Upgrade(world);
    for (const id of [1, 2, 3]) await upgrade.start(id, version);
    await world.leader(upgrade.members);
    await test(upgrade);
  });
}

describe("the command version of a new release", () => {
  it("does not count a silent member, which may have been rolled back", () =>
    withWorld(5, async (world) => {
      const members = [1, 2, 3, 4, 5].map((id) => memberAt(id));
      const all = [];
      for (const id of [1, 2, 3, 4]) {
        all.push(await world.member(id, newer(), { members }));
      }
      const old = await world.member(5, new Journal(), { members });
      await world.value((await world.leader([...all, old])).propose("a"));
      await world.value(old.stop());
      const leader = await world.leader(all);
      await world.advance(WHILE_MS);
      await world.crash(leader.id === 1 ? 2 : 1);
      await world.advance(WHILE_MS);
      await world.member(5, newer(), { members });
      await world.advance(WHILE_MS);
      assertEquals(leader.status().versions?.stored, 1);
    }));

  it("does not wait for a witness", () =>
    withWorld(3, async (world) => {
      const witness = { ...memberAt(3), role: "witness" } as const;
      const members = [memberAt(1), memberAt(2), witness];
      const first = await world.member(1, newer(), { members });
      await world.member(2, newer(), { members });
      const third = await world.member(3, undefined, {
        members,
        machine: undefined,
      });
      await world.advance(WHILE_MS);
      assertEquals(first.status().versions?.stored, 2);
      assertEquals(third.status().stopped, null);
    }));

  it("becomes active on all members when the last member knows it", () =>
    withMembers(1, async (upgrade) => {
      for (const id of [3, 1]) {
        await upgrade.start(id, 2);
        assertEquals(await upgrade.active(), [1, 1, 1]);
      }
      await upgrade.start(2, 3);
      assertEquals(await upgrade.active(), [2, 2, 2]);
      const lengths = upgrade.members.map((one) => one.status().lastIndex);
      await upgrade.world.advance(WHILE_MS);
      assertEquals(
        upgrade.members.map((one) => one.status().lastIndex),
        lengths,
      );
    }));

  it("lets the machine return a new command from dueCommands() when it is active on all members", () =>
    withMembers(1, async (upgrade) => {
      const [one, two, three] = [new Sorting(), new Sorting(), new Sorting()];
      await upgrade.start(3, 2, three);
      await upgrade.start(1, 2, one);
      await upgrade.active();
      assertEquals([one, three].map(countOfSort), [0, 0]);
      await upgrade.start(2, 2, two);
      await upgrade.active();
      assertEquals([one, two, three].map(countOfSort), [1, 1, 1]);
    }));

  it("stays active after a restart from a snapshot", () =>
    withMembers(2, async (upgrade) => {
      await upgrade.active();
      const { members, world } = upgrade;
      for (const member of members) await world.value(member.snapshot());
      await upgrade.start(3, 2);
      assertEquals(members[2]?.status().versions?.stored, 2);
    }));

  it("stops a member of an earlier release when the member reads it in the log", () =>
    withMembers(2, async (upgrade) => {
      await upgrade.active();
      await upgrade.start(3, 1);
      assertEquals(await upgrade.active(), [2, 2]);
      const { code, message } = upgrade.members[2]?.status().stopped ?? {};
      assertEquals(code, "unsupportedFormat");
      assertStringIncludes(
        message ?? "",
        "`commandVersion` 2, but the machine declares 1",
      );
    }));

  it("prevents the start of an earlier release from a snapshot", () =>
    withMembers(2, async (upgrade) => {
      await upgrade.active();
      const { members, world } = upgrade;
      for (const member of members) await world.value(member.snapshot());
      const error = await upgrade.start(3, 1).catch((error) => error);
      assertEquals(error?.code, "unsupportedFormat");
    }));

  it("waits for a member that is down, until the member is removed", () =>
    withMembers(1, async (upgrade) => {
      await upgrade.start(3, 2);
      await upgrade.stop(3);
      for (const id of [1, 2]) await upgrade.start(id, 2);
      assertEquals(await upgrade.active(), [1, 1]);
      const { members, world } = upgrade;
      const leader = await world.leader(members.slice(0, 2));
      await world.value(leader.changeMembership({ remove: [3] }));
      assertEquals(await upgrade.active(), [2, 2]);
    }));

  it("stops a member of an earlier release that joins with a snapshot", () =>
    withMembers(2, async (upgrade) => {
      await upgrade.active();
      const { members, world } = upgrade;
      for (const member of members) await world.value(member.snapshot());
      await upgrade.start(4, 1);
      const add = [{ id: 4, address: addressOf(4), role: "learner" as const }];
      const leader = await world.leader(members.slice(0, 3));
      await world.value(leader.changeMembership({ add }));
      assertEquals(await upgrade.active(), [2, 2, 2]);
      const { stopped } = members[3]?.status() ?? {};
      assertEquals(stopped?.code, "unsupportedFormat");
      // The next release continues with the data of the earlier one.
      await upgrade.start(4, 2);
      assertEquals((await upgrade.active())[3], 2);
    }));
});

describe("a release that writes a new snapshot format", () => {
  it("can be rolled back only to a release that reads the format", () =>
    withMembers(1, async (upgrade) => {
      const { members, world } = upgrade;
      await upgrade.start(3, 1, new SecondFormat());
      assertEquals(await upgrade.active(), [1, 1, 1]);
      for (const member of members) await world.value(member.snapshot());
      const error = await upgrade.start(3, 1, new FirstFormat())
        .catch((error) => error);
      assertEquals(error?.code, "machineFailed");
      const machine = new BothFormats();
      await upgrade.start(3, 1, machine);
      assertEquals(machine.lines, ["a"]);
    }));

  it("stops a member of the old release that catches up from its snapshot", () =>
    withMembers(1, async (upgrade) => {
      const { members, world } = upgrade;
      for (const id of [1, 2]) await upgrade.start(id, 1, new SecondFormat());
      await upgrade.stop(3);
      await upgrade.active();
      for (const member of members.slice(0, 2)) {
        await world.value(member.snapshot());
      }
      await upgrade.start(3, 1, new FirstFormat());
      await world.advance(WHILE_MS);
      assertEquals(members[2]?.status().stopped?.code, "machineFailed");
    }));
});
