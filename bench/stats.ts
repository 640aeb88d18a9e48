/**
 * Calculates rates, medians and percentiles, and formats tables.
 *
 * @module
 */

/** Median and range of several values. */
export interface Spread {
  readonly median: number;
  readonly min: number;
  readonly max: number;
}

/**
 * Returns the median, the minimum and the maximum.
 *
 * @throws {RangeError} If there are no values.
 */
export function spread(figures: readonly number[]): Spread {
  const sorted = Float64Array.from(figures).sort();
  const reversed = sorted.toReversed();
  return {
    // With an even number of values, the mean of the two in the middle.
    median: (percentile(sorted, 50) + percentile(reversed, 50)) / 2,
    min: percentile(sorted, 0),
    max: percentile(sorted, 100),
  };
}

export function sum(figures: readonly number[]): number {
  return figures.reduce((total, figure) => total + figure, 0);
}

/**
 * Returns the smallest value such that at least `percent` percent of all values
 * are less than or equal to it.
 *
 * @throws {RangeError} If there are no values.
 */
export function percentile(sorted: Float64Array, percent: number): number {
  const rank = Math.ceil((percent / 100) * sorted.length) - 1;
  const figure = sorted[Math.max(0, rank)];
  if (figure === undefined) {
    throw new RangeError("Cannot take a percentile: there are no values");
  }
  return figure;
}

/**
 * Formats a number with about three significant digits and a thousands
 * separator.
 */
function format(figure: number): string {
  if (Number.isInteger(figure) || Math.abs(figure) >= 100) {
    return Math.round(figure).toLocaleString("en-US").replaceAll(",", " ");
  }
  return figure.toPrecision(figure < 0.1 ? 2 : 3);
}

/** A cell of a table. `null` stands for an unknown value. */
export type Cell = string | number | Spread | null;

/** The results of a benchmark. */
export interface Table {
  readonly title: string;
  readonly head: readonly string[];
  readonly rows: readonly (readonly Cell[])[];
}

/** Formats a cell. A median has its range: `1 234 (1 100–1 300)`. */
export function formatCell(cell: Cell): string {
  if (cell === null) return "unknown";
  if (typeof cell === "string") return cell;
  if (typeof cell === "number") return format(cell);
  const { max, median, min } = cell;
  if (min === max) return format(median);
  return `${format(median)} (${format(min)}–${format(max)})`;
}

/** Reads a number or a median with its range, as `formatCell` writes them. */
export function parseSpread(text: string): Spread {
  const [median = NaN, min = median, max = median] = text.replaceAll(" ", "")
    .split(/[(–)]/, 3).map(Number);
  return { median, min, max };
}

/** Formats a ratio: `0.42 x`. */
export function formatRatio(figure: number, baseline: number): string {
  return `${format(figure / baseline)} x`;
}

/** Formats a Markdown table whose columns are also aligned in plain text. */
export function formatTable({ head, rows }: Table): string {
  const texts = [head, ...rows.map((row) => row.map(formatCell))];
  const widths = head.map((_, column) =>
    Math.max(3, ...texts.map((row) => (row[column] ?? "").length))
  );
  const isText = head.map((_, column) =>
    rows.some(({ [column]: cell }) =>
      typeof cell === "string" && !/^[\d. ]+x?$/.test(cell)
    )
  );
  const line = (row: readonly string[]) =>
    `| ${
      widths.map((width, column) => {
        const cell = row[column] ?? "";
        return isText[column] ? cell.padEnd(width) : cell.padStart(width);
      }).join(" | ")
    } |`;
  const rule = widths.map((width, column) =>
    isText[column] ? "-".repeat(width) : `${"-".repeat(width - 1)}:`
  );
  const [names = [], ...others] = texts;
  return [names, rule, ...others].map(line).join("\n");
}
