/**
 * Programs that run in the background, and what they cost.
 *
 * @module
 */
import { type ChildProcess, spawn } from "node:child_process";
import { closeSync, openSync, readFileSync } from "node:fs";
import process from "node:process";
import { processorMs, sendSignal } from "../../support/processes.ts";
import { until } from "../../support/waiting.ts";

const running = new Set<ChildProcess>();
process.once("exit", () => {
  for (const child of running) sendSignal(child, "SIGKILL");
});

/** A program that appends its output to a file, and ends with this process. */
export class Daemon {
  readonly #child: ChildProcess;
  readonly #ended: Promise<unknown>;
  readonly #log: string;

  constructor([command = "", ...args]: readonly string[], log: string) {
    const file = openSync(log, "a");
    const child = spawn(command, args, { stdio: ["ignore", file, file] });
    closeSync(file);
    running.add(child);
    this.#ended = new Promise((resolve) => child.once("close", resolve))
      .then(() => running.delete(child));
    this.#child = child;
    this.#log = log;
  }

  get isRunning(): boolean {
    return running.has(this.#child);
  }

  /** The CPU time of all threads so far, in milliseconds. */
  get processorMs(): number {
    return processorMs([this.#child.pid ?? NaN]) ?? NaN;
  }

  /** The highest resident memory so far. */
  get peakBytes(): number {
    const status = readFileSync(`/proc/${this.#child.pid}/status`, "utf8");
    return Number(/^VmHWM:\s*(\d+) kB/m.exec(status)?.[1]) * 1024;
  }

  /** Returns the lines of the output that match. */
  lines(pattern: RegExp): string[] {
    const lines = readFileSync(this.#log, "utf8").split("\n");
    return lines.filter((line) => pattern.test(line));
  }

  /** Waits for a successful response. Rejects if the program ends before. */
  async ready(probe: () => Promise<Response>): Promise<void> {
    await until(async () => {
      if (!this.isRunning) throw new Error(`Cannot start: see ${this.#log}`);
      const response = await probe().catch(() => undefined);
      await response?.arrayBuffer();
      return response?.ok;
    }, { what: `start (see ${this.#log})`, limitMs: 180_000, everyMs: 100 });
  }

  async kill(): Promise<void> {
    sendSignal(this.#child, "SIGKILL");
    await this.#ended;
  }
}
