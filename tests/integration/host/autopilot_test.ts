/** Tests of `runAutopilot` on a clock and a network that the test controls. */
import { describe, it } from "node:test";
import { assert, assertEquals, assertRejects } from "@std/assert";
import {
  type AutopilotEvent,
  type AutopilotGroup,
  type AutopilotOptions,
  runAutopilot,
} from "../../../src/host/autopilot.ts";
import type { NewMember } from "../../../src/host/membership/membership_change.ts";
import { seededRandom } from "../../../src/util/random.ts";
import { Journal } from "../../support/host/machines.ts";
import {
  addressOf,
  INITIAL_MEMBERS,
  memberAt,
  type TestGroup,
  type TestOptions,
  TICK_MS,
  watch,
  withGroup,
  withWorld,
  type World,
} from "../../support/host/world.ts";
import {
  assertEachMentions,
  assertMentions,
  type Fact,
} from "../../support/messages.ts";
import { scaled } from "../../support/effort.ts";

const GONE_MS = 10_000;
/** Time after which the autopilot has certainly seen that a member is gone. */
const SURELY_GONE_MS = GONE_MS + 2_500;
const VOTERS = [1, 2, 3];

/** A group whose members all run the autopilot. */
class Trial {
  readonly world: World;
  readonly members: TestGroup[] = [];
  readonly events: AutopilotEvent[] = [];
  /** Ids of the members that are cut off. */
  readonly gone = new Set<number>();

  constructor(world: World) {
    this.world = world;
    const isGone = (address: string) =>
      [...this.gone].some((id) => addressOf(id) === address);
    world.network.drop = ({ from, to }) => isGone(from) || isGone(to);
  }

  /** Starts the initial voters, the witnesses, and the others as learners. */
  static async start(
    world: World,
    voters: readonly number[] = VOTERS,
    options: TestOptions = {},
    witnesses: readonly number[] = [],
  ): Promise<Trial> {
    const trial = new Trial(world);
    const members = voters.map(memberAt);
    const add: NewMember[] = [];
    for (let id = 1; id <= world.places.length; id++) {
      const isVoter = voters.includes(id);
      const bootstrap = isVoter ? { members } : { members: undefined };
      const member = await world.member(id, new Journal(), {
        ...options,
        ...bootstrap,
        join: !isVoter,
      });
      trial.members.push(member);
      const role = witnesses.includes(id) ? "witness" : "learner";
      if (!isVoter) add.push({ id, address: addressOf(id), role });
    }
    const leader = await trial.leader();
    if (add.length > 0) {
      // A new witness cannot prove that it has caught up.
      const force = witnesses.length > 0;
      await world.value(leader.changeMembership({ add }, { force }));
    }
    return trial;
  }

  run(options: Partial<AutopilotOptions> = {}): void {
    for (const member of this.members) {
      void runAutopilot(member, this.options(options));
    }
  }

  /**
   * Runs the autopilot only on the leader, until a member is gone. Calls
   * `first` between the decision of the autopilot and its change.
   */
  async runAfter(
    first: (leader: TestGroup) => Promise<unknown>,
  ): Promise<void> {
    const leader = await this.leader();
    const group: AutopilotGroup = {
      barrier: () => leader.barrier(),
      status: () => leader.status(),
      whileLeading: (work, options) => leader.whileLeading(work, options),
      changeMembership: async (change, options) => {
        await first(leader);
        return await leader.changeMembership(change, options);
      },
    };
    void runAutopilot(group, this.options());
    await this.world.advance(SURELY_GONE_MS);
  }

  options(options: Partial<AutopilotOptions> = {}): AutopilotOptions {
    return {
      voters: 3,
      goneMs: GONE_MS,
      clock: this.world.clock,
      onEvent: (event) => this.events.push(event),
      ...options,
    };
  }

  member(id: number): TestGroup {
    const member = this.members[id - 1];
    assert(member !== undefined);
    return member;
  }

  /** Returns the leader of the members that are not cut off. */
  async leader(): Promise<TestGroup> {
    let leader: TestGroup | undefined;
    await this.world.until("a leader is ready", () => {
      leader = this.members.find((member) => {
        const { ready, role } = member.status();
        return role === "leader" && ready && !this.gone.has(member.id);
      });
      return leader !== undefined;
    });
    assert(leader !== undefined);
    return leader;
  }

