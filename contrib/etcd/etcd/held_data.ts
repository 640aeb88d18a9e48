interface Holder {
  bytes: number;
  /**
   * Time at which the call began to wait, on the clock of `performance.now()`.
   */
  since: number;
  readonly end: () => void;
}

/**
 * Limits the memory that slow clients tie up in unread responses and unfinished
 * requests. Shared by all connections of a server.
 */
export class HeldData {
  readonly #maxBytes: number;
  readonly #maxMs: number;
  #bytes = 0;
  /** Calls with buffered data, longest-waiting first. */
  readonly #holders = new Map<object, Holder>();
  /** A single timer for all calls. Removing a call does not cancel it. */
  #timer: ReturnType<typeof setTimeout> | undefined;

  /** @param maxMs How long a call may wait. Default: without limit. */
  constructor(maxBytes: number, maxMs: number = Infinity) {
    this.#maxBytes = maxBytes;
    this.#maxMs = maxMs;
  }

  /** Size of the data. */
  get bytes(): number {
    return this.#bytes;
  }

  /**
   * Charges buffered data to a call. If the total exceeds the limit, ends other
   * calls, longest-waiting first.
   *
   * @param end Ends the call.
   */
  add(call: object, bytes: number, end: () => void): void {
    this.#bytes += bytes;
    const holder = this.#holders.get(call);
    if (holder === undefined) {
      this.#holders.set(call, { bytes, since: performance.now(), end });
      if (this.#timer === undefined) this.#startTimer(this.#maxMs);
    } else holder.bytes += bytes;
    if (this.#bytes <= this.#maxBytes) return;
    for (const [other, { end }] of this.#holders) {
      if (other === call) continue;
      this.remove(other);
      end();
      if (this.#bytes <= this.#maxBytes) return;
    }
  }

  /** Releases `bytes` of a call's data, by default all of it. */
  remove(call: object, bytes: number = Infinity): void {
    const holder = this.#holders.get(call);
    if (holder === undefined) return;
    this.#holders.delete(call);
    this.#bytes -= Math.min(bytes, holder.bytes);
    holder.bytes -= bytes;
    if (holder.bytes <= 0) return;
    // The client has made progress, so it moves to the back of the queue.
    holder.since = performance.now();
    this.#holders.set(call, holder);
  }

  #startTimer(ms: number): void {
    if (ms === Infinity) return;
    this.#timer = setTimeout(() => this.#endLate(), Math.ceil(ms));
    this.#timer.unref();
  }

  /** Ends the calls that have waited too long. */
  #endLate(): void {
    this.#timer = undefined;
    const latest = performance.now() - this.#maxMs;
    for (const [call, { end, since }] of this.#holders) {
      if (since > latest) return this.#startTimer(since - latest);
      this.remove(call);
      end();
    }
  }
}
