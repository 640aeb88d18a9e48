/**
 * Rate-limits the log lines that clients and peers can trigger.
 *
 * @module
 */

/** Values that accompany a line. */
type LineFields = Readonly<Record<string, string | number>>;

/** Maximum number of lines in one window. */
const MAX_LINES = 20;
const WINDOW_MS = 10_000;

/**
 * Caps the number of lines per time window, so that remote clients cannot fill
 * the disk with logs. The next window starts with a count of the omitted lines.
 */
export class Throttle {
  readonly #write: (line: string, fields?: LineFields) => void;
  readonly #now: () => number;
  #windowStart = -Infinity;
  /** Lines in this window, including omitted ones. */
  #count = 0;

  /** Writes lines with `write`. `now` returns the time in milliseconds. */
  constructor(
    write: (line: string, fields?: LineFields) => void,
    now: () => number = () => performance.now(),
  ) {
    this.#write = write;
    this.#now = now;
  }

  /** Writes a line. After `MAX_LINES` in one window, only counts it. */
  line(text: string, fields?: LineFields): void {
    const now = this.#now();
    if (now - this.#windowStart >= WINDOW_MS) {
      const leftOut = this.#count - MAX_LINES;
      if (leftOut > 0) this.#write(`omitted ${leftOut} similar lines`);
      this.#windowStart = now;
      this.#count = 0;
    }
    this.#count += 1;
    if (this.#count <= MAX_LINES) this.#write(text, fields);
  }
}
