/**
 * Expires the stored results of calls without an idempotency key. They only
 * answer the retries of a call in progress, but would otherwise stay in
 * snapshots and backups until newer results crowd them out.
 *
 * Each member uses its own clock and counts from when it applied or restored a
 * result. No timer is needed, because the check also precedes each capture.
 *
 * @module
 */
import type { LogIndex } from "../../core/types.ts";
import type { MemberContext } from "../context/context.ts";

const MAX_AGE_MS = 10 * 60_000;
/** Results that are applied within this time expire together. */
const STEP_MS = 60_000;

export class ResultExpiry {
  readonly #context: Pick<MemberContext, "clock" | "runner">;
  /** The start and the last applied index of each recent step, oldest first. */
  readonly #steps: { readonly at: number; index: LogIndex }[] = [];

  constructor(context: Pick<MemberContext, "clock" | "runner">) {
    this.#context = context;
    this.advance();
  }

  /** Records the time of newly applied entries, and drops the expired results. */
  advance(): void {
    const { clock, runner } = this.#context;
    const at = clock.now();
    const index = runner.appliedIndex;
    const last = this.#steps.at(-1);
    if (last !== undefined && at - last.at < STEP_MS) last.index = index;
    else if (last?.index !== index) this.#steps.push({ at, index });
    let through = 0;
    while (at - (this.#steps[0]?.at ?? at) > MAX_AGE_MS) {
      through = this.#steps.shift()?.index ?? 0;
    }
    if (through > 0) runner.expireResults(through);
  }
}
