/**
 * Writes the session limits in a member's options to the log.
 *
 * @module
 */
import { encodeControlEntry } from "../../rsm/control_entries.ts";
import type { MemberContext } from "../context/context.ts";
import type { ForwardableWait } from "../calls/pending_call.ts";
import type { Proposals } from "./proposals.ts";

/** Shared by all sessions of one member. */
export class OwnSessionLimits {
  readonly #context: MemberContext;
  readonly #proposals: Pick<Proposals<unknown>, "add">;
  /** True if the limits are in the log, or are being written to it. */
  #isAnnounced = false;

  constructor(
    context: MemberContext,
    proposals: Pick<Proposals<unknown>, "add">,
  ) {
    this.#context = context;
    this.#proposals = proposals;
  }

  /**
   * Maximum spread of a session's in-flight sequences. The group refuses one
   * that trails the highest by more, even if it merely arrives late.
   */
  get window(): number {
    // The limits of this member may not be in the log yet.
    return Math.min(
      this.#context.runner.sessionLimits.maxResultsPerClient,
      this.#context.settings.sessions?.maxResultsPerClient ?? Infinity,
    );
  }

  /**
   * Call this before each session command. It does not wait: the limits precede
   * the command in the log anyway, and later commands could overtake it.
   */
  announce({ deadline, forward, signal }: ForwardableWait): void {
    const { isStopped, settings: { sessions: limits } } = this.#context;
    if (limits === undefined || this.#isAnnounced || isStopped) return;
    this.#isAnnounced = true;
    const entry = encodeControlEntry({ type: "limits", limits });
    const wait = { deadline, forward, signal, isRetryable: true };
    // Bypass the limits on pending proposals, which a batch may have reached.
    this.#proposals.add(entry, { ...wait, isUnlimited: true })
      .catch(() => this.#isAnnounced = false);
  }
}
