/** Concurrent users, and the `AsyncLocalStorage` stores that callbacks see. */
import { AsyncLocalStorage } from "node:async_hooks";
import { assertEquals } from "@std/assert";
import { Random } from "./random.ts";
import { sleep } from "./waiting.ts";

export class Callers {
  readonly user = new AsyncLocalStorage<string>();
  readonly #seen = new Set<string>();
  readonly #wrong = new Map<string, string>();

  /** Records a callback that must run as `owner`, by default as nobody. */
  see(callback: string, owner?: unknown): void {
    const user = this.user.getStore();
    this.#seen.add(callback);
    if (user !== owner) this.#wrong.set(callback, `${user}, not ${owner}`);
  }

  /** Lets each of several users make all calls, in a random order. */
  async run(calls: readonly ((user: string) => unknown)[]): Promise<void> {
    await Promise.all(Array.from({ length: 8 }, (_, seed) => {
      const [random, user] = [new Random(seed + 1), `user-${seed}`];
      return this.user.run(user, async () => {
        for (const rest = [...calls]; rest.length > 0;) {
          if (random.below(3) === 0) await sleep(random.below(3));
          await rest.splice(random.below(rest.length), 1)[0]?.(user);
          assertEquals(this.user.getStore(), user);
        }
      });
    }));
  }

  /** Asserts that exactly these callbacks have run, always in the right context. */
  check(callbacks: string): void {
    assertEquals(Object.fromEntries(this.#wrong), {});
    assertEquals([...this.#seen].sort(), callbacks.split(" ").sort());
  }

  [Symbol.dispose](): void {
    this.user.disable();
  }
}