  /** Returns a voter that is neither the leader nor cut off. */
  async follower(): Promise<TestGroup> {
    const leader = await this.leader();
    const id = leader.status().conf.voters.find((voter) =>
      voter !== leader.id && !this.gone.has(voter)
    );
    assert(id !== undefined);
    return this.member(id);
  }

  async voters(): Promise<readonly number[]> {
    return (await this.leader()).status().conf.voters;
  }

  get types(): string[] {
    return this.events.map(({ type }) => type);
  }
}

/**
 * Asserts that this is the only event, and that its message has these facts.
 */
function assertEvent(
  events: Trial["events"],
  expected: object,
  ...facts: readonly Fact[]
): void {
  assertEquals(events.map(({ type, change }): object => ({ type, change })), [
    expected,
  ]);
  assertMentions(events[0]?.message, ...facts);
}

describe("runAutopilot() when a voter is gone", () => {
  it("replaces the voter by a standby in one change, but only after the configured time", () =>
    withWorld(4, async (world) => {
      const trial = await Trial.start(world);
      const { id: memberId } = await trial.follower();
      const { conf } = (await trial.leader()).status();
      trial.run();
      await world.advance(5_000);
      trial.gone.add(memberId);
      await world.advance(GONE_MS - 100);
      assertEquals(await trial.voters(), VOTERS);
      await world.advance(SURELY_GONE_MS - GONE_MS);
      const rest = VOTERS.filter((id) => id !== memberId);
      assertEquals(await trial.voters(), [...rest, 4]);
      assertEvent(
        trial.events,
        { type: "changed", change: { promote: [4], remove: [memberId] } },
        `replace member ${memberId}`,
        "10 s",
      );
      // A joint configuration is entered and left, with nothing in between.
      const { version } = (await trial.leader()).status().conf;
      assertEquals(version, conf.version + 2);
    }));

  it("removes the voter if the group has more voters than its target", () =>
    withWorld(4, async (world) => {
      const trial = await Trial.start(world, [1, 2, 3, 4]);
      const { id } = await trial.follower();
      trial.run();
      trial.gone.add(id);
      await world.advance(SURELY_GONE_MS);
      assertEquals((await trial.voters()).includes(id), false);
      assertEquals(trial.types, ["changed"]);
    }));

  it("replaces a lost voter if its removal would let the witnesses alone be a quorum", () =>
    withWorld(5, async (world) => {
      const trial = await Trial.start(world, [1, 2], {}, [3, 4]);
      const { id: memberId } = await trial.follower();
      trial.run();
      trial.gone.add(memberId);
      await world.advance(SURELY_GONE_MS);
      const rest = [1, 2, 3, 4, 5].filter((id) => id !== memberId);
      assertEquals(await trial.voters(), rest);
      assertEvent(
        trial.events,
        { type: "changed", change: { promote: [5], remove: [memberId] } },
        `replace member ${memberId}`,
        "10 s",
      );
    }));

  it("replaces a lost data member before it removes a lost witness", () =>
    withWorld(7, async (world) => {
      const trial = await Trial.start(world, [1, 2, 3], {}, [4, 5, 6]);
      const { id: memberId } = await trial.follower();
      trial.run();
      trial.gone.add(memberId).add(4);
      await world.advance(SURELY_GONE_MS);
      assertEquals(trial.events.map(({ change }) => change), [
        { promote: [7], remove: [memberId] },
      ]);
      await world.advance(SURELY_GONE_MS);
      const rest = [1, 2, 3, 5, 6, 7].filter((id) => id !== memberId);
      assertEquals(await trial.voters(), rest);
    }));

  it("keeps the voter if there is no standby and the witnesses would become a quorum", () =>
    withWorld(4, async (world) => {
      const trial = await Trial.start(world, [1, 2], {}, [3, 4]);
      const { id } = await trial.follower();
      trial.run();
      trial.gone.add(id);
      await world.advance(2 * GONE_MS);
      assertEquals(await trial.voters(), [1, 2, 3, 4]);
      assertEvent(
        trial.events,
        { type: "blocked", change: { remove: [id] } },
        `remove member ${id}`,
        "10 s",
        "witnesses",
      );
    }));

  it("keeps the voter if there is no standby, and reports the problem only once", () =>
    withWorld(3, async (world) => {
      const trial = await Trial.start(world);
      const { id } = await trial.follower();
      trial.run();
      trial.gone.add(id);
      await world.advance(10 * GONE_MS);
      assertEquals(await trial.voters(), VOTERS);
      assertEvent(
        trial.events,
        { type: "blocked", change: { remove: [id] } },
        `remove member ${id}`,
        "10 s",
        "2 of 3",
      );
    }));

  it("removes one voter per period if several are gone", () =>
    withWorld(5, async (world) => {
      const trial = await Trial.start(world, [1, 2, 3, 4, 5]);
      trial.run();
      for (let count = 0; count < 2; count++) {
        trial.gone.add((await trial.follower()).id);
      }
      await world.advance(SURELY_GONE_MS);
      assertEquals((await trial.voters()).length, 4);
      await world.advance(GONE_MS - 2_500);
      assertEquals((await trial.voters()).length, 4);
      await world.advance(SURELY_GONE_MS);
      assertEquals((await trial.voters()).length, 3);
    }));

  it("only reports the change in a dry run", () =>
    withWorld(4, async (world) => {
      const trial = await Trial.start(world);
      const { id } = await trial.follower();
      trial.run({ dryRun: true });
      trial.gone.add(id);
      await world.advance(3 * GONE_MS);
      assertEquals(await trial.voters(), VOTERS);
      assertEquals(trial.types, ["planned"]);
      assertEquals(trial.events[0]?.change, { promote: [4], remove: [id] });
    }));

  it("removes no voter if an operator has just removed another one", () =>
    withWorld(4, async (world) => {
      const trial = await Trial.start(world, [1, 2, 3, 4]);
      const { id } = await trial.follower();
      trial.gone.add(id);
      const other = await trial.follower();
      // Both changes together would leave two voters.
      await trial.runAfter((leader) =>
        leader.changeMembership({ remove: [other.id] })
      );
      assertEquals(trial.types[0], "failed");
      assertEquals((await trial.voters()).length, 3);
    }));

  it("retries a failed change without waiting for `goneMs` again", () =>
    withWorld(4, async (world) => {
      const trial = await Trial.start(world);
      const { id } = await trial.follower();
      trial.gone.add(id);
      let failures = 0;
      await trial.runAfter(async () => {
        if (failures++ > 0) return;
        await new Promise<void>((resolve) => {
          world.clock.setTimer(resolve, GONE_MS);
        });
        throw new Error("timed out");
      });
      await world.advance(GONE_MS);
      assertEquals(trial.types, ["failed", "changed"]);
      assertEquals((await trial.voters()).includes(id), false);
    }));

  it("does not forward its change to the next leader", () =>
    withWorld(4, async (world) => {
      const trial = await Trial.start(world);
      const { id } = await trial.follower();
      trial.gone.add(id);
      const { id: next } = await trial.follower();
      await trial.runAfter((leader) => leader.transferLeadership(next));
      assertEquals(await trial.voters(), VOTERS);
    }));
});

