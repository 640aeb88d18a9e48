/**
 * Records a guided scenario, using only actions that a visitor has too. It waits
 * for conditions instead of fixed times, so the narration follows the real code.
 *
 * @module
 */
import type { Flight, Frame, MemberFrame } from "./frame.ts";
import { memberOf } from "./frame.ts";
import { Run } from "./run.ts";
import type { Action, Setup } from "./script.ts";

/** Narration that describes the frame at `time`. */
export interface Chapter {
  readonly time: number;
  readonly title: string;
  readonly text: string;
}

const WAIT_TIMEOUT_MS = 5_000;
/** After this time, a message is far enough from its sender to be seen. */
const VISIBLE_MS = 18;

export class Director {
  readonly run: Run;
  readonly chapters: Chapter[] = [];
  /** Selects the messages that are dropped as time passes. */
  drops: ((message: Flight["message"]) => boolean) | undefined;

  constructor(setup: Setup) {
    this.run = new Run({ ...setup, actions: [] });
  }

  async act(...actions: readonly Action[]): Promise<void> {
    await this.run.act(this.run.end, ...actions);
  }

  async until(isReached: (frame: Frame) => boolean): Promise<void> {
    const deadline = this.run.end + WAIT_TIMEOUT_MS;
    for (let time = this.run.end; time < deadline; time++) {
      const frame = await this.run.seek(time);
      for (const { id, message, sentAt, lostAt } of frame.flights) {
        const canDrop = lostAt === Infinity && time - sentAt >= VISIBLE_MS;
        if (canDrop && this.drops?.(message)) await this.act(["drop", id]);
      }
      if (isReached(frame)) return;
    }
    throw new Error(`The scenario is stuck after step ${this.chapters.length}`);
  }

  untilMember(id: number, is: (member: MemberFrame) => boolean): Promise<void> {
    return this.until((frame) => is(memberOf(frame, id)));
  }

  /** Waits until all running members know that `index` is committed. */
  untilCommitted(index: number): Promise<void> {
    return this.until(({ members }) =>
      members.every((it) => it.role === "crashed" || it.commitIndex >= index)
    );
  }

  wait(ms: number): Promise<void> {
    const end = this.run.end + ms;
    return this.until(() => this.run.end >= end);
  }

  async say(title: string, text: string): Promise<void> {
    await this.wait(VISIBLE_MS);
    this.chapters.push({ time: this.run.end, title, text });
    // The next action must not appear in this chapter's frame.
    await this.wait(1);
  }
}
