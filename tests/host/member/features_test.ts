import { describe, it } from "node:test";
import { assertEquals, assertStringIncludes } from "@std/assert";
import type { DueCommands } from "../../../src/contracts/state_machine.ts";
import type { PeerState } from "../../../src/contracts/transport.ts";
import { Journal } from "../support/machines.ts";
import {
  addressOf,
  INITIAL_MEMBERS,
  NOTHING_TRAILS,
  type TestGroup,
  withWorld,
  type World,
} from "../support/world.ts";

/** Longer than the leader needs to activate a feature. */
const WHILE_MS = 5_000;

/** A machine that needs the new command "sort" once. */
class Sorting extends Journal {
  dueCommands(
    _now: number,
    _term: number,
    _stalledMs: number,
    features: readonly string[],
  ): DueCommands<string> {
    const isDue = features.includes("sort") && !this.lines.includes("sort");
    return { commands: isDue ? ["sort"] : [] };
  }
}

function countOfSort({ lines }: Journal): number {
  return lines.filter((line) => line === "sort").length;
}

/** Members whose programs are exchanged one after another. */
class Upgrade {
  readonly world: World;
  readonly members: TestGroup[] = [];
  /** The features that each running program knows. */
  readonly #known: (readonly string[] | undefined)[] = [];

  constructor(world: World) {
    this.world = world;
  }

  /** Starts or restarts a member with a program that knows these features. */
  async start(
    id: number,
    features: readonly string[],
    machine: Journal = new Journal(),
  ): Promise<void> {
    const { world } = this;
    const place = world.place(id);
    await world.value(place.host.stop());
    const { address, disk, events } = place;
    place.host = await world.startHost(address, disk, events, { features });
    this.#known[id - 1] = features;
    for (const [at, other] of world.places.entries()) {
      this.#connect(other.address, address, features);
      this.#connect(address, other.address, this.#known[at]);
    }
    const role = id <= INITIAL_MEMBERS.length
      ? { members: INITIAL_MEMBERS }
      : { members: undefined, join: true };
    const options = { ...NOTHING_TRAILS, ...role };
    this.members[id - 1] = await world.member(id, machine, options);
  }

  /** Writes a command, waits, and returns the active features by member. */
  async active(): Promise<(readonly string[])[]> {
    const running = this.members.filter((one) => one.status().stopped === null);
    const leader = await this.world.leader(running);
    await this.world.value(leader.propose("a"));
    await this.world.advance(WHILE_MS);
    return running.map((member) => member.status().features);
  }

  /** Stops the host of a member. */
  async stop(id: number): Promise<void> {
    const { address, host } = this.world.place(id);
    await this.world.value(host.stop());
    this.#known[id - 1] = undefined;
    for (const other of this.world.places) {
      this.#connect(other.address, address);
    }
  }

  /** Reports a connection. Without features, the other host is down. */
  #connect(from: string, to: string, features?: readonly string[]): void {
    if (from === to) return;
    const state: PeerState = features === undefined
      ? { type: "unreachable", reason: "refused", refused: true }
      : {
        type: "connected",
        clientAddress: null,
        storageId: null,
        features,
      };
    this.world.network.peerState(from, to, state);
  }
}

/** Runs a test with three members that know these features. */
async function withMembers(
  features: readonly string[],
  test: (upgrade: Upgrade) => Promise<void>,
): Promise<void> {
  await withWorld(4, async (world) => {
    const upgrade = new Upgrade(world);
    for (const id of [1, 2, 3]) await upgrade.start(id, features);
    await world.leader(upgrade.members);
    await test(upgrade);
  });
}

