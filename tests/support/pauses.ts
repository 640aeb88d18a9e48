/**
 * Repeats tests that fail because the computer paused.
 *
 * @module
 */

/** A pause of this length can end a short lease. */
const LONG_PAUSE_MS = 500;
const CHECK_MS = 20;
const MAX_ATTEMPTS = 10;

/**
 * Runs a test. If the test fails after this process was paused for a long time,
 * runs it again.
 */
export async function withoutPauses(test: () => Promise<void>): Promise<void> {
  for (let attempt = 1;; attempt++) {
    let longestMs = 0;
    let checkedAt = performance.now();
    const check = () => {
      const now = performance.now();
      longestMs = Math.max(longestMs, now - checkedAt);
      checkedAt = now;
    };
    const timer = setInterval(check, CHECK_MS);
    try {
      return await test();
    } catch (error) {
      check();
      if (longestMs < LONG_PAUSE_MS || attempt === MAX_ATTEMPTS) throw error;
    } finally {
      clearInterval(timer);
    }
  }
}
