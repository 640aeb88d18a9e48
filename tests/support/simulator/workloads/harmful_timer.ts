/**
 * A timer that blocks or crashes every leader that runs it.
 *
 * @module
 */
import type { MemberId } from "../../../../src/core/types.ts";
import type { SimRandom } from "../../../../src/simulator/base/prng.ts";
import { linksOf } from "../../../../src/simulator/platform/network.ts";
import type { Cluster } from "../../../../src/simulator/world/host.ts";
import { internalsOf } from "../../../../src/contracts/machine_internals.ts";
import { converge } from "../../../../src/simulator/liveness/convergence.ts";
import {
  describe,
  recoveryTimeoutMs,
  until,
} from "../../../../src/simulator/liveness/until.ts";
import { serve } from "../../../../src/simulator/liveness/serve.ts";
import type { Simulation } from "../../../../src/simulator/simulation.ts";
import type { SimGroup } from "../../../../src/simulator/world/group.ts";

/** A step of the wall clocks that makes the pending timers due. */
const TIMER_STEP_MS = 20_000;
/** Runs of a harmful timer after which it must be quarantined. */
const HARMFUL_RUNS = 4;
/** Long enough for an election. */
const OUTAGE_TIMEOUTS = 3;

/** Called after a leader has run the command of a timer. */
export type OnTimer = (id: unknown, leader: MemberId) => void;

/** The timer must commit or be quarantined, and all other due timers must run. */
export async function outlastHarmfulTimer(
  world: Simulation,
  random: SimRandom,
  onTimers: Map<SimGroup, OnTimer>,
): Promise<void> {
  const group = random.pick(world.groups);
  const timer = new HarmfulTimer(world, random);
  const handlers = () => group.leader()?.machine?.handlers;
  await converge(world, "before a harmful timer");
  onTimers.set(group, (id, leader) => timer.ran(id, leader));
  for (const { clock } of world.hosts) clock.step(TIMER_STEP_MS);
  await until(world, () => {
    const leader = group.leader();
    if (leader === undefined || timer.hasHostDown) return false;
    if (handlers()?.isBusy === false) return true;
    // With a stopped wall clock, only a write makes a leader look for timers.
    world.clientsOf(group).probe(leader);
    return false;
  }, {
    limitMs: HARMFUL_RUNS * recoveryTimeoutMs(world),
    describe: () => `a timer still takes leaders down: ${describe(group)}`,
  });
  onTimers.delete(group);
  const machine = handlers()?.own;
  const problems = (machine && internalsOf(machine).defined?.problems()) ?? [];
  if (problems.some(({ code }) => code === "timerQuarantined")) {
    world.marks.hit("timerQuarantined");
  }
  await serve(world, "after a harmful timer");
}

/** Picks one of the next timers of a group. */
class HarmfulTimer {
  readonly #world: Cluster;
  readonly #crashes: boolean;
  readonly #struck = new Set<MemberId>();
  #sparedCount: number;
  #id: unknown;

  constructor(world: Cluster, random: SimRandom) {
    this.#world = world;
    this.#crashes = random.chance(0.5);
    this.#sparedCount = random.pick([0, 0, 1, 2]);
  }

  get hasHostDown(): boolean {
    return this.#struck.size > 0;
  }

  /** Called after a leader has run the command of any timer. */
  ran(id: unknown, leader: MemberId): void {
    if (this.#sparedCount-- === 0) this.#id = id;
    if (id !== this.#id || this.#struck.has(leader)) return;
    const world = this.#world;
    const { electionMs, hosts, marks, network, time } = world;
    const host = world.ensureHost(leader);
    const event = { type: "timer", host: leader } as const;
    // A turn cannot be interrupted, so keep its messages from arriving.
    const links = linksOf(leader, hosts.map(({ id }) => id));
    network.cut(links);
    this.#struck.add(leader);
    marks.hit(this.#crashes ? "timerCrashedLeader" : "timerBlockedLeader");
    time.later(
      0,
      event,
      () => this.#crashes ? world.crash(host) : host.pause(),
    );
    time.later(OUTAGE_TIMEOUTS * electionMs, event, () => {
      network.heal(links);
      this.#struck.delete(leader);
      host.resume();
      host.start();
    });
  }
}
