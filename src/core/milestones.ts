/**
 * Values that become valid at a certain time or index.
 *
 * @module
 */

/**
 * Tracks the newest of a series of values, each of which becomes valid when a
 * time or an index reaches its level. For example, a leader echoes a follower's
 * timestamp only after a quorum has responded to a later heartbeat.
 *
 * Only the oldest and the newest pending value are kept. Keeping the oldest
 * ensures progress under a steady stream of new values.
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

  /** Advances `value` to the newest pending value that is valid at `level`. */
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
