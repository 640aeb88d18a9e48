/**
 * Streams of events for subscribers that may be slow.
 *
 * @module
 */
import { addOnAbort, removeOnAbort } from "../../util/aborts.ts";

/** Tells a subscriber how many events it missed. */
export interface Dropped {
  readonly type: "dropped";
  readonly count: number;
}

/**
 * Droppable events queued per subscriber. Beyond this, the oldest is dropped.
 */
const MAX_QUEUED_EVENTS = 1_024;

/** The result that ends an iteration. Shared to avoid allocations. */
const DONE: IteratorReturnResult<undefined> = { done: true, value: undefined };

/** Delivers events to any number of subscribers, and never waits for them. */
export class EventStream<E> {
  /** Gets every event at once, without the cost of a subscription. */
  observer: ((event: E) => void) | undefined;
  /** Returns the events that a new subscriber receives first. */
  readonly #current: () => readonly E[];
  readonly #isKept: (event: E) => boolean;
  readonly #subscribers = new Set<Subscription<E>>();
  #ended = false;

  /**
   * @param isKept Returns true for events that are never dropped, however slow
   * a subscriber is. They must be rare.
   */
  constructor(
    current: () => readonly E[],
    isKept: (event: E) => boolean = () => false,
  ) {
    this.#current = current;
    this.#isKept = isKept;
  }

  /** Number of open iterations. */
  get subscriberCount(): number {
    return this.#subscribers.size;
  }

  /** Adds an event to the queue of every subscriber. */
  emit(event: E): void {
    this.observer?.(event);
    for (const subscriber of this.#subscribers) subscriber.push(event);
  }

  /** Emits a last event, if there is one, and ends every iteration. */
  end(event?: E): void {
    if (event !== undefined) this.emit(event);
    this.#ended = true;
    for (const subscriber of this.#subscribers) subscriber.end();
    this.#subscribers.clear();
  }

  /**
   * Returns an iterable. Each of its iterations is a separate subscription.
   *
   * @param onClose Called when a subscriber ends its iteration early.
   */
  iterable(
    signal: AbortSignal | undefined,
    onClose: () => void = () => {},
  ): AsyncIterable<E | Dropped> {
    return { [Symbol.asyncIterator]: () => this.#subscribe(signal, onClose) };
  }

  #subscribe(
    signal: AbortSignal | undefined,
    onClose: () => void,
  ): Subscription<E> {
    const subscription = new Subscription(this.#isKept, signal, () => {
      this.#subscribers.delete(subscription);
      onClose();
    });
    if (signal?.aborted === true) {
      subscription.close();
      return subscription;
    }
    for (const event of this.#current()) subscription.push(event);
    if (this.#ended) subscription.end();
    else this.#subscribers.add(subscription);
    return subscription;
  }
}

/** One iteration: the queued events and the `next` calls that wait for more. */
class Subscription<E> implements AsyncIterableIterator<E | Dropped> {
  /** Events that were not delivered yet, oldest first. */
  #queue: E[] = [];
  /** Number of queued events that can be dropped; at most `MAX_QUEUED_EVENTS`. */
  #droppableCount = 0;
  /** Pending `next` calls. Empty while events are queued. */
  readonly #waiting: ((result: IteratorResult<E | Dropped>) => void)[] = [];
  /** Events dropped since the last delivered one. */
  #dropped = 0;
  /** True if no more events follow. Queued events are still delivered. */
  #ended = false;
  readonly #isKept: (event: E) => boolean;
  readonly #onClose: () => void;
  readonly #signal: AbortSignal | undefined;
  readonly #onAbort = (): void => this.close();

  constructor(
    isKept: (event: E) => boolean,
    signal: AbortSignal | undefined,
    onClose: () => void,
  ) {
    this.#isKept = isKept;
    this.#onClose = onClose;
    this.#signal = signal;
    if (signal !== undefined) addOnAbort(signal, this.#onAbort);
  }

  [Symbol.asyncIterator](): this {
    return this;
  }

  push(event: E): void {
    if (this.#ended) return;
    const waiting = this.#waiting.shift();
    if (waiting !== undefined) {
      waiting({ done: false, value: event });
      return;
    }
    const isKept = this.#isKept(event);
    if (!isKept && this.#droppableCount === MAX_QUEUED_EVENTS) {
      const oldest = this.#queue.findIndex((queued) => !this.#isKept(queued));
      this.#queue.splice(oldest, 1);
      this.#dropped++;
    } else if (!isKept) this.#droppableCount++;
    this.#queue.push(event);
  }

  next(): Promise<IteratorResult<E | Dropped>> {
    if (this.#dropped > 0) {
      const count = this.#dropped;
      this.#dropped = 0;
      return Promise.resolve({
        done: false,
        value: { type: "dropped", count },
      });
    }
    const queued = this.#queue.shift();
    if (queued !== undefined) {
      if (!this.#isKept(queued)) this.#droppableCount--;
      return Promise.resolve({ done: false, value: queued });
    }
    if (this.#ended) return Promise.resolve(DONE);
    return new Promise((resolve) => this.#waiting.push(resolve));
  }

  return(): Promise<IteratorResult<E | Dropped>> {
    this.close();
    return Promise.resolve(DONE);
  }

  /** Ends the iteration after the queued events. */
  end(): void {
    this.#ended = true;
    if (this.#signal !== undefined) removeOnAbort(this.#signal, this.#onAbort);
    for (const waiting of this.#waiting.splice(0)) waiting(DONE);
  }

  /** Ends the iteration immediately and drops the queued events. */
  close(): void {
    this.#queue = [];
    this.#dropped = 0;
    this.end();
    this.#onClose();
  }
}
