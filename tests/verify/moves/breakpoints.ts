/**
 * Holds a move at one step, so that a fault cannot miss it. A breakpoint is a file.
 * Each host that reaches it says so, and blocks its thread until the file is gone.
 *
 * @module
 */
import { existsSync, writeSync } from "node:fs";
import { join } from "node:path";

/** The steps of a restore after its upload. */
export const RESTORING = [
  "loaded",
  "replicating",
  "accepted",
  // The old group, if any, is fenced, but the draft has not taken its name yet.
  "switching",
  "promoted",
] as const;
export const MOVING = [
  "checked",
  "planned",
  "fenced",
  "streaming",
  ...RESTORING,
  "arrived",
  "finished",
  "erasing",
] as const;
/** The source undoes its fence by restoring the group in place. */
export const CANCELING = [
  "undecided",
  "refused",
  "canceled",
  ...RESTORING,
  "erasing",
] as const;
export type Step = typeof MOVING[number] | typeof CANCELING[number];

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
