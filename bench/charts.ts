/**
 * Draws the charts of `RESULTS.md` from saved results. Also prints all saved
 * tables, and updates the tables in the page:
 *
 * ```text
 * deno task bench --json FILE
 * deno run -A bench/charts.ts FILE
 * ```
 *
 * @module
 */
import { execFileSync } from "node:child_process";
import { mkdir, readFile, writeFile } from "node:fs/promises";
import process from "node:process";
import { fileURLToPath } from "node:url";
import { readFigures } from "./figures.ts";
import { type Cell, formatCell, formatTable, type Table } from "./stats.ts";

/** A chart with one bar for each row of a table. */
interface Chart {
  /** Title of the table, and name of the file. */
  readonly table: string;
  /** Title with the unit. */
  readonly title: string;
  /** Columns of the table. Bars with the same group are next to each other. */
  readonly group: number;
  readonly name: number;
  readonly value: number;
}

interface Bar {
  readonly group: string;
  readonly name: string;
  readonly median: number;
  readonly min: number;
  readonly max: number;
}

const CHARTS: readonly Chart[] = [
  {
    table: "Writes",
    title: "Durable writes per second, by number of writes in flight",
    ...{ group: 0, name: 1, value: 2 },
  },
  {
    table: "Reads",
    title: "Requests per second with 64 in flight",
    ...{ group: 0, name: 1, value: 2 },
  },
  {
    table: "Memory",
    title: "Memory of a member after writes of new keys, in MiB",
    ...{ group: 0, name: 0, value: 2 },
  },
  {
    table: "Failover",
    title: "Milliseconds without a write after the leader was killed",
    ...{ group: 0, name: 0, value: 1 },
  },
];

/** The color of each server. Other servers are not drawn. */
const COLORS: Readonly<Record<string, string>> = {
  "Balsa": "#2f74e0",
  "Balsa, gRPC": "#7fb0f5",
  "etcd": "#e0821a",
  "etcd, gRPC": "#e0821a",
  "null server": "#8b949e",
  "null server with data": "#c3c9d0",
};

const WIDTH = 760;
/** Horizontal position of the bars. The names of the groups are before it. */
const LEFT = 110;
/** Length of the longest bar. */
const LENGTH = 480;
const BAR = 18;
const GAP = 14;
const LEGEND_Y = 56;
const TOP = 76;

const STYLE = `
  text { font: 13px system-ui, sans-serif; fill: #1f2328 }
  .title { font-size: 16px; font-weight: 600 }
  .page { fill: #ffffff; stroke: #d0d7de }
  .range { stroke: #1f2328; stroke-width: 1.5; fill: none }
  @media (prefers-color-scheme: dark) {
    text { fill: #e6edf3 }
    .page { fill: #161b22; stroke: #30363d }
    .range { stroke: #e6edf3 }
  }
`;

function draw({ title, ...columns }: Chart, table: Table): string {
  const bars = table.rows.map((row) => barOf(row, columns))
    .filter(({ name }) => name in COLORS);
  const scale = LENGTH / Math.max(...bars.map(({ max }) => max));
  const parts: string[] = [];
  let y = TOP;
  let last: string | undefined;
  for (const { group, max, median, min, name } of bars) {
    if (group !== last) {
      if (last !== undefined) y += GAP;
      parts.push(text(16, y + BAR - 5, group));
      last = group;
    }
    const [from, to] = [LEFT + min * scale, LEFT + max * scale].map(round);
    const middle = y + BAR / 2 - 1;
    const range = `M${from} ${middle}H${to}M${from} ${middle - 4}v8` +
      `M${to} ${middle - 4}v8`;
    parts.push(
      `<rect x="${LEFT}" y="${y}" width="${round(median * scale)}" ` +
        `height="${BAR - 2}" fill="${COLORS[name]}"/>`,
      max > min ? `<path class="range" d="${range}"/>` : "",
      text(round(LEFT + max * scale) + 8, y + BAR - 5, formatCell(median)),
    );
    y += BAR;
  }
  const description = bars.map(({ group, name, ...spread }) =>
    `${group === name ? "" : `${group}, `}${name}: ${formatCell(spread)}`
  ).join("; ");
  return `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 ${WIDTH} ${
    y + GAP
  }" width="${WIDTH}" role="img" aria-labelledby="title description">
<title id="title">${escape(title)}</title>
<desc id="description">Medians (minimum–maximum): ${escape(description)}</desc>
<style>${STYLE}</style>
<rect class="page" x="0.5" y="0.5" width="${WIDTH - 1}" height="${
    y + GAP - 1
  }" rx="6"/>
<text class="title" x="16" y="28">${escape(title)}</text>
${[legend(bars), ...parts].filter((part) => part !== "").join("\n")}
</svg>
`;
}

