import { describe, it } from "node:test";
import {
  assert,
  assertEquals,
  assertInstanceOf,
  assertStringIncludes,
} from "@std/assert";
import { isRaftError } from "../../../../src/contracts/errors.ts";
import type {
  DueCommands,
  MachineVersions,
} from "../../../../src/contracts/state_machine.ts";
import type { Message } from "../../../../src/core/message.ts";
import { HANDOVER_TIMEOUTS } from "../../../../src/host/context/upgrades.ts";
import { FOUND, LOST } from "../../../support/host/fake_network.ts";
import { Journal } from "../../../support/host/machines.ts";
import { isolate } from "../../../support/host/outcomes.ts";
import {
  addressOf,
  type TestGroup,
  type TestOptions,
  TICK_MS,
  watch,
  withWorld,
  type World,
} from "../../../support/host/world.ts";
import { setEffects } from "../../../support/machines/effects.ts";

const ELECTION_TICKS = 10;
const ELECTION_MS = ELECTION_TICKS * TICK_MS;

/** A journal whose lines begin with the version that wrote them. */
class Release extends Journal {
  readonly #own: number;

  constructor(own: number) {
    super();
    this.#own = own;
    setEffects(this, {
      fork: () => ({ execute: (request) => `${own}:${request}` }),
      versions: () => this.versions,
    });
  }

  get versions(): MachineVersions {
    const [oldest = 0] = this.lines.map((line) => parseInt(line));
    const stored = parseInt(this.lines.at(-1) ?? "0");
    return { own: this.#own, stored, oldest };
  }

  dueCommands(): DueCommands<string> {
    const { own, stored } = this.versions;
    return { commands: stored > 0 && stored < own ? ["raise"] : [] };
  }
}

/** A group whose members a test restarts with other releases. */
class Fleet {
  readonly members: TestGroup[] = [];
  readonly world: World;
  readonly #options: TestOptions;

  constructor(world: World, options: TestOptions) {
    this.world = world;
    this.#options = options;
  }

  at(id: number): TestGroup {
    const member = this.members[id - 1];
    assert(member !== undefined);
    return member;
  }

  get running(): TestGroup[] {
    return this.members.filter((one) => one.status().stopped === null);
  }

  /** The version of the state on each running member. */
  get stored(): (number | undefined)[] {
    return this.running.map((one) => one.status().versions?.stored);
  }

  async run(id: number, version: number): Promise<TestGroup> {
    const { tuning, ...options } = this.#options;
    const member = await this.world.restart(id, new Release(version), {
      ...options,
      tuning: { electionTicks: ELECTION_TICKS, ...tuning },
    });
    return this.members[id - 1] = member;
  }

  /** Waits until all running members follow this one. */
  ledBy(id: number): Promise<void> {
    return this.world.until(
      `member ${id} leads`,
      () => this.running.every((one) => one.status().leader === id),
    );
  }

  async handTo(id: number): Promise<void> {
    await this.world.value(this.at(id).transferLeadership(id));
  }

  raisedTo(version: number): Promise<void> {
    return this.world.until(
      `the state has version ${version}`,
      () => this.stored.every((stored) => stored === version),
    );
  }

  drop(isLost: (message: Message) => boolean): void {
    this.world.network.drop = ({ envelopes }) =>
      envelopes.some(({ message }) =>
        message.type !== "host" && isLost(message)
      );
  }

