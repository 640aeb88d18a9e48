/**
 * Keeps a member's session table and stored results within the host's limits.
 *
 * @module
 */
import type { LogIndex } from "../../core/types.ts";
import type { MemberContext } from "../context/context.ts";
import type { Calls } from "./calls.ts";

type Proposer = Pick<Calls<unknown, unknown, unknown>, "proposeControlEntry">;

/** A call may be retried for this many default timeouts. */
const RETRY_TIMEOUTS = 3;

export class SessionMemory {
  readonly #context: MemberContext;
  readonly #calls: Proposer;
  /** The commands up to this index are too old for automatic retries. */
  #oldIndex: LogIndex = 0;
  /** The last applied index of each recent timeout period, oldest first. */
  readonly #periods: { readonly endsAt: number; index: LogIndex }[] = [];
  #proposedAt = -Infinity;

  constructor(context: MemberContext, calls: Proposer) {
    const { runner, settings } = context;
    this.#context = context;
    this.#calls = calls;
    context.share("results", {
      ownLimit: (settings.sessions ?? runner.sessionLimits).maxResultBytes,
      measure: () => runner.results.bytes,
      shrink: (bytes, isForced) =>
        runner.results.shrink(
          bytes,
          isForced ? Infinity : this.#findOldIndex(),
        ),
    });
    context.share("sessions", {
      measure: () => runner.sessions.automaticBytes,
      shrink: () => this.#forgetOldClients(),
    });
  }

  /** Records when the newest entries were applied. */
  advance(now: number): void {
    const { runner: { appliedIndex: index }, settings } = this.#context;
    const last = this.#periods.at(-1);
    if (index === (last?.index ?? this.#oldIndex)) return;
    if (last !== undefined && now < last.endsAt) last.index = index;
    else {
      this.#periods.push({ endsAt: now + settings.timeoutMs, index });
      this.#findOldIndex();
    }
  }

  #findOldIndex(): LogIndex {
    const { clock, engine, settings } = this.#context;
    const before = clock.now() - engine.limits.minSessionMs -
      RETRY_TIMEOUTS * settings.timeoutMs;
    while ((this.#periods[0]?.endsAt ?? Infinity) <= before) {
      this.#oldIndex = this.#periods.shift()?.index ?? 0;
    }
    return this.#oldIndex;
  }

  /** The table is replicated state, so it changes only through the log. */
  #forgetOldClients(): void {
    const { clock, runner, settings } = this.#context;
    if (clock.now() < this.#proposedAt + settings.timeoutMs) return;
    const through = this.#findOldIndex();
    if (!runner.sessions.canForget(through)) return;
    this.#proposedAt = clock.now();
    this.#calls.proposeControlEntry({ type: "forget", through });
  }
}
