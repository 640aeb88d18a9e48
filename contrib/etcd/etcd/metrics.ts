/**
 * Prometheus metrics for etcd calls.
 *
 * @module
 */
import { Counter, Gauge, Histogram, Registry } from "prom-client";
import { Status, toEtcdError } from "./errors.ts";
import type { Method } from "./service.ts";

/** Upper bounds of the duration buckets, in seconds. */
const BUCKETS = [0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 1, 5];
/** These calls block on other clients, so their latency is meaningless. */
const WAITING = new Set(["Lock", "Campaign"]);
const STATUS_NAMES = Object.fromEntries(
  Object.entries(Status).map(([name, code]) => [code, name]),
);

/** Records how a call ended. Repeated invocations are ignored. */
export type CountCall = (error?: unknown) => void;

/** Counts the calls of gRPC and of the gateway. */
export class CallMetrics {
  readonly #registry = new Registry();
  readonly #calls = new Counter({
    name: "balsa_kv_etcd_calls_total",
    help: "Completed etcd calls and streams.",
    labelNames: ["method", "code"],
    registers: [this.#registry],
  });
  readonly #durations = new Histogram({
    name: "balsa_kv_etcd_call_duration_seconds",
    help: "Call latency, excluding streams and calls that wait for a lock.",
    labelNames: ["method"],
    buckets: BUCKETS,
    registers: [this.#registry],
  });
  readonly #methods: ReadonlyMap<string, Method>;

  /** @param methods The methods by their paths. */
  constructor(
    methods: ReadonlyMap<string, Method>,
    countWatches: () => number,
  ) {
    this.#methods = methods;
    new Gauge({
      name: "balsa_kv_etcd_watches",
      help: "Open etcd watches.",
      registers: [this.#registry],
      collect() {
        this.set(countWatches());
      },
    });
  }

  /** Starts timing a call. */
  begin(path: string): CountCall {
    const type = this.#methods.get(path)?.type;
    // Clients can send any path, so bound the label's cardinality.
    const method = type ? path.slice(path.lastIndexOf("/") + 1) : "other";
    const start = performance.now();
    let isCounted = false;
    return (error) => {
      if (isCounted) return;
      isCounted = true;
      const code = error === undefined ? Status.OK : toEtcdError(error).code;
      this.#calls.inc({ method, code: STATUS_NAMES[code] ?? code });
      if (type !== "unary" || WAITING.has(method)) return;
      this.#durations.observe({ method }, (performance.now() - start) / 1_000);
    };
  }

  /** Returns the metrics in the Prometheus text format. */
  render(): Promise<string> {
    return this.#registry.metrics();
  }
}
