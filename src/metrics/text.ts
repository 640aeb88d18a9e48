/**
 * The Prometheus text format.
 *
 * @module
 */

/** The labels of one time series, by their names. */
export type Labels = Readonly<Record<string, string | number>>;

/** `null` leaves a time series out. */
type Value = number | Histogram | null;

/** The time series of a metric. */
export type Series = readonly (readonly [labels: Labels, value: Value])[];

/** A metric. By Prometheus's convention, a counter's name ends with `_total`. */
export type Metric = readonly [
  name: string,
  help: string,
  values: Series | Value,
];

/** Treats a single value as one time series without labels. */
export function toSeries(values: Series | Value): Series {
  return Array.isArray(values) ? values : [[{}, values as Value]];
}

/** Formats metrics whose names all start with `prefix`. */
export function formatMetrics(prefix: string, all: readonly Metric[]): string {
  let text = "";
  for (const [ending, help, values] of all) {
    const [name, series] = [prefix + ending, toSeries(values)];
    const type = findType(name, series);
    text += `# HELP ${name} ${help}\n# TYPE ${name} ${type}\n`;
    for (const [labels, value] of series) {
      if (value instanceof Histogram) text += value.format(name, labels);
      else if (value !== null) text += formatSample(name, labels, value);
    }
  }
  return text;
}

function findType(name: string, [first]: Series): string {
  if (first?.[1] instanceof Histogram) return "histogram";
  return name.endsWith("_total") ? "counter" : "gauge";
}

function formatSample(name: string, labels: Labels, value: number): string {
  return `${name}${formatLabels(labels)} ${value}\n`;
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

  format(name: string, labels: Labels): string {
    let total = 0;
    const buckets = BOUNDS.map((bound, bucket) => {
      total += this.#counts[bucket] ?? 0;
      const le = bound === Infinity ? "+Inf" : bound;
      return formatSample(`${name}_bucket`, { ...labels, le }, total);
    });
    return buckets.join("") + formatSample(`${name}_sum`, labels, this.#sum) +
      formatSample(`${name}_count`, labels, total);
  }
}
