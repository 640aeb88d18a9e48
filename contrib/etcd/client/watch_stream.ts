/**
 * Distributes the events of one response to `POST /watches` among its watches.
 *
 * @module
 */
import * as z from "zod/mini";
import { lockKey } from "@balsa/raft/machines/kv";
import {
  abortSignal,
  type CallShape,
  checkOptions,
  messageOf,
  object,
  parseWith,
  toSortKey,
} from "../internal/client.ts";
import { KvError } from "./members.ts";
import {
  badStream,
  type KvClientWatchOptions,
  type KvWatchEvent,
  type ServerEvent,
} from "./watch.ts";

const OPTIONS: CallShape<KvClientWatchOptions> = {
  key: z.string(),
  prefix: z.string(),
  from: z.number(),
  signal: abortSignal(),
};

/**
 * A watch with this many unread bytes is paused until the program has read
 * them, so that it neither exhausts memory nor delays other watches.
 */
const MAX_UNREAD_BYTES = 4 << 20;
/** Approximate size of a change without its key and value. */
const CHANGE_BYTES = 64;
/** Room in a request for the revision of a watch and for punctuation. */
const FROM_BYTES = 48;
/** How long new watches wait for a stream that is still catching up. */
const CATCH_UP_MS = 1_000;

const LOCKS = lockKey("");

const readySchema = object({
  newest: z.int(),
  refused: z.array(object({
    watch: z.int(),
    error: z.looseObject({ code: z.string(), message: z.string() }),
  })),
});
const changeSchema = object({
  revision: z.int(),
  changes: z.array(z.discriminatedUnion("type", [
    object({ type: z.literal("put"), key: z.string(), value: z.string() }),
    object({ type: z.literal("delete"), key: z.string() }),
    // Watches see a lock as its reserved key, whose value is the owner.
    z.pipe(
      object({
        type: z.literal("acquire"),
        name: z.string(),
        owner: z.string(),
      }),
      z.transform(({ name, owner }) => ({
        type: "put" as const,
        key: lockKey(name),
        // `btoa` needs one character for each byte, as in a sort key.
        value: btoa(toSortKey(owner)),
      })),
    ),
    z.pipe(
      object({ type: z.literal("release"), name: z.string() }),
      z.transform(({ name }) => ({
        type: "delete" as const,
        key: lockKey(name),
      })),
    ),
  ])),
});

/** Changes with values in base64. Each watch decodes its own copy. */
interface Encoded {
  readonly revision: number;
  readonly changes: (
    | { readonly type: "put"; readonly key: string; readonly value: string }
    | { readonly type: "delete"; readonly key: string }
  )[];
}

const encoder = new TextEncoder();

/** The state of one `KvClient.watch` call, including its buffered changes. */
export class Watch {
  readonly key: string | undefined;
  readonly prefix: string | undefined;
  /** Maximum size of this watch in a request. */
  readonly bytes: number;
  /** The watch must begin before this time, by `performance.now()`. */
  readonly deadline: number;
  /** The watch has received all changes up to this revision. */
  last: number | undefined;
  /** True once a member has accepted the watch. */
  hasBegun = false;
  /** Number of failed requests. */
  failures = 0;
  /**
   * Number of streams in which this unsynced watch has waited for a backlog.
   */
  delays = 0;
  #isSynced = false;
  #state: "active" | "paused" | "ended" = "active";
  #error: unknown;
  readonly #unread: Encoded[] = [];
  #unreadBytes = 0;
  #wake: (() => void) | undefined;

  /** @throws {TypeError} If an option is wrong. */
  constructor(options: KvClientWatchOptions, deadline: number) {
    // Validate here, or one bad option could fail the request that all watches
    // share.
    checkOptions("Cannot watch", options, OPTIONS);
    const { from, key, prefix } = options;
    this.key = key;
    this.prefix = prefix;
    this.last = from;
    this.deadline = deadline;
    this.bytes = FROM_BYTES +
      encoder.encode(JSON.stringify({ key, prefix })).length;
  }