describe("runAutopilot() with standbys", () => {
  it("promotes one if there are fewer voters than wanted", () =>
    withWorld(5, async (world) => {
      const trial = await Trial.start(world);
      trial.run({ voters: 4 });
      await world.advance(2 * GONE_MS);
      assertEquals(await trial.voters(), [1, 2, 3, 4]);
      assertEachMentions(trial.events.map(({ message }) => message), [
        "promote member 4",
        "3 of 4",
      ]);
    }));

  it("neither promotes nor removes the learners in `keep`", () =>
    withWorld(6, async (world) => {
      const trial = await Trial.start(world);
      trial.gone.add(5);
      trial.run({ voters: 5, keep: [4, 5] });
      await world.advance(3 * GONE_MS);
      const { conf } = (await trial.leader()).status();
      assertEquals([conf.voters, conf.learners], [[1, 2, 3, 6], [4, 5]]);
    }));

  it("removes a learner that is gone, and does not promote it", () =>
    withWorld(4, async (world) => {
      const trial = await Trial.start(world);
      trial.gone.add(4);
      trial.run({ voters: 4 });
      await world.advance(SURELY_GONE_MS);
      const { conf } = (await trial.leader()).status();
      assertEquals([conf.voters, conf.learners], [VOTERS, []]);
      assertEquals(trial.types, ["changed"]);
    }));

  it("removes a learner that was gone before this leader was elected", () =>
    withWorld(4, async (world) => {
      world.network.sendsStorageIds = true;
      const trial = await Trial.start(world);
      await world.advance(1_000);
      trial.gone.add(4);
      const [leader, next] = [await trial.leader(), await trial.follower()];
      await world.value(leader.transferLeadership(next.id));
      trial.run();
      await world.advance(SURELY_GONE_MS);
      assertEquals((await trial.leader()).status().conf.learners, []);
    }));

  it("does not cancel the addition of a voter that starts late", () =>
    withWorld(4, async (world) => {
      const trial = new Trial(world);
      for (const id of VOTERS) {
        const options = { members: INITIAL_MEMBERS };
        trial.members.push(await world.member(id, new Journal(), options));
      }
      const leader = await trial.leader();
      trial.run();
      const add = [memberAt(4)];
      const timeoutMs = 10 * GONE_MS;
      const adding = watch(leader.changeMembership({ add }, { timeoutMs }));
      await world.advance(2 * GONE_MS);
      assertEquals(adding().type, "pending");
      await world.member(4, new Journal(), { members: undefined, join: true });
      await world.value(adding);
      assertEquals(await trial.voters(), [1, 2, 3, 4]);
      assertEquals(trial.events, []);
    }));
});