describe("a feature of a new release", () => {
  it("does not count a member that was last seen before its connection closed", () =>
    withWorld(3, async (world) => {
      world.network.idleMs = 2_000;
      const upgrade = new Upgrade(world);
      for (const id of [1, 2]) await upgrade.start(id, ["sort"]);
      await upgrade.start(3, []);
      assertEquals(await upgrade.active(), [[], [], []]);
      const leader = await world.leader(upgrade.members);
      await world.crash(leader.id === 1 ? 2 : 1);
      await upgrade.start(3, ["sort"]);
      assertEquals(await upgrade.active(), [[], []]);
    }));

  it("becomes active on all members when the last member knows it", () =>
    withMembers([], async (upgrade) => {
      for (const id of [3, 1]) {
        await upgrade.start(id, ["sort"]);
        assertEquals(await upgrade.active(), [[], [], []]);
      }
      await upgrade.start(2, ["sort", "merge"]);
      assertEquals(await upgrade.active(), [["sort"], ["sort"], ["sort"]]);
      const lengths = upgrade.members.map((one) => one.status().lastIndex);
      await upgrade.world.advance(WHILE_MS);
      assertEquals(
        upgrade.members.map((one) => one.status().lastIndex),
        lengths,
      );
    }));

  it("lets the machine return a new command from dueCommands() when it is active on all members", () =>
    withMembers([], async (upgrade) => {
      const [one, two, three] = [new Sorting(), new Sorting(), new Sorting()];
      await upgrade.start(3, ["sort"], three);
      await upgrade.start(1, ["sort"], one);
      await upgrade.active();
      assertEquals([one, three].map(countOfSort), [0, 0]);
      await upgrade.start(2, ["sort"], two);
      await upgrade.active();
      assertEquals([one, two, three].map(countOfSort), [1, 1, 1]);
    }));

  it("stays active after a restart from a snapshot", () =>
    withMembers(["sort"], async (upgrade) => {
      await upgrade.active();
      const { members, world } = upgrade;
      for (const member of members) await world.value(member.snapshot());
      await upgrade.start(3, ["sort"]);
      assertEquals(members[2]?.status().features, ["sort"]);
    }));

  it("stops a member of an earlier release when the member reads it in the log", () =>
    withMembers(["sort"], async (upgrade) => {
      await upgrade.active();
      await upgrade.start(3, []);
      assertEquals(await upgrade.active(), [["sort"], ["sort"]]);
      const { code, message } = upgrade.members[2]?.status().stopped ?? {};
      assertEquals(code, "unsupportedFormat");
      assertStringIncludes(
        message ?? "",
        "The group uses sort, which the option `features` does not contain",
      );
    }));

  it("prevents the start of an earlier release from a snapshot", () =>
    withMembers(["sort"], async (upgrade) => {
      await upgrade.active();
      const { members, world } = upgrade;
      for (const member of members) await world.value(member.snapshot());
      const error = await upgrade.start(3, []).catch((error) => error);
      assertEquals(error?.code, "unsupportedFormat");
    }));

  it("waits for a member that is down, until the member is removed", () =>
    withMembers([], async (upgrade) => {
      await upgrade.start(3, ["sort"]);
      await upgrade.stop(3);
      for (const id of [1, 2]) await upgrade.start(id, ["sort"]);
      assertEquals(await upgrade.active(), [[], []]);
      const { members, world } = upgrade;
      const leader = await world.leader(members.slice(0, 2));
      await world.value(leader.changeMembership({ remove: [3] }));
      assertEquals(await upgrade.active(), [["sort"], ["sort"]]);
    }));

  it("stops a member of an earlier release that joins with a snapshot", () =>
    withMembers(["sort"], async (upgrade) => {
      await upgrade.active();
      const { members, world } = upgrade;
      for (const member of members) await world.value(member.snapshot());
      await upgrade.start(4, []);
      const add = [{ id: 4, address: addressOf(4), role: "learner" as const }];
      const leader = await world.leader(members.slice(0, 3));
      await world.value(leader.changeMembership({ add }));
      assertEquals(await upgrade.active(), [["sort"], ["sort"], ["sort"]]);
      const { stopped } = members[3]?.status() ?? {};
      assertEquals(stopped?.code, "unsupportedFormat");
      // The next release continues with the data of the earlier one.
      await upgrade.start(4, ["sort"]);
      assertEquals((await upgrade.active())[3], ["sort"]);
    }));
});