  /** True if the watch wants further changes now. */
  get isActive(): boolean {
    return this.#state === "active";
  }

  /** True if the watch is known to have no backlog. */
  get isSynced(): boolean {
    return this.#isSynced;
  }

  setSynced(isSynced: boolean): void {
    this.#isSynced = isSynced;
    this.delays = 0;
  }

  /** Adds the next changes. Pauses the watch if too many are unread. */
  push(event: Encoded): void {
    this.last = event.revision;
    if (this.#unreadBytes >= MAX_UNREAD_BYTES) this.#state = "paused";
    this.#unread.push(event);
    this.#unreadBytes += eventSize(event);
    this.#wake?.();
  }

  /** Resumes a paused watch once it is drained. Returns true if it did. */
  resume(): boolean {
    if (this.#state !== "paused" || this.#unread.length > 0) return false;
    this.#state = "active";
    return true;
  }

  /** Ends the watch. `next` throws the error after the unread changes. */
  end(error?: unknown): void {
    if (this.#state === "ended") return;
    this.#state = "ended";
    this.#error = error;
    this.#wake?.();
  }

  /** Waits for the next changes. */
  async next(): Promise<KvWatchEvent> {
    for (;;) {
      const event = this.#unread.shift();
      if (event !== undefined) {
        this.#unreadBytes -= eventSize(event);
        return decode(event);
      }
      if (this.#state === "ended") throw this.#error;
      await new Promise<void>((resolve) => this.#wake = resolve);
    }
  }
}

/** The watches of one request, and the progress of its response. */
export class WatchStream {
  /** The body of the request. */
  readonly request: Uint8Array<ArrayBuffer>;
  /** True if the stream contains changes that no watch needs any more. */
  isWasteful = false;
  /** Bytes received only for watches that are still catching up. */
  backlogBytes = 0;
  readonly #requested: readonly Watch[];
  /**
   * The watches that have received every event so far. A watch that has missed
   * one can only continue in another stream.
   */
  readonly #watches = new Set<Watch>();
  /** The watches that have received a change. */
  readonly #served = new Set<Watch>();
  readonly #byKey = new Map<string, Watch[]>();
  readonly #byPrefix = new Map<string, Watch[]>();
  readonly #prefixLengths = new Set<number>();
  /** The stream has delivered all changes up to this revision. */
  #position = 0;
  /** The revision of the member when the stream began. */
  #newest: number | undefined;
  readonly #openedAt = performance.now();
  #hasProgressed = false;

  constructor(watches: readonly Watch[]) {
    this.#requested = watches;
    this.request = encoder.encode(JSON.stringify({
      watches: watches.map(({ key, last, prefix }) =>
        key?.startsWith(LOCKS)
          ? { lock: key.slice(LOCKS.length), prefix, from: last }
          : { key, prefix, from: last }
      ),
    }));
  }

  /** True after the first event. */
  get hasBegun(): boolean {
    return this.#newest !== undefined;
  }

  /** True once the stream has delivered all changes from before its start. */
  get hasCaughtUp(): boolean {
    return this.#position >= (this.#newest ?? Infinity);
  }

  /** The active watches that have received every event so far. */
  get watches(): Watch[] {
    return [...this.#watches].filter(({ isActive }) => isActive);
  }

  /**
   * True once the stream has made enough progress to be replaced. Replacing it
   * sooner would starve a program that keeps adding watches.
   */
  get isReplaceable(): boolean {
    return this.#hasProgressed || this.hasCaughtUp;
  }

  /** Returns true if this stream has delivered a change to the watch. */
  hasServed(watch: Watch): boolean {
    return this.#served.has(watch);
  }

  /** @throws {KvError} `badResponse` if the event is malformed. */
  receive({ data, id, type }: ServerEvent): void {
    if (type === "ready") this.#begin(parse(readySchema, data));
    if (type === "change") this.#deliver(parse(changeSchema, data));
    if (id === undefined) return;
    this.#position = parse(z.int(), id);
    this.#hasProgressed ||= type !== "ready" &&
      performance.now() - this.#openedAt > CATCH_UP_MS;
  }

  /** Records in each watch where the next stream must resume. */
  end(): void {
    for (const watch of this.#watches) {
      watch.last = Math.max(watch.last ?? 0, this.#position);
      if (this.hasCaughtUp) watch.setSynced(true);
    }
  }

  #begin({ newest, refused }: z.infer<typeof readySchema>): void {
    this.#newest = newest;
    for (const { error, watch } of refused) {
      const parts = { ...error, outcome: undefined, retryable: false };
      this.#requested[watch]?.end(new KvError(parts, error));
    }
    for (const watch of this.#requested) {
      if (!watch.isActive) continue;
      watch.hasBegun = true;
      watch.last ??= newest;
      if (watch.last >= newest) watch.setSynced(true);
      this.#watches.add(watch);
      const { key } = watch;
      // A prefix may end within a character, so compare bytes.
      const prefix = toSortKey(watch.prefix ?? "");
      if (key === undefined) this.#prefixLengths.add(prefix.length);
      addTo(
        key === undefined ? this.#byPrefix : this.#byKey,
        key ?? prefix,
        watch,
      );
    }
  }

  #deliver({ changes, revision }: Encoded): void {
    const found = new Map<Watch, Encoded["changes"]>();
    for (const change of changes) {
      const watches = this.#findWatches(change.key);
      if (watches.length === 0) this.isWasteful = true;
      const waiting = watches.filter(({ last = 0 }) => revision > last);
      for (const watch of waiting) addTo(found, watch, change);
      if (waiting.some(({ isSynced }) => isSynced)) continue;
      this.backlogBytes += changeSize(change);
    }
    for (const [watch, own] of found) {
      watch.push({ revision, changes: own });
      this.#served.add(watch);
      if (watch.isActive) continue;
      this.#watches.delete(watch);
      // The other watches must not wait for the rest of this one's backlog.
      this.#hasProgressed = this.isWasteful = true;
    }
  }

  #findWatches(key: string): Watch[] {
    const lists = [this.#byKey.get(key) ?? []];
    const bytes = toSortKey(key);
    for (const length of key.startsWith(LOCKS) ? [] : this.#prefixLengths) {
      if (length > bytes.length) continue;
      lists.push(this.#byPrefix.get(bytes.slice(0, length)) ?? []);
    }
    return lists.flat().filter((one) => one.isActive && this.#watches.has(one));
  }
}

function addTo<K, V>(lists: Map<K, V[]>, key: K, item: V): void {
  const list = lists.get(key);
  if (list === undefined) lists.set(key, [item]);
  else list.push(item);
}

function parse<T>(schema: z.ZodMiniType<T>, json: string): T {
  try {
    return parseWith(schema, JSON.parse(json));
  } catch (error) {
    const reason = `an event is malformed: ${messageOf(error)}`;
    throw badStream({ reason, retryable: false });
  }
}

function eventSize({ changes }: Encoded): number {
  return changes.reduce((sum, change) => sum + changeSize(change), 0);
}

function changeSize(change: Encoded["changes"][number]): number {
  return CHANGE_BYTES + change.key.length +
    (change.type === "put" ? change.value.length : 0);
}

function decode({ changes, revision }: Encoded): KvWatchEvent {
  return {
    revision,
    changes: changes.map((change) =>
      change.type === "put"
        ? { ...change, value: decodeBase64(change.value) }
        : { ...change }
    ),
  };
}

function decodeBase64(base64: string): Uint8Array<ArrayBuffer> {
  const text = atob(base64);
  // `Uint8Array.from` is many times slower, and would block the other watches.
  const bytes = new Uint8Array(text.length);
  for (let at = 0; at < text.length; at++) bytes[at] = text.charCodeAt(at);
  return bytes;
}
