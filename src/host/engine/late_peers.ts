/**
 * Wakes the quiesced groups that depend on a host whose pings are late (H107).
 *
 * Pings are also late if the hosts are short of CPU time. Waking all groups at once
 * would then delay the next pings too, and the hosts would never recover. So groups
 * wake in batches, which grow only while this host's ticks are on time.
 *
 * @module
 */

const MIN_BATCH = 4;
const FIRST_BATCH = 16;

interface Wakeable {
  /** Returns true if the member wakes. */
  peerLate(address: string): boolean;
}

export class LatePeers {
  /** For each late address, the members that have not been notified yet. */
  readonly #unnotified = new Map<string, Iterator<Wakeable>>();
  #batch = FIRST_BATCH;

  get isEmpty(): boolean {
    return this.#unnotified.size === 0;
  }

  /** Wakes the first batch at once. */
  add(address: string, members: Iterator<Wakeable>): void {
    if (this.#unnotified.has(address)) return;
    if (this.isEmpty) this.#batch = FIRST_BATCH;
    this.#unnotified.set(address, members);
    this.#wake(address, members);
  }

  /** Called when the host responds again. */
  delete(address: string): void {
    this.#unnotified.delete(address);
  }

  tick(isOnTime: boolean): void {
    if (this.isEmpty) return;
    this.#batch = isOnTime ? 2 * this.#batch : MIN_BATCH;
    for (const [address, members] of this.#unnotified) {
      this.#wake(address, members);
    }
  }

  #wake(address: string, members: Iterator<Wakeable>): void {
    for (let count = 0; count < this.#batch;) {
      const next = members.next();
      if (next.done) return this.delete(address);
      if (next.value.peerLate(address)) count++;
    }
  }
}
