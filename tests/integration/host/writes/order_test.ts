/** The rules of docs/guides/plain-raft.md#order-of-proposals. */
import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import * as fc from "fast-check";
import { isRaftError } from "../../../../src/contracts/errors.ts";
import { scaled } from "../../../support/effort.ts";
import { fulfilled, isolate } from "../../../support/host/outcomes.ts";
import {
  type LedGroup,
  type TestGroup,
  watch,
  withGroup,
  withWorld,
} from "../../../support/host/world.ts";

const WAYS = ["propose", "proposeAll", "session", "sequence"] as const;
type Way = typeof WAYS[number];

/** A pipeline that starts a call whenever one of its calls has ended. */
const PIPELINE = fc.record({
  /** The number of concurrent calls. */
  depth: fc.integer({ min: 1, max: 12 }),
  /** The size of each command. A few large ones fill a message or a write. */
  sizes: fc.array(fc.nat(19).map((n): number => n === 10 ? 600_000 : 8), {
    minLength: 1,
    maxLength: 40,
    size: "max",
  }),
  /** Calls beyond this number have to wait in a session. */
  maxResultsPerClient: fc.integer({ min: 1, max: 12 }),
});
type Pipeline = typeof PIPELINE extends fc.Arbitrary<infer T> ? T : never;

/** Each fault comes after a number of steps of the hosts and the network. */
const FAULTS = fc.array(
  fc.tuple(fc.nat(12), fc.constantFrom("isolate", "transfer", "lose")),
  { minLength: 1, maxLength: 3 },
);

interface Call {
  readonly id: number;
  /** The calls that had succeeded when this one was made. */
  readonly after: readonly number[];
  outcome?: "applied" | "notAppended" | "unknown";
}

/** Runs a pipeline, and returns its calls in the order in which it made them. */
async function run(
  member: TestGroup,
  way: Way,
  { depth, sizes }: Pipeline,
): Promise<Call[]> {
  const session = member.session();
  const calls: Call[] = [];
  const next = () => {
    const after = calls.filter(({ outcome }) => outcome === "applied");
    const call: Call = { id: calls.length, after: after.map(({ id }) => id) };
    calls.push(call);
    return call;
  };
  const commandOf = ({ id }: Call) => `${id}`.padEnd(sizes[id] ?? 0);
  const outcomeOf = (error: unknown) => {
    assert(isRaftError(error) && error.outcome !== undefined, `${error}`);
    return error.outcome;
  };
  const callOne = async (call: Call) => {
    const options = way === "sequence" ? { sequence: call.id } : {};
    const proposer = way === "propose" ? member : session;
    try {
      await proposer.propose(commandOf(call), options);
      call.outcome = "applied";
    } catch (error) {
      call.outcome = outcomeOf(error);
    }
  };
  const callAll = async (batch: Call[]) => {
    const results = await member.proposeAll(batch.map(commandOf));
    for (const call of batch) {
      const result = results.shift();
      call.outcome = result?.status === "rejected"
        ? outcomeOf(result.reason)
        : "applied";
    }
  };
  await Promise.all(Array.from({ length: depth }, async () => {
    while (calls.length < sizes.length) {
      const length = Math.min(depth, sizes.length - calls.length);
      await (way === "proposeAll"
        ? callAll(Array.from({ length }, next))
        : callOne(next()));
    }
  }));
  return calls;
}

function withPipelineGroup(
  { maxResultsPerClient }: Pipeline,
  test: (group: LedGroup) => Promise<void>,
): Promise<void> {
  return withWorld(3, async (world) => {
    await test(await world.ledGroup({ sessions: { maxResultsPerClient } }));
  });
}

/** Returns the ids of the applied commands, in the order of the log. */
async function appliedIds({ world, members }: LedGroup): Promise<number[]> {
  const leader = await world.leader(members);
  return (await world.value(leader.read(null))).map(Number);
}

describe("the order of proposals", () => {
  const runs = { numRuns: scaled(100), seed: 1 };

  for (const way of WAYS) {
    for (const role of ["leader", "follower"] as const) {
      it(`is the call order without faults: ${way} on a ${role}`, () =>
        fc.assert(
          fc.property(
            PIPELINE,
            (pipeline) =>
              withPipelineGroup(pipeline, async (group) => {
                const calls = run(group[role], way, pipeline);
                const ids = (await group.world.value(calls)).map(({ id }) =>
                  id
                );
                assertEquals(await appliedIds(group), ids);
              }),
          ),
          runs,
        ));

      it(`follows the successful calls under faults: ${way} on a ${role}`, () =>
        fc.assert(
          fc.property(
            PIPELINE,
            FAULTS,
            (pipeline, faults) =>
              withPipelineGroup(pipeline, async (group) => {
                const { members, world, world: { clock, network } } = group;
                const running = watch(run(group[role], way, pipeline));
                for (const [steps, fault] of faults) {
                  for (let step = 0; step < steps; step++) {
                    await Promise.resolve();
                    network.deliver();
                    clock.runScheduled();
                  }
                  const leader =
                    members.find((member) =>
                      member.status().role === "leader"
                    ) ?? group.leader;
                  if (fault === "isolate") {
                    isolate(world, leader);
                  } else if (fault === "lose") {
                    network.drop = () => true;
                  } else watch(leader.transferLeadership());
                  await world.advance(fault === "isolate" ? 2_500 : 100);
                  network.drop = () => false;
                  network.heal();
                }
                // A lost message costs a call its whole timeout.
                while (running().type === "pending") await world.advance(1_000);
                const calls = await world.value(running);
                const log = await appliedIds(group);
                assertEquals(log, [...new Set(log)]);
                for (const { after, id, outcome } of calls) {
                  const at = log.indexOf(id);
                  if (outcome !== "unknown") {
                    assertEquals(at >= 0, outcome === "applied");
                  }
                  if (at < 0) continue;
                  assertEquals(after.filter((it) => log.indexOf(it) > at), []);
                }
              }),
          ),
          runs,
        ));
    }
  }

  it("lets no new call of a session overtake one that has waited", () =>
    withWorld(1, async (world) => {
      const pipeline = {
        depth: 4,
        sizes: [8, 8, 8, 8, 8],
        maxResultsPerClient: 3,
      };
      const group = await world.ledGroup({
        sessions: { maxResultsPerClient: 3 },
      });
      await world.value(run(group.leader, "session", pipeline));
      assertEquals(await appliedIds(group), [0, 1, 2, 3, 4]);
    }));

  it("can differ from the call order after a failover", () =>
    withGroup(3, async ({ world, members, leader: old }) => {
      isolate(world, old);
      const first = watch(fulfilled(old.proposeAll(["a"])));
      await world.leader(members.filter((member) => member !== old));
      await world.until("it steps down", () => old.status().role !== "leader");
      const second = watch(old.propose("b"));
      world.network.heal();
      await world.value(first);
      await world.value(second);
      assertEquals(await world.value(old.read(null)), ["b", "a"]);
    }));

  it("can differ from the call order if a follower's message is lost", () =>
    withGroup(3, async ({ world, follower }) => {
      const session = follower.session();
      world.network.drop = () => true;
      const first = watch(session.propose("a"));
      await world.settle();
      world.network.drop = () => false;
      await world.value(session.propose("b"));
      await world.value(first);
      assertEquals(await world.value(follower.read(null)), ["b", "a"]);
    }));
});
