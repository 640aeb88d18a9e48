/**
 * Writes the session limits in a member's options to the log.
 *
 * @module
 */
import { encodeControlEntry } from "../../rsm/control_entries.ts";
import type { SessionLimits } from "../../rsm/limits.ts";
import type { ForwardableWait } from "./pending_call.ts";
import type { Proposals } from "./proposals.ts";

type Runner = { readonly sessionLimits: SessionLimits };

/** Shared by all sessions of one member. */
export class OwnSessionLimits {
  readonly #limits: SessionLimits | undefined;
  readonly #runner: Runner;
  readonly #proposals: Pick<Proposals<unknown>, "add">;
  /** True if the limits are in the log, or are being written to it. */
  #isAnnounced = false;

  constructor(
    limits: SessionLimits | undefined,
    runner: Runner,
    proposals: Pick<Proposals<unknown>, "add">,
  ) {
    this.#limits = limits;
    this.#runner = runner;
    this.#proposals = proposals;
  }

  /**
   * How far a session's sequences in progress may spread. The group refuses one
   * that trails the highest by more, even if it merely arrives late.
   */
  get window(): number {
    // The limits of this member may not be in the log yet.
    return Math.min(
      this.#runner.sessionLimits.maxResultsPerClient,
      this.#limits?.maxResultsPerClient ?? Infinity,
    );
  }

  /**
   * Call this before each session command. It does not wait: the limits precede
   * the command in the log anyway, and later commands could overtake it.
   */
  announce({ deadline, forward, signal }: ForwardableWait): void {
    const limits = this.#limits;
    if (limits === undefined || this.#isAnnounced) return;
    this.#isAnnounced = true;
    const entry = encodeControlEntry({ type: "limits", limits });
    const wait = { deadline, forward, signal, isRetryable: true };
    // The calls of a batch may have taken all the room already.
    this.#proposals.add(entry, { ...wait, isUnlimited: true })
      .catch(() => this.#isAnnounced = false);
  }
}
