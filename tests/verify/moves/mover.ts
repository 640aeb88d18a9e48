/**
 * The operator's computer, which runs the shipped `balsa` command.
 *
 * @module
 */
import { readFileSync } from "node:fs";
import type { Network } from "../../support/e2e/network.ts";
import {
  type Command,
  type Ended,
  TestProcess,
} from "../../support/e2e/process.ts";
import { RUNTIMES } from "../../support/e2e/runtimes.ts";
import { present } from "../../support/present.ts";

/** What the mover needs of its site. */
interface Site {
  readonly network: Network;
  record(mover: Mover, line: string): void;
}

/** Returns the peak of the resident memory. */
export function readPeakBytes({ pid }: TestProcess): number {
  const status = readFileSync(`/proc/${pid}/status`, "utf8");
  return 1024 * Number(/VmHWM:\s*(\d+)/.exec(status)?.[1]);
}

export class Mover {
  readonly id: number;
  /** An index into `RUNTIMES`. */
  runtime = 0;
  peakBytes = 0;
  readonly #site: Site;
  readonly #commands: readonly Command[];
  readonly #children: TestProcess[] = [];

  constructor(site: Site, id: number, commands: readonly Command[]) {
    this.id = id;
    this.#site = site;
    this.#commands = commands;
  }

  get label(): string {
    return `${RUNTIMES[this.runtime]} mover`;
  }

  /** @param isLocal Whether to run in the test's namespace, where nginx listens. */
  async run(args: readonly string[], isLocal: boolean): Promise<Ended> {
    const child = new TestProcess([
      ...isLocal ? [] : this.#site.network.enter(this.id),
      ...present(this.#commands[this.runtime]),
      ...args,
    ]);
    this.#children.push(child);
    const sampler = setInterval(() => {
      try {
        this.peakBytes = Math.max(this.peakBytes, readPeakBytes(child) || 0);
      } catch {
        // The process has just ended.
      }
    }, 100);
    const ended = await child.ended;
    clearInterval(sampler);
    const { code, err, signal } = ended;
    this.#site.record(this, `ended with ${signal ?? code} ${err}`);
    return ended;
  }

  async kill(signal: NodeJS.Signals = "SIGKILL"): Promise<void> {
    await Promise.all(this.#children.map((child) => child.signal(signal)));
  }
}
