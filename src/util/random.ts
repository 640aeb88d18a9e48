/**
 * Seedable random number generators.
 *
 * @module
 */

/**
 * Returns random numbers that also depend on the time. With a fixed seed, as in
 * `deno run --seed`, even `crypto` repeats its values after a restart. A group
 * would then mistake new commands for retries and skip them (H96).
 */
export function uniqueWords(count: number): Uint32Array {
  const now = Date.now();
  return crypto.getRandomValues(new Uint32Array(count))
    .map((word) => word ^ now);
}

/**
 * Returns a generator that is seeded with the runtime's entropy. Members that
 * start at the same instant must not draw the same timeouts (H16).
 */
export function entropicRandom(): () => number {
  const seed = uniqueWords(3);
  return seededRandom(seed[0] ?? 0, seed[1] ?? 0, seed[2] ?? 0);
}

/**
 * Returns a generator (sfc32) of numbers in [0, 1). Equal seeds give equal
 * numbers on every runtime, because it uses 32-bit integer arithmetic (H137).
 */
export function seededRandom(
  seedA: number,
  seedB: number = 0,
  seedC: number = 0,
): () => number {
  let [a, b, c, counter] = [seedA | 0, seedB | 0, seedC | 0, 1];
  const next = () => {
    const sum = (((a + b) | 0) + counter) | 0;
    counter = (counter + 1) | 0;
    a = b ^ (b >>> 9);
    b = (c + (c << 3)) | 0;
    c = ((c << 21) | (c >>> 11)) + sum | 0;
    return (sum >>> 0) / 4_294_967_296;
  };
  // Mix the seed into the state, so that similar seeds give different numbers.
  for (let round = 0; round < 12; round++) next();
  return next;
}

/**
 * Returns a random safe integer of at least 1. It is unique for practical
 * purposes, even among processes.
 */
export function uniqueInteger(random: () => number): number {
  const high = Math.floor(random() * 2 ** 21);
  return high * 2 ** 32 + Math.floor(random() * 2 ** 32) || 1;
}

/**
 * Returns a random starting point for a member's request numbers, so that a
 * response from before a restart is very unlikely to match a new request (H96).
 */
export function requestNumberBase(
  source: { readonly random: () => number },
): number {
  return Math.floor(source.random() * 2 ** 32) * 2 ** 20;
}