describe("runAutopilot() when a member's downtime is unknown", () => {
  it("restarts the measurement on a new leader", () =>
    withWorld(4, async (world) => {
      const trial = await Trial.start(world);
      const { id } = await trial.follower();
      trial.run();
      trial.gone.add(id);
      await world.advance(GONE_MS - 1_000);
      const [leader, next] = [await trial.leader(), await trial.follower()];
      await world.value(leader.transferLeadership(next.id));
      await world.advance(GONE_MS - 1_000);
      assertEquals(await trial.voters(), VOTERS);
      await world.advance(SURELY_GONE_MS);
      assertEquals((await trial.voters()).includes(id), false);
    }));

  for (const clock of ["runs on", "stands still"] as const) {
    it(`restarts the measurement after a suspension during which the monotonic clock ${clock}`, () =>
      withWorld(4, async (world) => {
        const trial = await Trial.start(world);
        const { id } = await trial.follower();
        trial.run();
        trial.gone.add(id);
        await world.advance(GONE_MS - 2_000);
        if (clock === "runs on") world.clock.skip(3_600_000);
        else world.clock.wallOffset += 3_600_000;
        await world.advance(GONE_MS - 1_000);
        assertEquals(await trial.voters(), VOTERS);
        await world.advance(SURELY_GONE_MS);
        assertEquals((await trial.voters()).includes(id), false);
      }));
  }

  it("replaces a voter that is lost while the group is quiesced", () =>
    withWorld(4, async (world) => {
      const trial = await Trial.start(world, VOTERS, {
        tuning: { quiesceTicks: 20 },
      });
      trial.run();
      await world.advance(2 * GONE_MS);
      const [leader, { id }] = [await trial.leader(), await trial.follower()];
      trial.gone.add(id);
      world.network.peerState(addressOf(leader.id), addressOf(id), {
        type: "unreachable",
        reason: "timed out",
        refused: false,
      });
      await world.advance(GONE_MS - 2_000);
      assertEquals(await trial.voters(), VOTERS);
      await world.advance(5_000);
      assertEquals(trial.events.map(({ change }) => change), [{
        promote: [4],
        remove: [id],
      }]);
    }));

  it("fills a vacancy in a quiesced group", () =>
    withWorld(3, async (world) => {
      const trial = await Trial.start(world, [1, 2], {
        tuning: { quiesceTicks: 20 },
      });
      await world.advance(GONE_MS);
      trial.run();
      await world.advance(GONE_MS);
      assertEquals(await trial.voters(), VOTERS);
    }));

  it("removes no member of a quiesced group, and does not wake the group", () =>
    withWorld(4, async (world) => {
      const trial = await Trial.start(world, VOTERS, {
        tuning: { quiesceTicks: 20 },
      });
      trial.run();
      await world.advance(60 * TICK_MS);
      const sent = world.network.sent.length;
      await world.advance(10 * GONE_MS);
      assertEquals(world.network.sent.length, sent);
      // After waking, the first messages of this member are late.
      trial.gone.add((await trial.follower()).id);
      const leader = await trial.leader();
      await world.value(leader.propose("a"));
      await world.advance(GONE_MS / 2);
      assertEquals(trial.events, []);
    }));
});

