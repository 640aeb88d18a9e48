/**
 * Keeps retries off a connection that has fallen silent. Over HTTP/2, all requests to
 * an origin share one connection, and runtimes take minutes to give it up.
 *
 * Deno gets a new `HttpClient`. Node and Bun cannot replace a connection, so they
 * continue over HTTP/1.1, where concurrent requests share none. Requests that are
 * already open keep running.
 *
 * @module
 */
import { getOrAdd } from "../../util/maps.ts";
import { bypassProxy } from "../../util/proxy.ts";

type Fetch = (url: string, init: RequestInit) => Promise<Response>;

/** Node mirrors its global dispatcher here, for callers that lack HTTP/2. */
const HTTP1_DISPATCHER = Symbol.for("undici.globalDispatcher.1");

let silenceCount = 0;
/** The `silenceCount` after each origin's last silent connection. */
const silences = new Map<string, number>();

/**
 * Returns a function that reports the current connection to an address as silent. It
 * does nothing once that connection has been replaced.
 */
export function trackConnection(address: string): () => void {
  const { origin, protocol } = new URL(address);
  const known = silences.get(origin);
  return () => {
    // Runtimes negotiate HTTP/2 only over TLS.
    if (protocol !== "https:" || silences.get(origin) !== known) return;
    silences.set(origin, ++silenceCount);
  };
}

/** A pool of Deno's connections, apart from the global one. */
export class DenoClient {
  #client: { close(): void } | undefined;
  #silenceCount = -1;

  /** Returns the options for `fetch`. */
  select(url: string): object {
    if (this.#silenceCount < (lastSilence(url) ?? 0)) {
      // Its connections close when their requests have ended.
      this.#client?.close();
      this.#client = Reflect.get(globalThis, "Deno").createHttpClient({});
      this.#silenceCount = silenceCount;
    }
    return { client: this.#client };
  }
}

const callClient = new DenoClient();

/** Returns the default `fetch` of a client. */
export function createFetch(): Fetch {
  /** By URL without its query. Finding a proxy reads the environment, which is slow. */
  const routes = new Map<string, object>();
  return (url, init) => {
    if (lastSilence(url) !== undefined) return fetchElsewhere(url, init);
    const [path = url] = url.split("?", 1);
    const route = getOrAdd(routes, path, () => bypassProxy(path) ?? {});
    return globalThis.fetch(url, Object.assign(init, route));
  };
}

function lastSilence(url: string): number | undefined {
  return silences.size === 0 ? undefined : silences.get(new URL(url).origin);
}

function fetchElsewhere(url: string, init: RequestInit): Promise<Response> {
  // A stream brings its own client.
  if ("Deno" in globalThis) {
    return globalThis.fetch(url, { ...callClient.select(url), ...init });
  }
  const http1: object = "Bun" in globalThis
    ? { protocol: "http1.1" }
    : { dispatcher: Reflect.get(globalThis, HTTP1_DISPATCHER) };
  return globalThis.fetch(url, { ...init, ...http1 }).catch((error) => {
    // The server may speak only HTTP/2.
    if (!init.signal?.aborted) silences.delete(new URL(url).origin);
    throw error;
  });
}
