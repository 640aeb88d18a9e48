/**
 * Holds a move at one step, so that a fault cannot miss it. A breakpoint is a file.
 * Each host that reaches it says so, and blocks its thread until the file is gone.
 *
 * @module
 */
import { existsSync, writeSync } from "node:fs";
import { join } from "node:path";

/** In the order of a move. */
export const STEPS = [
  "unfenced",
  "fenced",
  "streaming",
  "loaded",
  "replicating",
  "accepted",
  // The old group, if any, is fenced, but the draft has not taken its name yet.
  "switching",
  "promoted",
  "undeleted",
  "deleting",
  "erasing",
] as const;
export type Step = typeof STEPS[number];

export class Breakpoints {
  readonly #directory: string;

  constructor(directory: string) {
    this.#directory = directory;
  }

  pathOf(step: Step): string {
    return join(this.#directory, step);
  }

  isSet(step: Step): boolean {
    return existsSync(this.pathOf(step));
  }

  reach(step: Step): void {
    if (!this.isSet(step)) return;
    writeSync(2, `reached ${step}\n`);
    const never = new Int32Array(new SharedArrayBuffer(4));
    while (this.isSet(step)) Atomics.wait(never, 0, 0, 2);
  }
}