function barOf(
  row: readonly Cell[],
  { group, name, value }: Pick<Chart, "group" | "name" | "value">,
): Bar {
  const figure = row[value];
  if (typeof figure !== "object" || figure === null) {
    throw new Error(`Cannot draw "${figure}": it is no median with a range`);
  }
  return {
    ...figure,
    group: `${row[group]}`,
    name: `${row[name]}`,
  };
}

function legend(bars: readonly Bar[]): string {
  let x = 16;
  const entries = [...new Set(bars.map(({ name }) => name))].map((name) => {
    const square = `<rect x="${x}" y="${LEGEND_Y - 11}" width="12" ` +
      `height="12" fill="${COLORS[name]}"/>`;
    const entry = square + text(x + 18, LEGEND_Y, name);
    x += 44 + 7 * name.length;
    return entry;
  });
  const line = `<path class="range" d="M${x} ${LEGEND_Y - 5}h18` +
    `m-18 -4v8m18 -8v8"/>`;
  return [...entries, line + text(x + 24, LEGEND_Y, "minimum to maximum")]
    .join("\n");
}

function text(x: number, y: number, words: string): string {
  return `<text x="${x}" y="${y}">${escape(words)}</text>`;
}

function escape(words: string): string {
  return words.replaceAll("&", "&amp;").replaceAll("<", "&lt;");
}

function round(position: number): number {
  return Math.round(position * 10) / 10;
}

const PAGE = new URL("RESULTS.md", import.meta.url);
const FOLDER = new URL("charts/", import.meta.url);
/** A place for a table or for the description of the host. */
const PLACE = /(<!-- figures: (.+) -->\n)[^]*?(\n<!-- end -->)/g;

async function main(path: string): Promise<void> {
  const contents = new Map<string, string>();
  await mkdir(FOLDER, { recursive: true });
  for (const { machine, tables } of Object.values(await readFigures(path))) {
    if (!contents.has("machine")) contents.set("machine", machine);
    for (const table of tables) {
      const text = formatTable(table);
      console.log(`\n${table.title}:\n\n${text}`);
      contents.set(table.title, text);
      const chart = CHARTS.find((chart) => chart.table === table.title);
      if (chart === undefined) continue;
      const file = `${table.title.toLowerCase()}.svg`;
      await writeFile(new URL(file, FOLDER), draw(chart, table));
      const image = `![Chart of this table: ${chart.title}](charts/${file})`;
      contents.set(table.title, `${image}\n\n${text}`);
    }
  }
  const page = await readFile(PAGE, "utf8");
  const filled = page.replace(PLACE, (place, start, title, end) => {
    const content = contents.get(title);
    return content === undefined ? place : `${start}\n${content}\n${end}`;
  });
  await writeFile(PAGE, filled);
  const written = [PAGE, FOLDER].map((url) => fileURLToPath(url));
  execFileSync(process.execPath, ["fmt", "--quiet", ...written]);
}

const [path] = process.argv.slice(2);
if (path === undefined) {
  console.error("Usage: deno run -A bench/charts.ts FILE");
  process.exitCode = 2;
} else {
  await main(path);
}
