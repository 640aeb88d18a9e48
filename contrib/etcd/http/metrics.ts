/**
 * Metrics of the HTTP server for Prometheus.
 *
 * @module
 */
import { Counter, Gauge, Histogram, Registry } from "prom-client";
import { errorCode } from "../internal/server.ts";
import type { KvContext } from "./context.ts";
import { isOpen } from "./middleware.ts";

/** Upper bounds of the duration buckets, in seconds. */
const BUCKETS = [0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 1, 5];

/** Other methods share one label, because clients can send arbitrary ones. */
const METHODS = ["GET", "HEAD", "PUT", "POST", "DELETE"];

/** The responses to the requests with one method. */
interface Responses {
  readonly labels: { readonly method: string };
  /**
   * Responses by status. A plain map, because incrementing a labelled `Counter`
   * takes longer than reading a key from the store.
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
      help: "HTTP responses, excluding health checks.",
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
      help: "HTTP error responses, excluding health checks.",
      labelNames: ["code"],
      registers,
    });
    this.#durations = new Histogram({
      name: "balsa_kv_http_request_duration_seconds",
      help: "Request latency, excluding requests that wait for a lock.",
      labelNames: ["method"],
      buckets: BUCKETS,
      registers,
    });
  }

  /** Adds metrics whose values come from other components. */
  add(...readings: readonly Reading[]): void {
    for (const reading of readings) observe(this.#server, reading);
  }

  /**
   * Counts and times a response. Health checks are excluded, so that their
   * failures do not look like failed client requests.
   */
  count(c: KvContext, ms: number): void {
    if (isOpen(c.req.path)) return;
    const { counts, labels } = this.#responses.get(c.req.method) ??
      this.#others;
    counts.set(c.res.status, (counts.get(c.res.status) ?? 0) + 1);
    if (c.error !== undefined) this.#errors.inc({ code: errorCode(c.error) });
    // The time that a client waits for a lock says nothing about the server.
    if (c.get("isWaiting")) return;
    this.#durations.observe(labels, ms / 1_000);
  }

  /** Returns all metrics in the Prometheus text format. */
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
