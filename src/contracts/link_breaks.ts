/**
 * Detects links that keep reconnecting without progress. Heartbeats still pass
 * between the breaks, so nothing else shows that such a link is useless.
 *
 * Each end relies on what it knows for certain: a leader by the entries that a
 * member has stored, and a receiver by the frames that arrive whole.
 *
 * @module
 */
import type { Clock } from "../util/clock.ts";
import type { Problem } from "./problems.ts";

export const LINK_STALLED = "linkStalled";

/** Number of breaks in a row that make a problem. */
const PERSISTENT_BREAKS = 5;
/** Breaks that are further apart are unrelated. */
const MAX_GAP_MS = 60_000;
/** The problem ends after three gaps without a break, but no sooner than this. */
const MIN_CALM_MS = 5_000;
/** Unknown hosts can claim any address (H126). */
const MAX_LINKS = 64;

type Direction = "to" | "from";

interface Streak {
  readonly count: number;
  readonly stuckAt: number;
  readonly lastMs: number;
  readonly listedUntilMs: number;
}

/** Counts the broken connections of each link since its last progress. */
export class LinkBreaks {
  readonly #direction: Direction;
  readonly #clock: Pick<Clock, "now">;
  /** By address, the latest break last. */
  readonly #streaks = new Map<string, Streak>();

  constructor(direction: Direction, clock: Pick<Clock, "now">) {
    this.#direction = direction;
    this.#clock = clock;
  }

  /** @param stuckAt The number that the caller measures progress against. */
  add(address: string, stuckAt: number): void {
    const now = this.#clock.now();
    const { count = 0, lastMs = -Infinity } = this.#streaks.get(address) ?? {};
    const gapMs = now - lastMs;
    this.clear(address);
    this.#streaks.set(address, {
      count: gapMs > MAX_GAP_MS ? 1 : count + 1,
      stuckAt,
      lastMs: now,
      listedUntilMs: now + Math.max(MIN_CALM_MS, 3 * gapMs),
    });
    const [oldest = address] = this.#streaks.keys();
    if (this.#streaks.size > MAX_LINKS) this.clear(oldest);
  }

  stuckAt(address: string): number | undefined {
    return this.#streaks.get(address)?.stuckAt;
  }

  clear(address: string): void {
    this.#streaks.delete(address);
  }

  /** @param describe Names what is stuck, or returns `null` if nothing is. */
  problems(
    describe: (stuckAt: number, address: string) => string | null,
  ): Problem[] {
    return [...this.#streaks].flatMap(([address, streak]) => {
      const isListed = streak.count >= PERSISTENT_BREAKS &&
        this.#clock.now() < streak.listedUntilMs;
      const what = isListed ? describe(streak.stuckAt, address) : null;
      return what === null ? [] : {
        code: LINK_STALLED,
        subject: `${this.#direction} ${address}`,
        message:
          `the connection ${this.#direction} "${address}" keeps breaking before ${what} gets through: a proxy probably limits the size or duration of requests (in nginx, set \`client_max_body_size 0\`). Otherwise, check the network's MTU and that all hosts have the same \`maxFrameBytes\``,
      };
    });
  }
}

export function isLinkStalled(
  problems: readonly Problem[],
  direction: Direction,
  address: string,
): boolean {
  return problems.some(({ code, subject }) =>
    code === LINK_STALLED && subject === `${direction} ${address}`
  );
}