  linesAt(id: number): Promise<string[]> {
    return this.world.value(this.at(id).read(null));
  }
}

/**
 * Runs a test with a state of version 1 that contains "1:a", and with members of
 * the given versions. Member 1 has version 1 and leads.
 */
function withFleet(
  versions: readonly number[],
  test: (fleet: Fleet, world: World) => Promise<void>,
  options: TestOptions = {},
): Promise<void> {
  return withWorld(versions.length, async (world) => {
    const fleet = new Fleet(world, options);
    for (const at of versions.keys()) await fleet.run(at + 1, 1);
    await world.leader(fleet.members);
    await fleet.handTo(1);
    await world.value(fleet.at(1).propose("a"));
    for (const [at, version] of versions.entries()) {
      if (version > 1) {
        await world.value((await fleet.run(at + 1, version)).ready);
      }
    }
    await world.leader(fleet.members);
    await test(fleet, world);
  });
}

/** Like `withFleet`, with a state of version 2, and member 1 rolled back to 1. */
function withOutdated(
  test: (fleet: Fleet, world: World) => Promise<void>,
): Promise<void> {
  return withFleet([1, 2, 2], async (fleet, world) => {
    await world.value(fleet.at(1).stop());
    await fleet.raisedTo(2);
    await world.value((await fleet.run(1, 1)).ready);
    await test(fleet, world);
  });
}

describe("a leader whose release is newer than the state", () => {
  for (const quiesceTicks of [0, ELECTION_TICKS]) {
    it(`hands over to an older voter while idle, with quiesceTicks ${quiesceTicks}`, () =>
      withFleet([1, 2, 2], async (fleet, world) => {
        await fleet.handTo(2);
        await fleet.ledBy(1);
        await world.advance(5 * ELECTION_MS);
        assertEquals(await fleet.linesAt(3), ["1:a"]);
      }, { tuning: { quiesceTicks } }));

    it(`raises the version once when the last older voter has stopped, with quiesceTicks ${quiesceTicks}`, () =>
      withFleet([1, 2, 2], async (fleet, world) => {
        await world.value(fleet.at(1).stop());
        await fleet.raisedTo(2);
        await world.advance(5 * ELECTION_MS);
        assertEquals(await fleet.linesAt(3), ["1:a", "2:raise"]);
      }, { tuning: { quiesceTicks } }));
  }

  it("takes over from the last older voter without a pause if its host drains", () =>
    withFleet([1, 2, 2], async (fleet, world) => {
      world.place(1).host.drain();
      // The old member still serves its own clients until it hands over.
      await world.advance(3 * ELECTION_MS);
      await world.value(fleet.at(1).propose("b"));
      assertEquals(fleet.stored, [1, 1, 1]);
      const { term } = fleet.at(1).status();
      await world.value(fleet.at(1).transferLeadership());
      await world.advance(2 * TICK_MS);
      assertEquals(fleet.stored, [2, 2, 2]);
      assertEquals(fleet.at(2).status().term, term + 1);
      assertEquals(fleet.at(1).problems(), []);
    }));

  for (const [drained, other] of [[1, 2], [2, 1]] as const) {
    it(`hands over to older voter ${other} while ${drained} drains`, () =>
      withFleet([1, 1, 2], async (fleet, world) => {
        world.place(drained).host.drain();
        await fleet.handTo(3);
        await fleet.ledBy(other);
        assertEquals(fleet.stored, [1, 1, 1]);
      }));
  }

  it("lets the older voter execute local and forwarded requests", () =>
    withFleet([1, 2, 2], async (fleet, world) => {
      fleet.drop(({ from, type }) => from === 2 && type === "timeoutNow");
      await fleet.handTo(2);
      const calls = [2, 3].map((id) => watch(fleet.at(id).propose("b")));
      await world.advance(3 * ELECTION_MS);
      assertEquals(calls.map((call) => call().type), ["pending", "pending"]);
      assertStringIncludes(fleet.at(2).explain().reasons.join(), "writes wait");
      fleet.drop(() => false);
      for (const call of calls) await world.value(call);
      assertEquals(await fleet.linesAt(2), ["1:a", "1:b", "1:b"]);
    }));

  it("serves every call during a rolling upgrade, a rollback and another upgrade", () =>
    withFleet([1, 1, 1], async (fleet, world) => {
      const steps = [[1, 2], [2, 2], [1, 1], [2, 1], [3, 2], [1, 2], [2, 2]];
      const stored = [];
      for (const [id = 0, version = 0] of steps) {
        const call = watch(fleet.at(id % 3 + 1).session().propose("b"));
        await world.value((await fleet.run(id, version)).ready);
        await world.value(call);
        await world.advance(2 * ELECTION_MS);
        stored.push(fleet.at(id).status().versions?.stored);
      }
      assertEquals(stored, [1, 1, 1, 1, 1, 1, 2]);
      const lines = await fleet.linesAt(1);
      assertEquals(lines.filter((line) => line.endsWith("b")).length, 7);
    }));

  it("raises the version as soon as it has heard that all voters are new", () =>
    withFleet([1, 2, 2], async (fleet, world) => {
      const before = world.clock.now();
      await fleet.run(1, 2);
      await fleet.raisedTo(2);
      assert(world.clock.now() - before < ELECTION_MS);
    }));

  it("waits for a silent voter, even if it ran the new release in an earlier term", () =>
    withFleet([1, 2, 2], async (fleet, world) => {
      await fleet.handTo(2);
      await fleet.ledBy(1);
      assertEquals(fleet.at(2).status().members[2]?.version, 2);
      await world.value(fleet.at(3).stop());
      await fleet.run(1, 2);
      await fleet.ledBy(2);
      await world.advance(ELECTION_MS / 2);
      await fleet.run(3, 1);
      await fleet.ledBy(3);
      assertEquals(await fleet.linesAt(3), ["1:a"]);
    }));

  it("does not raise the version while it is cut off", () =>
    withFleet([1, 2, 2], async (fleet, world) => {
      fleet.drop(({ from, type }) => from === 2 && type === "timeoutNow");
      await fleet.handTo(2);
      await world.settle();
      const { lastIndex } = fleet.at(2).status();
      isolate(world, fleet.at(2));
      await world.advance(3 * ELECTION_MS);
      const status = fleet.at(2).status();
      assertEquals([status.role, status.lastIndex], ["leader", lastIndex]);
    }, { tuning: { checkQuorum: false } }));

  it("gives up on an older voter that never takes over, but only if the others are a quorum", () =>
    withFleet([1, 2, 2], async (fleet, world) => {
      fleet.drop(({ to, type }) => to === 1 && type === "timeoutNow");
      await fleet.handTo(2);
      await world.advance(HANDOVER_TIMEOUTS / 2 * ELECTION_MS);
      await world.value(fleet.at(3).stop());
      await world.advance(HANDOVER_TIMEOUTS * ELECTION_MS);
      assertEquals(fleet.stored, [1, 1]);
      await fleet.run(3, 2);
      await fleet.raisedTo(2);
    }));

  it("keeps handing over, however often it is made leader", () =>
    withFleet([1, 2, 2], async (fleet, world) => {
      for (let count = 0; count <= HANDOVER_TIMEOUTS; count++) {
        await fleet.handTo(2);
        await fleet.ledBy(1);
        await world.leader(fleet.members);
      }
      assertEquals(fleet.stored, [1, 1, 1]);
    }));

  it("completes a version bump in progress, even if an older voter returns", () =>
    withFleet([1, 2, 2], async (fleet, world) => {
      await world.value(fleet.at(1).stop());
      const leader = await world.leader(fleet.running);
      const { lastIndex, term } = leader.status();
      fleet.drop(({ type }) => type === "appendEntries");
      await world.until(
        "the raise is appended",
        () => leader.status().lastIndex > lastIndex,
      );
      await fleet.run(1, 1);
      await world.advance(ELECTION_MS / 2);
      fleet.drop(() => false);
      await fleet.raisedTo(2);
      assertEquals(leader.status().term, term);
    }));

  it("raises the version step by step if three releases run at once", () =>
    withFleet([1, 2, 3], async (fleet, world) => {
      await fleet.handTo(3);
      await fleet.ledBy(1);
      await fleet.run(1, 3);
      await fleet.raisedTo(2);
      await world.advance(3 * ELECTION_MS);
      await fleet.run(2, 3);
      await fleet.raisedTo(3);
      assertEquals(await fleet.linesAt(2), ["1:a", "2:raise", "3:raise"]);
    }));

  it("raises the version if it is the only voter", () =>
    withFleet([1], async (fleet) => {
      await fleet.run(1, 2);
      await fleet.raisedTo(2);
    }));

  it("does not wait for an older learner", () =>
    withFleet([1, 2, 2], async (fleet, world) => {
      await world.value(fleet.at(1).changeMembership({ demote: [1] }));
      await fleet.raisedTo(2);
    }));

  it("lets an older voter make the first write to an empty state", () =>
    withWorld(3, async (world) => {
      const fleet = new Fleet(world, {});
      for (const id of [1, 2, 3]) await fleet.run(id, id === 3 ? 1 : 2);
      await fleet.handTo(1);
      await world.value(fleet.at(1).propose("a"));
      assertEquals(await fleet.linesAt(3), ["1:a"]);
    }));
});

describe("a voter whose release is newer than that of its leader", () => {
  it("gets no groups from leader balancing, unlike an old voter", () =>
    withWorld(3, async (world) => {
      const groups: TestGroup[] = [];
      for (let group = 1; group <= 4; group++) {
        const machines = [1, 2, 1].map((version) => new Release(version));
        const { follower } = await world.ledGroup({ group, machines });
        await world.advance(5 * ELECTION_MS);
        await world.value(follower.transferLeadership(1));
        groups.push(follower);
      }
      const terms = () => groups.map((one) => one.status().term);
      const reconnect = async (id: number) => {
        for (const state of [LOST, FOUND]) {
          world.network.peerState(addressOf(1), addressOf(id), state);
          await world.advance(15_000);
        }
      };
      const before = terms();
      await reconnect(2);
      assertEquals(terms(), before);
      await reconnect(3);
      assert(groups.some((one) => one.status().leader === 3));
    }));

  for (const versions of [[1, 1, 2], [1, 2, 1]]) {
    it(`is not the successor of a stopping leader, with versions ${versions}`, () =>
      withFleet(versions, async (fleet, world) => {
        const { term } = fleet.at(1).status();
        await world.value(fleet.at(1).stop());
        await fleet.ledBy(versions.lastIndexOf(1) + 1);
        assertEquals(fleet.at(2).status().term, term + 1);
      }));
  }

  it("is reported by status() and explain() while the group is serving", () =>
    withFleet([1, 2, 1], async (fleet, world) => {
      await world.advance(ELECTION_MS);
      const { members, versions } = fleet.at(1).status();
      assertEquals(versions, { own: 1, stored: 1, oldest: 1 });
      assertEquals(members.map(({ version }) => version), [1, 2, 1]);
      assertEquals(fleet.at(1).explain(), {
        serving: true,
        reasons: [
          "the upgrade to version 2 waits for members 1 and 3, and can still be rolled back",
        ],
      });
      assertEquals(fleet.at(2).explain().reasons, [
        "the upgrade to version 2 waits for member 1, and can still be rolled back",
        "member 3 may run an older release too: ask the leader, member 1",
      ]);
    }));
});

describe("a member whose release is older than the state", () => {
  it("refuses reads and proposals, and says why", () =>
    withOutdated(async (fleet, world) => {
      const member = fleet.at(1);
      for (
        const [call, outcome] of [
          [() => member.read(null), undefined],
          [() => member.read(null, { consistency: "stale" }), undefined],
          [() => member.propose("b"), "notAppended"],
          [() => member.session().propose("b"), "notAppended"],
        ] as const
      ) {
        const error = await world.error(call());
        assert(isRaftError(error, "outdated"));
        assertEquals(error.outcome, outcome);
        assertStringIncludes(
          error.message,
          "runs version 1 of the machine, but the state has version 2. Upgrade",
        );
      }
      assertEquals(member.status().ready, false);
      const { reasons, serving } = member.explain();
      assertEquals(serving, false);
      assertStringIncludes(reasons.join(), "member 1 runs version 1");
    }));

  it("still replicates, takes snapshots and backups, and changes the membership", () =>
    withOutdated(async (fleet, world) => {
      const member = fleet.at(1);
      await world.value(fleet.at(3).stop());
      await world.value(fleet.at(2).propose("b"));
      await world.value(member.snapshot());
      await world.value(member.backup());
      await world.value(member.changeMembership({ remove: [3] }));
      await fleet.run(1, 2);
      assertEquals(await fleet.linesAt(1), ["1:a", "2:raise", "2:b"]);
    }));

  it("settles the calls that were pending when it learned of the new version", () =>
    withFleet([1, 2, 2], async (fleet, world) => {
      isolate(world, fleet.at(1));
      const long = { timeoutMs: 60_000 };
      await world.until(
        "the others have raised the version",
        () => fleet.stored.join() === "1,2,2",
      );
      await world.advance(2 * ELECTION_MS);
      const write = watch(fleet.at(1).propose("b", long));
      const read = watch(fleet.at(1).read(null, long));
      world.network.heal();
      assertEquals((await world.value(write)).result, 3);
      assert(isRaftError(await world.error(read), "outdated"));
    }));

  it("hands over if it leads, and loses no request", () =>
    withOutdated(async (fleet, world) => {
      fleet.drop(({ from, type }) => from === 1 && type === "timeoutNow");
      await fleet.handTo(1);
      const call = watch(fleet.at(2).propose("b"));
      await world.advance(2 * ELECTION_MS);
      fleet.drop(() => false);
      await world.value(call);
      assertEquals(await fleet.linesAt(2), ["1:a", "2:raise", "2:b"]);
    }));

  it("refuses the requests of a learner if no voter can take over", () =>
    withOutdated(async (fleet, world) => {
      await world.value(fleet.at(3).changeMembership({ demote: [3] }));
      await fleet.run(2, 1);
      const error = await world.error(fleet.at(3).propose("b"));
      assert(isRaftError(error, "outdated"));
    }));
});

describe("the versions of a machine", () => {
  it("are null in the status if the machine has none", () =>
    withWorld(1, async (world) => {
      const { members, versions } = (await world.member(1)).status();
      assertEquals([versions, members[0]?.version], [null, null]);
    }));

  for (const commandVersion of [1.5, 0]) {
    const message = `\`commandVersion\` is ${commandVersion}`;
    it(`are refused at the start with "${message}"`, () =>
      withWorld(1, async (world) => {
        const error = await world.error(
          world.place(1).host.startGroup({
            group: 1,
            id: 1,
            members: [{ id: 1, address: world.place(1).address }],
            machine: Object.assign(new Journal(), { commandVersion }),
          }),
        );
        assertInstanceOf(error, TypeError);
        assertStringIncludes(error.message, message);
      }));
  }
});