describe("runAutopilot() during random faults", () => {
  for (let seed = 1; seed <= scaled(4); seed++) {
    it(`removes only members that are gone, and keeps 3 voters (seed ${seed})`, () =>
      withWorld(5, async (world) => {
        const { clock } = world;
        const trial = await Trial.start(world);
        const random = seededRandom(seed);
        /** When the members were last cut off, and when they returned. */
        const lost = new Map<number, number>();
        const back = new Map<number, number>();
        const removed: { id: number; isGone: boolean }[] = [];
        const onEvent = ({ change: { remove = [] }, type }: AutopilotEvent) => {
          if (type !== "changed") return;
          for (const id of remove) {
            const lostMs = clock.now() - (lost.get(id) ?? Infinity);
            // The member may return while the change is in progress.
            const backMs = clock.now() - (back.get(id) ?? Infinity);
            removed.push({ id, isGone: lostMs >= GONE_MS && backMs < 1_000 });
          }
        };
        trial.run({ onEvent });
        for (let step = 0; step < 30; step++) {
          // At most one member is cut off, so that a quorum remains.
          const [gone] = trial.gone;
          if (gone !== undefined) {
            trial.gone.delete(gone);
            back.set(gone, clock.now());
          } else {
            const id = 1 + Math.floor(random() * 5);
            trial.gone.add(id);
            lost.set(id, clock.now());
            back.delete(id);
          }
          if (random() < 0.2) clock.skip(random() * 5 * GONE_MS);
          await world.advance(random() * 2 * GONE_MS);
          for (const member of trial.members) {
            const { voters } = member.status().conf;
            assert(voters.length === 0 || voters.length >= 3);
          }
        }
        assert(removed.length > 0, "no member was removed");
        assertEquals(removed.filter(({ isGone }) => !isGone), []);
        const leader = await trial.leader();
        await world.value(leader.propose("a"));
      }));
  }
});

describe("the options of runAutopilot()", () => {
  const group: AutopilotGroup = {
    barrier: () => Promise.reject(new Error("unexpected")),
    changeMembership: () => Promise.reject(new Error("Not expected")),
    status: () => {
      throw new Error("Not expected");
    },
    whileLeading: () => Promise.resolve(),
  };

  it("are checked", async () => {
    for (
      const [options, message] of [
        [{ voters: 2 }, "voters is 2"],
        [{ voters: 3, keep: [4, 0] }, "keep[1] is 0"],
        [{ voters: 3, goneMs: 9_999 }, "goneMs is 9999"],
        [{ voters: 3, goneMs: Infinity }, "goneMs is Infinity"],
      ] as const
    ) {
      await assertRejects(
        () => runAutopilot(group, options),
        RangeError,
        message,
      );
    }
    const wrong = Object.assign({ voters: 3 }, { goneMS: 1 });
    await assertRejects(
      () => runAutopilot(group, wrong),
      TypeError,
      'did you mean "goneMs"?',
    );
  });

  it("include a signal that ends the autopilot", () =>
    withGroup(1, async ({ world, leader: member }) => {
      const end = new AbortController();
      const { clock } = world;
      const done = watch(
        runAutopilot(member, { voters: 3, clock, signal: end.signal }),
      );
      await world.advance(1_000);
      assertEquals(done().type, "pending");
      end.abort();
      await world.settle();
      assertEquals(done().type, "resolved");
    }));
});
