/**
 * Plays a script and keeps its frames. Looking at the past is a lookup, while
 * acting in the past replays the script on a new cluster.
 *
 * @module
 */
import { Cluster } from "./cluster.ts";
import type { Frame } from "./frame.ts";
import {
  type Action,
  MAX_ACTIONS,
  MAX_TIME_MS,
  type Script,
} from "./script.ts";

/** Calls of the asynchronous methods must not overlap. */
export class Run {
  #script: Script;
  #cluster: Cluster;
  #frames: Frame[] = [];
  /** The number of actions that the cluster has performed. */
  #performed = 0;
  #end = 0;

  constructor(script: Script) {
    this.#script = script;
    this.#cluster = new Cluster(script);
  }

  get script(): Script {
    return this.#script;
  }

  get frames(): readonly Frame[] {
    return this.#frames;
  }

  /** The latest time that has been played. */
  get end(): number {
    return this.#end;
  }

  /** Returns the frame at `time`, and first plays that far if necessary. */
  async seek(time: number): Promise<Frame> {
    const end = Math.min(time, MAX_TIME_MS);
    for (;;) {
      const due = this.#script.actions[this.#performed];
      const next = Math.min(this.#cluster.nextTime, due?.at ?? Infinity);
      if (next > end) break;
      this.#keep(await this.#cluster.runUntil(next));
      if (due?.at !== next) continue;
      this.#keep(await this.#cluster.act(due.action));
      this.#performed++;
    }
    this.#end = Math.max(this.#end, end);
    const frame = this.#frames.findLast((it) => it.time <= time);
    if (frame === undefined) throw new RangeError("A run begins at time 0");
    return frame;
  }

  /** Performs actions at the time `at`, and discards everything after it. */
  async act(at: number, ...added: readonly Action[]): Promise<Frame> {
    const actions = [
      ...this.#script.actions.filter((it) => it.at <= at),
      ...added.map((action) => ({ at, action })),
    ];
    if (actions.length > MAX_ACTIONS) {
      throw new RangeError(
        `A run is limited to ${MAX_ACTIONS} actions. Rewind, or start a new run`,
      );
    }
    this.#script = { ...this.#script, actions };
    if (at < this.#end) {
      // The old cluster needs no cleanup, because it owns no real timers.
      this.#cluster = new Cluster(this.#script);
      this.#frames = [];
      this.#performed = this.#end = 0;
    }
    return await this.seek(at);
  }

  /** Returns the next time at which a message is sent or arrives. */
  async nextStep(from: number): Promise<number> {
    const inFlight = async (time: number) =>
      (await this.seek(time)).flights.map(({ id }) => id).join();
    const before = await inFlight(from);
    // If every member is down, nothing will ever happen.
    const limit = Math.min(from + 1_000, MAX_TIME_MS);
    let time = from;
    while (time < limit && await inFlight(time) === before) time++;
    return time;
  }

  /** Keeps only the last frame of each millisecond. */
  #keep(frame: Frame): void {
    if (this.#frames.at(-1)?.time === frame.time) this.#frames.pop();
    this.#frames.push(frame);
  }
}
