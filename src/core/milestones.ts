/**
 * Values that become valid at a certain time or index.
 *
 * @module
 */

/**
 * Collects values and returns the newest valid one. Each value becomes valid at
 * its level, which is a time or an index. For example, a leader sends a
 * timestamp back to a follower only after a quorum has responded to a later
 * heartbeat.
 *
 * At most two values are pending: the oldest and the newest. A new value
 * replaces only the newest one. If it replaced both, frequent new values could
 * prevent every value from becoming valid.
 */
export class Milestones {
  /** The newest valid value; 0 if no value is valid yet. */
  value = 0;
  #waitingLevel = Infinity;
  #waitingValue = 0;
  #newestLevel = 0;
  #newestValue = 0;

  /** Adds a value that becomes valid once `level` is reached. */
  add(level: number, value: number): void {
    this.#newestLevel = Math.max(this.#newestLevel, level);
    this.#newestValue = value;
    if (this.#waitingLevel === Infinity) this.#waitForNewest();
  }

  /**
   * Called when the time or the index has reached `level`. Sets `value` to the
   * newest pending value that is now valid, if there is one.
   */
  reach(level: number): void {
    if (this.#waitingLevel === Infinity || level < this.#waitingLevel) return;
    if (level < this.#newestLevel) {
      this.value = this.#waitingValue;
      this.#waitForNewest();
    } else {
      this.value = this.#newestValue;
      this.#waitingLevel = Infinity;
    }
  }

  #waitForNewest(): void {
    this.#waitingLevel = this.#newestLevel;
    this.#waitingValue = this.#newestValue;
  }
}
