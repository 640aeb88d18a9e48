/**
 * Lets members with different election timeouts share a group.
 *
 * A follower with a much shorter timeout than its leader's would campaign between
 * two heartbeats. It extends its timeout instead. Refusing such a member could
 * cost the group its quorum in the middle of a rollout.
 *
 * @module
 */
import type { Problem } from "../../contracts/problems.ts";
import type { Heartbeat } from "../../core/message.ts";
import type { RawNode } from "../../core/raw_node.ts";
import type { MemberParts } from "./parts.ts";

/** Keeps a follower's election timeout above its leader's heartbeat interval. */
export class HeartbeatPace {
  /** The minimum election timeout that this member's heartbeats ask for. */
  readonly minElectionMs: number;
  readonly #core: RawNode;
  readonly #tickMs: number;
  readonly #electionMs: number;
  /** The latest heartbeat that asked for more than `#electionMs`. */
  #slow: Heartbeat | undefined;

  constructor({ core, engine: { tickMs }, settings }: MemberParts) {
    const { electionTicks, heartbeatTicks } = settings.core;
    this.#core = core;
    this.#tickMs = tickMs;
    this.#electionMs = electionTicks * tickMs;
    this.minElectionMs = Math.min(2 * heartbeatTicks, electionTicks) * tickMs;
  }

  /** Called for each heartbeat of the current leader. */
  heard(heartbeat: Heartbeat): void {
    const { minElectionMs = 0 } = heartbeat;
    if (minElectionMs <= this.#electionMs) return;
    this.#slow = heartbeat;
    this.#core.extendElectionTimeout(Math.ceil(minElectionMs / this.#tickMs));
  }

  problems(): Problem[] {
    if (this.#slow?.term !== this.#core.term) return [];
    const { from, minElectionMs } = this.#slow;
    return [{
      code: "timeoutTooShort",
      message:
        `The election timeout of ${this.#electionMs} ms is too short for the heartbeats of leader ${from}, so this member uses ${minElectionMs} ms. Give all members the same tuning.tickMs, tuning.electionTicks and tuning.heartbeatTicks`,
    }];
  }
}
