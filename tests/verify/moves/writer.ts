/**
 * A client that knows nothing of the move. It tries all hosts in turn, so it finds
 * any copy that accepts writes.
 *
 * @module
 */
import type { CallError } from "../../support/e2e/rpc.ts";
import { present } from "../../support/present.ts";
import { sleep } from "../../support/waiting.ts";
import type { Server } from "./site.ts";

export const RETRYABLE = [
  "groupDeleted",
  "groupMoved",
  "groupMoving",
  "killed",
  "leadershipLost",
  "noLeader",
  "overloaded",
  "stopped",
  "timeout",
];

/** A host, and the range of group numbers that a writer may use there. */
export type Route = readonly [Server, { min?: number; max?: number }?];

export interface Ack {
  readonly host: Server;
  readonly group: number;
  readonly sentAt: number;
  readonly receivedAt: number;
}

export class Writer {
  readonly id: string = crypto.randomUUID().slice(0, 8);
  readonly name: string;
  readonly acks: Ack[] = [];
  readonly violations = new Set<string>();
  readonly #done: Promise<void>;
  #state: "running" | "finishing" | "stopped" = "running";

  constructor(name: string, routes: readonly Route[], everyMs: number) {
    this.name = name;
    this.#done = this.#run(name, routes, everyMs);
  }

  get longestPauseMs(): number {
    const times = this.acks.map(({ receivedAt }) => receivedAt);
    return Math.max(...times.map((ms, at) => ms - (times[at - 1] ?? ms)));
  }

  /** Stops after the next acknowledgment, so that no outcome is unknown. */
  finish(): Promise<void> {
    this.#state = "finishing";
    return this.#done;
  }

  stop(): void {
    this.#state = "stopped";
  }

  async #run(
    name: string,
    routes: readonly Route[],
    everyMs: number,
  ): Promise<void> {
    for (let turn = 0; this.#state !== "stopped"; turn++) {
      const [host, range] = present(routes[turn % routes.length]);
      const [sequence, sentAt] = [this.acks.length + 1, performance.now()];
      const reply = await host.call("write", name, [this.id, sequence], range)
        .catch(({ code, message }: CallError) => {
          if (RETRYABLE.includes(code)) return;
          this.violations.add(`${host.label} failed with ${code}: ${message}`);
        });
      if (reply) {
        const { count, group } = reply;
        this.acks.push({ host, group, sentAt, receivedAt: performance.now() });
        if (count !== sequence) {
          this.violations.add(`write ${sequence} was counted as ${count}`);
        }
        if (this.#state === "finishing") return;
      }
      if (this.violations.size > 0) return;
      await sleep(everyMs);
    }
  }
}
