/**
 * Limits the damage when a transaction awaits a write that is queued behind it.
 *
 * The async context shows that a callback has started a write, but not that it
 * awaits it: through a shared job queue, an unrelated request can inherit the
 * context. So the write waits like any other, and is refused only if the
 * transaction times out or is aborted before its callback returns.
 *
 * @module
 */
import { AsyncLocalStorage } from "node:async_hooks";

const ADVICE =
  "A callback deadlocks if it awaits a write on the database, or a call on an outer transaction. Use only the callback's argument";

export class DeadlockGuard<Call> {
  readonly #context = new AsyncLocalStorage<Call[]>();
  readonly #refuse: (blocked: Call[], why: string) => void;
  /** While a transaction is open: the calls made in its context. */
  #blocked: Call[] | undefined;

  constructor(refuse: (blocked: Call[], why: string) => void) {
    this.#refuse = refuse;
  }

  /** Explains why calls are not finishing. */
  get reasons(): string[] {
    return this.#blocked
      ? [
        `a transaction is still open. If it is slow, raise its timeoutMs. ${ADVICE}`,
      ]
      : [];
  }

  add(call: Call): void {
    if (this.#context.getStore() === this.#blocked) this.#blocked?.push(call);
  }

  /** Also binds `work` to its caller's context, instead of that of the round. */
  watch<Caller extends { readonly promise: Promise<unknown> }>(
    work: (caller: Caller) => unknown,
  ): (caller: Caller) => unknown {
    return AsyncLocalStorage.bind(async (caller: Caller) => {
      const blocked: Call[] = this.#blocked = [];
      const why =
        `the call was made inside a transaction that never finished. ${ADVICE}`;
      caller.promise.catch(() => this.#refuse(blocked, why));
      try {
        return await this.#context.run(blocked, work, caller);
      } finally {
        blocked.length = 0;
        this.#blocked = undefined;
      }
    });
  }
}
