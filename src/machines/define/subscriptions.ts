/**
 * Wakes a live query when an applied write touches a range that it has read.
 *
 * @module
 */
import type { Subscriber } from "../../contracts/named_calls.ts";
import { afterPrefix, type Bounds, firstPart } from "./keys.ts";

/** Reports an access. `space` is the name of a table, or the id of an index. */
export type RangeListener = (space: string, range: Bounds) => void;

/** Bounds the memory of a subscription, at the price of some needless runs. */
const MAX_RANGES = 256;
/** The bucket of the ranges that span several first key parts. */
const WIDE = "";

type Bucket = Map<Subscriber, Bounds[]>;

/** The ranges that one run of a query has read, by space. */
export class ReadSet {
  readonly ranges = new Map<string, Bounds[]>();

  readonly add: RangeListener = (space, range) => {
    const ranges = this.ranges.get(space) ?? [];
    this.ranges.set(space, ranges);
    const last = ranges.at(-1);
    // Each step of a scan touches the previous one.
    if (last !== undefined && last.from <= range.to && range.from <= last.to) {
      ranges[ranges.length - 1] = cover(last, range);
    } else if (ranges.push(range) > MAX_RANGES) {
      this.ranges.set(space, [ranges.reduce(cover)]);
    }
  };
}

/**
 * Ranges are filed under the first part of their keys, such as a tenant, so a
 * write costs nothing for the subscribers of other tenants.
 */
export class Subscriptions {
  readonly #spaces = new Map<string, Map<string, Bucket>>();
  /** Also has the subscribers that have read nothing. */
  readonly #subscribers = new Set<Subscriber>();

  /** Replaces the subscriber's earlier subscription, if it has one. */
  add(subscriber: Subscriber, { ranges }: ReadSet): void {
    subscriber.unsubscribe?.();
    const filed: [buckets: Map<string, Bucket>, name: string][] = [];
    // This comes first, because the guard may interrupt the loop.
    subscriber.unsubscribe = () => {
      this.#subscribers.delete(subscriber);
      for (const [buckets, name] of filed.splice(0)) {
        buckets.get(name)?.delete(subscriber);
        if (buckets.get(name)?.size === 0) buckets.delete(name);
      }
    };
    this.#subscribers.add(subscriber);
    for (const [space, list] of ranges) {
      const buckets = this.#spaces.get(space) ?? new Map<string, Bucket>();
      this.#spaces.set(space, buckets);
      for (const range of list) {
        const name = bucketOf(range);
        const bucket: Bucket = buckets.get(name) ?? new Map();
        if (!bucket.has(subscriber)) filed.push([buckets, name]);
        buckets.set(name, bucket);
        bucket.set(subscriber, [...bucket.get(subscriber) ?? [], range]);
      }
    }
  }

  /** Returns `undefined` without subscribers, so that writes cost nothing extra. */
  get onWrite(): RangeListener | undefined {
    return this.#subscribers.size > 0 ? this.#wakeOverlapping : undefined;
  }

  wakeAll(): void {
    for (const subscriber of [...this.#subscribers]) wake(subscriber);
  }

  readonly #wakeOverlapping: RangeListener = (space, written) => {
    const buckets = this.#spaces.get(space);
    if (buckets === undefined || buckets.size === 0) return;
    const own = bucketOf(written);
    const overlaps = ({ from, to }: Bounds) =>
      from < written.to && written.from < to;
    for (const name of own === WIDE ? buckets.keys() : [own, WIDE]) {
      buckets.get(name)?.forEach((ranges, subscriber) => {
        if (ranges.some(overlaps)) wake(subscriber);
      });
    }
  };
}

function wake(subscriber: Subscriber): void {
  subscriber.unsubscribe?.();
  subscriber.wake();
}

function cover(one: Bounds, other: Bounds): Bounds {
  return {
    from: one.from < other.from ? one.from : other.from,
    to: one.to > other.to ? one.to : other.to,
  };
}

function bucketOf({ from, to }: Bounds): string {
  const start = firstPart(from);
  return to.startsWith(start) || to === afterPrefix(start) ? start : WIDE;
}
