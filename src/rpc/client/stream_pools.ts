/**
 * Counts the streams in each of the runtime's connection pools, for all clients of
 * a process. A runtime queues the requests that do not fit in a pool, so streams
 * that filled it would block every call.
 *
 * Node needs no count, because it opens another connection when one is full.
 *
 * @module
 */
import { addOnAbort } from "../../util/aborts.ts";
import { getOrAdd } from "../../util/maps.ts";
import { DenoClient } from "./connections.ts";

/** HTTP/2 recommends that a server allows at least 100 streams per connection. */
const HTTP2_STREAMS = 80;
const BUN_LIMIT = "BUN_CONFIG_MAX_HTTP_REQUESTS";
const BUN_DEFAULT_REQUESTS = 256;
/**
 * Streams may use this part of Bun's request limit. The rest is left for calls.
 */
const BUN_STREAM_RATIO = 7 / 8;

interface PoolOptions {
  /** How many streams it may hold. */
  readonly size: number;
  /** How a user can make room for more, as the end of an error message. */
  readonly remedy?: string;
  /** True if the pool limits only the streams of an HTTP/2 connection. */
  readonly isHttp2?: boolean;
  /** The connections of a pool for streams alone. */
  readonly client?: DenoClient;
}

/** Admits streams in the order of their arrival. */
export class StreamPool {
  readonly options: PoolOptions;
  readonly #waiting = new Set<() => void>();
  #count = 0;

  constructor(options: PoolOptions) {
    this.options = options;
  }

  get isFull(): boolean {
    return this.#count >= this.options.size;
  }

  get hasWaiters(): boolean {
    return this.#waiting.size > 0;
  }

  /** Holds a slot until the signal aborts. Stays pending if that happens first. */
  hold(held: AbortSignal): Promise<void> {
    return new Promise((resolve) => {
      if (held.aborted) return;
      const admit = () => {
        this.#waiting.delete(admit);
        this.#count++;
        resolve();
      };
      addOnAbort(held, () => {
        if (this.#waiting.delete(admit)) return;
        this.#count--;
        const [next] = this.#waiting;
        next?.();
      });
      if (this.isFull) this.#waiting.add(admit);
      else admit();
    });
  }

  /** Returns false if the response shows that its stream needs no slot. */
  isUsedBy({ headers, url }: Response): boolean {
    // A wrapper of `fetch` may copy a response, which loses its URL.
    const isFromNetwork = url !== "" || headers.has("date");
    const isHttp1 = headers.has("transfer-encoding");
    return isFromNetwork && !(this.options.isHttp2 && isHttp1);
  }
}

/**
 * The pools that streams share with calls: one per origin on Deno, one on Bun.
 */
const sharedPools = new Map<string, StreamPool>();
/** Deno's pools for streams alone. Each closes its idle connections. */
const ownPools: StreamPool[] = [];

/**
 * Returns the pools in which a new stream needs a slot. Their order is the same for
 * all clients, which rules out a deadlock.
 */
export function findPools(
  addresses: readonly string[],
  hasCustomFetch: boolean,
): readonly StreamPool[] {
  const share = (key: string, options: PoolOptions) =>
    getOrAdd(sharedPools, key, () => new StreamPool(options));
  const bun = Reflect.get(globalThis, "Bun");
  if (bun !== undefined) {
    const limit = Number(bun.env[BUN_LIMIT]);
    const requests = limit >= 1 ? limit : BUN_DEFAULT_REQUESTS;
    const size = Math.max(1, Math.floor(requests * BUN_STREAM_RATIO));
    return [share("", { size, remedy: `raise ${BUN_LIMIT}` })];
  }
  // Deno negotiates HTTP/2 only over TLS.
  const origins = addresses.filter((address) => address.startsWith("https:"))
    .map((address) => new URL(address).origin);
  if (!("Deno" in globalThis) || origins.length === 0) return [];
  const http2 = { size: HTTP2_STREAMS, isHttp2: true };
  // A separate `HttpClient` would not have the certificates that a custom `fetch`
  // may add, so the streams must share its pool with calls.
  if (hasCustomFetch) {
    const remedy = "use the default `fetch`, or HTTP/1.1";
    return [...new Set(origins)].sort()
      .map((origin) => share(origin, { ...http2, remedy }));
  }
  let pool = ownPools.find(({ isFull }) => !isFull);
  if (pool === undefined) {
    pool = new StreamPool({ ...http2, client: new DenoClient() });
    ownPools.push(pool);
  }
  return [pool];
}
