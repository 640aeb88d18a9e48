/**
 * The Prometheus text format.
 *
 * @module
 */

/** The labels of one time series, by their names. */
export type Labels = Readonly<Record<string, string | number>>;

export class MetricsText {
  #text = "";
  #name = "";

  /** Begins a metric. Its samples follow. */
  begin(
    name: string,
    type: "counter" | "gauge" | "histogram",
    help: string,
  ): void {
    this.#name = name;
    this.#text += `# HELP ${name} ${help}\n# TYPE ${name} ${type}\n`;
  }

  /** Adds a value of the current metric. */
  sample(labels: string, value: number, suffix = ""): void {
    this.#text += `${this.#name}${suffix}${labels} ${value}\n`;
  }

  toString(): string {
    return this.#text;
  }
}

/** Formats labels as `{name="value"}`. */
export function formatLabels(labels: Labels): string {
  const pairs = Object.entries(labels).map(([name, value]) => {
    const escaped = `${value}`.replace(/["\\]/g, "\\$&").replace(/\n/g, "\\n");
    return `${name}="${escaped}"`;
  });
  return pairs.length === 0 ? "" : `{${pairs.join()}}`;
}

/** Upper bounds of the buckets, in seconds. */
const BOUNDS: readonly number[] = [
  ...[0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025],
  ...[0.05, 0.1, 0.25, 0.5, 1, 5, Infinity],
];

/** A histogram of durations. */
export class Histogram {
  /** Number of observations per bucket. */
  readonly #counts: number[] = BOUNDS.map(() => 0);
  #sum = 0;

  observe(ms: number): void {
    const seconds = ms / 1_000;
    const bucket = BOUNDS.findIndex((bound) => seconds <= bound);
    this.#counts[bucket] = (this.#counts[bucket] ?? 0) + 1;
    this.#sum += seconds;
  }

  /** Adds the samples to the current metric of a text. */
  write(text: MetricsText, labels: Labels = {}): void {
    let total = 0;
    for (const [bucket, bound] of BOUNDS.entries()) {
      total += this.#counts[bucket] ?? 0;
      const le = bound === Infinity ? "+Inf" : bound;
      text.sample(formatLabels({ ...labels, le }), total, "_bucket");
    }
    text.sample(formatLabels(labels), this.#sum, "_sum");
    text.sample(formatLabels(labels), total, "_count");
  }
}
