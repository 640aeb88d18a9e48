/**
 * Computes digests of runs, which show whether two runs are equal.
 *
 * @module
 */
import { absorb, finish, scramble } from "../../codec/hash.ts";

/** Mixes `value` modulo 2^32 into a 32-bit `hash`. */
export function mix32(hash: number, value: number): number {
  return absorb(hash, scramble(value));
}

export function hashBytes(bytes: Uint8Array): number {
  let hash = bytes.length | 0;
  let i = 0;
  for (; i + 3 < bytes.length; i += 4) {
    hash = mix32(
      hash,
      (bytes[i] ?? 0) | ((bytes[i + 1] ?? 0) << 8) |
        ((bytes[i + 2] ?? 0) << 16) | ((bytes[i + 3] ?? 0) << 24),
    );
  }
  for (; i < bytes.length; i++) hash = mix32(hash, bytes[i] ?? 0);
  return finish(hash);
}

/** Two 32-bit digests of one stream of numbers. */
export class TraceHash {
  #low = 0x1b873593;
  #high = 0x2545f491;
  #count = 0;

  /** Adds a number. Only its low 32 bits count. */
  add(value: number): void {
    this.#low = mix32(this.#low, value);
    this.#high = mix32(this.#high ^ 0x5bd1e995, value + this.#count);
    this.#count = (this.#count + 1) | 0;
  }

  /** Returns the digest so far as 16 hexadecimal digits. */
  digest(): string {
    const hex = (value: number) => finish(value).toString(16).padStart(8, "0");
    return hex(this.#high) + hex(this.#low);
  }
}
