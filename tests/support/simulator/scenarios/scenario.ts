/**
 * Runs a scenario: a deployment with random faults, and then without them.
 *
 * @module
 */
import type { SimRandom } from "../../../../src/simulator/base/prng.ts";
import type { FaultKind } from "../../../../src/simulator/options/options.ts";
import {
  drawPartition,
  linksOf,
} from "../../../../src/simulator/platform/network.ts";
import type { Deployment, Server } from "./deployment.ts";

/** A program, its users and the checks of both. */
export interface Scenario {
  readonly deployment: Deployment;
  /** Numbers of operations that have succeeded, or have an unknown outcome. */
  readonly counts: { readonly ok: number; readonly unknown: number };
  /** Starts the servers and the actors, before the faults begin. */
  start(): void;
  /**
   * Checks liveness and the history, after the faults have ended.
   *
   * @throws {Violation} If a check fails.
   */
  finish(): Promise<void>;
  /** Releases real resources, also after a failure. */
  close?(): void;
}

/** Begins a fault, and returns a function that ends it. */
type Fault = (
  server: Server,
  deployment: Deployment,
  random: SimRandom,
) => () => void;

function crash(server: Server): () => void {
  server.crash();
  return () => server.start();
}

/** The faults that need no knowledge of the program. */
const FAULTS: Partial<Record<FaultKind, Fault>> = {
  crash,
  crashAll(_, { servers }) {
    const ends = servers.map(crash);
    return () => ends.forEach((end) => end());
  },
  bounce(server) {
    crash(server)();
    return () => {};
  },
  stopHost(server) {
    const { host, process } = server;
    const end = () => server.process === process && server.crash();
    if (host !== undefined) process.run(() => server.stopHost()).then(end, end);
    return () => {
      end();
      server.start();
    };
  },
  pause({ process }) {
    process.stop();
    return () => process.resume();
  },
  partition(_, { network, options, servers }, random) {
    const numbers = servers.map(({ number }) => number);
    const shape = random.pick(options.faults.shapes);
    const links = drawPartition(shape, numbers, random);
    network.cut(links);
    return () => network.heal(links);
  },
  isolateLeader(server, { network, servers }) {
    const links = linksOf(server.number, servers.map(({ number }) => number));
    network.cut(links);
    return () => network.heal(links);
  },
  clog(server, { network, options, servers, time }, random) {
    const link = { from: server.number, to: random.pick(servers).number };
    network.clog(link, time.now + random.below(options.faults.lastMs));
    return () => {};
  },
  lossBurst(_, { network }) {
    network.burstRate = 0.4;
    return () => network.burstRate = 0;
  },
  slowDisk({ disk }) {
    disk.slowness = 20;
    return () => disk.heal();
  },
  hangDisk({ disk }) {
    disk.hang();
    return () => disk.heal();
  },
  failDisk({ disk }) {
    disk.willFail = true;
    return () => {};
  },
  stepClock({ clock }, _, random) {
    clock.step(random.between(-60_000, 60_000));
    return () => {};
  },
};

/** Limits concurrent faults, so that the program makes progress. */
const MAX_ACTIVE = 2;

/** @throws {Violation} If a check fails. */
export async function runScenario(scenario: Scenario): Promise<void> {
  const { deployment } = scenario;
  const { clock, ticks } = deployment.options;
  scenario.start();
  deployment.spawn(() => injectFaults(deployment));
  await deployment.time.runUntil(ticks * clock.tickMs);
  deployment.calm();
  await scenario.finish();
}

async function injectFaults(deployment: Deployment): Promise<void> {
  const { gapMs, kinds, lastMs } = deployment.options.faults;
  const random = deployment.random.fork("faults");
  const faults = [crash, ...kinds.flatMap((kind) => FAULTS[kind] ?? [])];
  let activeCount = 0;
  for (;;) {
    await deployment.sleep(random.below(2 * gapMs));
    if (deployment.isCalm) return;
    const servers = deployment.servers.filter(({ isRetired }) => !isRetired);
    if (activeCount >= MAX_ACTIVE || servers.length === 0) continue;
    activeCount++;
    const end = random.pick(faults)(random.pick(servers), deployment, random);
    void deployment.sleep(random.below(lastMs)).then(() => {
      activeCount--;
      end();
    });
  }
}
