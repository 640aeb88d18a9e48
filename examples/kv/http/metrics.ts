/**
 * Metrics of the HTTP server for Prometheus.
 *
 * @module
 */
import { Counter, Gauge, Histogram, Registry } from "prom-client";

/** Upper bounds of the duration buckets, in seconds. */
const BUCKETS = [0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 1, 5];

/**
 * Methods with a label of their own. All other methods share one label, because
 * clients can send any word as the method.
 */
const METHODS = ["GET", "HEAD", "PUT", "POST", "DELETE"];

/** The responses to the requests with one method. */
interface Responses {
  readonly labels: { readonly method: string };
  /**
   * Number of responses for each HTTP status. This is a map, because
   * incrementing a `Counter` with labels takes longer than reading a key from
   * the store.
   */
  readonly counts: Map<number, number>;
}

/**
 * A metric whose value another component provides. Every scrape calls `read`.
 */
export interface Reading {
  readonly name: string;
  readonly type: "counter" | "gauge";
  /** Description in the metrics output. */
  readonly help: string;
  readonly read: () => number;
}

/**
 * Requests that wait for other clients. Their duration does not show how fast
 * the server is.
 */
const waiting = new WeakSet<Request>();

/**
 * Leaves the duration of a request out of the metrics, because the request waits
 * for other clients.
 */
export function ignoreDuration(request: Request): void {
  waiting.add(request);
}

/** Counts the responses and collects the values of other components. */
export class Metrics {
  readonly #server = new Registry();
  readonly #responses = new Map(
    METHODS.map((name) => [name, noResponses(name)]),
  );
  readonly #others = noResponses("other");
  readonly #errors: Counter<"code">;
  readonly #durations: Histogram<"method">;

  constructor() {
    const registers = [this.#server];
    const responses = [...this.#responses.values(), this.#others];
    new Counter({
      name: "balsa_kv_http_requests_total",
      help: "Responses to HTTP requests, without health checks.",
      labelNames: ["method", "status"],
      registers,
      collect() {
        this.reset();
        for (const { counts, labels: { method } } of responses) {
          for (const [status, count] of counts) {
            this.inc({ method, status }, count);
          }
        }
      },
    });
    this.#errors = new Counter({
      name: "balsa_kv_http_errors_total",
      help: "Error responses to HTTP requests, without health checks.",
      labelNames: ["code"],
      registers,
    });
    this.#durations = new Histogram({
      name: "balsa_kv_http_request_duration_seconds",
      help:
        "Time until the response. Requests that wait for a lock are not included.",
      labelNames: ["method"],
      buckets: BUCKETS,
      registers,
    });
  }

  /** Adds metrics whose values come from other components. */
  add(...readings: readonly Reading[]): void {
    for (const reading of readings) observe(this.#server, reading);
  }

  /** Counts the response to a request. */
  count(request: Request, status: number, ms: number): void {
    const { counts, labels } = this.#responses.get(request.method) ??
      this.#others;
    counts.set(status, (counts.get(status) ?? 0) + 1);
    if (!waiting.has(request)) this.#durations.observe(labels, ms / 1_000);
  }

  /**
   * Counts an error response.
   *
   * @param code The `code` in the response. There is only a fixed set of codes.
   */
  countError(code: string): void {
    this.#errors.inc({ code });
  }

  /** Returns all metrics in the text format of Prometheus. */
  render(): Promise<string> {
    return this.#server.metrics();
  }
}

function noResponses(method: string): Responses {
  return { labels: { method }, counts: new Map() };
}

/** Adds a metric that calls `read` for every scrape. */
function observe(
  registry: Registry,
  { help, name, read, type }: Reading,
): void {
  const options = { name, help, registers: [registry] };
  if (type === "gauge") {
    new Gauge({
      ...options,
      collect() {
        this.set(read());
      },
    });
  } else {
    new Counter({
      ...options,
      collect() {
        this.reset();
        this.inc(read());
      },
    });
  }
}
