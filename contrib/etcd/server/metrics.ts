/**
 * The server's own metrics for Prometheus.
 *
 * @module
 */
import { Counter, Gauge, Registry } from "prom-client";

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

/** Collects the values of other components. */
export class Metrics {
  readonly #registry = new Registry();
  readonly #sources = [() => this.#registry.metrics()];

  add(...readings: readonly Reading[]): void {
    for (const reading of readings) observe(this.#registry, reading);
  }

  /** Adds the metrics of a component that renders them itself. */
  include(render: () => Promise<string>): void {
    this.#sources.push(render);
  }

  /** Returns all metrics in the Prometheus text format. */
  async render(): Promise<string> {
    const texts = await Promise.all(this.#sources.map((render) => render()));
    return texts.join("");
  }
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
