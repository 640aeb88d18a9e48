/**
 * Runs many attackers at the same time.
 *
 * @module
 */
import { drawFrom } from "../../support/random.ts";
import {
  attack,
  leaveQuickly,
  sendSlowly,
  type Sent,
  stayIdle,
  stopHalfway,
  type Target,
} from "./attackers.ts";
import { sleep } from "../../support/waiting.ts";
import { breakWebSockets } from "./websocket_attacks.ts";

/** What to send. */
export interface FrameOptions {
  /** Number of frames and handshakes with random damage. */
  readonly frames: number;
  /** Maximum number of hostile frames per second. */
  readonly rate: number;
  readonly seed: number;
}

/** Many attackers. The parameters can be sent to another thread. */
export interface Attackers {
  sendFrames(targets: readonly Target[], options: FrameOptions): Promise<Sent>;
  openConnections(targets: readonly Target[], count: number): Promise<void>;
  breakWebSockets(urls: readonly string[], seed: number): Promise<number>;
}

/**
 * Number of attackers that are connected at the same time. It is below the limit
 * for connections without a handshake, so that members read all frames.
 */
const ATTACKERS = 24;

/** Runs the attackers in this thread. */
export const crowd: Attackers = {
  breakWebSockets,
  sendFrames,
  openConnections,
};

/** Sends hostile frames to all targets, until enough of them were damaged. */
async function sendFrames(
  targets: readonly Target[],
  { frames, rate, seed }: FrameOptions,
): Promise<Sent> {
  const startMs = performance.now();
  let total = 0;
  let damaged = 0;
  const work = async (attacker: number): Promise<void> => {
    const draw = drawFrom(seed + attacker);
    for (let turn = attacker; damaged < frames; turn++) {
      const target = targets[turn % targets.length];
      if (target === undefined) return;
      const sent = await attack(target, draw);
      total += sent.total;
      damaged += sent.damaged;
      const earlyMs = startMs + 1_000 * total / rate - performance.now();
      if (earlyMs > 0) await sleep(earlyMs);
    }
  };
  await Promise.all(Array.from({ length: ATTACKERS }, (_, i) => work(i)));
  return { total, damaged };
}

/**
 * Opens connections and waits until the targets have closed them. Half of the
 * attackers leave by themselves.
 */
async function openConnections(
  targets: readonly Target[],
  count: number,
): Promise<void> {
  const kinds = [sendSlowly, stopHalfway, stayIdle, stayIdle];
  const attackers: Promise<void>[] = [];
  for (let i = 0; i < count; i++) {
    const target = targets[i % targets.length];
    const act = i % 4 < 2 ? leaveQuickly : kinds[(i >> 2) % kinds.length];
    if (target === undefined || act === undefined) continue;
    // The target can refuse a connection at any time.
    attackers.push(act(target).catch(() => {}));
    if (i % 50 === 0) await sleep(0);
  }
  await Promise.all(attackers);
}
