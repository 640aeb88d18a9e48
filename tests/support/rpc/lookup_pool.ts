import { sleep } from "../waiting.ts";

export interface PoolShape {
  readonly size: number;
  readonly latencyMs: number;
}

/** A pool of database connections, whose lookups wait in one queue. */
export class LookupPool {
  lookupCount = 0;
  readonly #latencyMs: number;
  /** When each connection is free again, earliest first. */
  readonly #freeAt: number[];

  constructor({ latencyMs, size }: PoolShape) {
    this.#latencyMs = latencyMs;
    this.#freeAt = Array(size).fill(0);
  }

  async lookUp(): Promise<void> {
    const now = performance.now();
    const endsAt = Math.max(now, this.#freeAt.shift() ?? 0) + this.#latencyMs;
    this.#freeAt.push(endsAt);
    this.lookupCount++;
    await sleep(endsAt - now);
  }
}
