/**
 * Derives the summary of `RESULTS.md` and the README's rows from that page's
 * tables, so that no figure is copied by hand. `--check` only compares them.
 *
 * @module
 */
import process from "node:process";
import { readFigures, README, RESULTS, writeFigures } from "./page.ts";
import { formatTable, parseSpread, type Spread } from "./stats.ts";

/** Two cells of a column that compare Balsa with a peer. */
interface Comparison {
  readonly work: string;
  readonly table: string;
  /** The first cells of Balsa's row. */
  readonly balsa: readonly string[];
  /** The beginning of the peer's subject, in a row with the same load. */
  readonly peer: string;
  /** Default: the rate. In all other columns, less is better. */
  readonly column?: keyof typeof UNITS;
  readonly isHeadline?: true;
}

const UNITS = {
  "per s": "/s",
  "ms without a write": " ms",
  "MiB before": " MiB",
  "MiB 10 s later": " MiB",
};

const against =
  (table: string, peer: string) =>
  (
    work: string,
    balsa: readonly string[],
    more?: Partial<Comparison>,
  ): Comparison => ({ work, table, balsa, peer, ...more });

const postgres = against("Postgres", "Postgres");
const sqlite = against("SQLite", "dqlite");
const library = against("Library", "hashicorp/raft");
const server = against("Server", "etcd");
const groups = against("Groups", "NATS");
const memory = against("Memory", "etcd");
const HEADLINE = { isHeadline: true } as const;
const [ONE, EACH] = ["Balsa, one client", "Balsa, a client each"];
const LEADER = "Balsa, on the leader";
const [GRPC, HTTP] = ["Balsa, gRPC", "Balsa, HTTP"];
const [CLASS, DEFINED] = ["Balsa, a class", "Balsa, `defineMachine`"];

// deno-fmt-ignore
const COMPARISONS: readonly Comparison[] = [
  library("Typed commands in process, 256 in flight", ["256 in flight"], HEADLINE),
  library("Typed commands in process, one caller", ["1 in flight"]),
  groups("Writes across 100 groups", ["100 groups", CLASS]),
  groups("Writes across 1,000 groups", ["1000 groups", CLASS], HEADLINE),
  groups("Typed commands across 1,000 groups", ["1000 groups", DEFINED]),
  postgres("Remote transfers, 64 batched by one client", ["transfers, 64", ONE], HEADLINE),
  postgres("Remote transfers from 64 clients", ["transfers, 64", EACH], HEADLINE),
  postgres("Remote transfers among ten hot rows", ["hot transfers, 64", ONE]),
  postgres("Remote transfers, one caller", ["transfers, 1", ONE]),
  postgres("Remote pages of 20 rows, 64 in flight", ["pages, 64", ONE]),
  sqlite("SQL inserts, 64 in flight", ["inserts, 64", LEADER]),
  sqlite("SQL inserts, one caller", ["inserts, 1", LEADER]),
  sqlite("SQL transactions, 64 in flight", ["transfers, 64", LEADER]),
  server("gRPC writes, 256 in flight", ["256 writes", GRPC]),
  server("gRPC writes, one client", ["1 write", GRPC]),
  server("gRPC reads, 64 in flight", ["64 reads", GRPC]),
  server("Plain HTTP writes, 64 in flight", ["64 writes", HTTP]),
  server("Plain HTTP reads, 64 in flight", ["64 reads", HTTP]),
  server("Plain HTTP stale reads, 64 in flight", ["64 stale reads", HTTP]),
  against("Failover", "etcd")("Failover after a process crash", [], { ...HEADLINE, column: "ms without a write" }),
  memory("Memory of an empty member", [], { column: "MiB before" }),
  memory("Memory with 500,000 keys", [], { column: "MiB 10 s later" }),
];

/** Returns a row of the summary. Overlapping ranges tie. */
function compare(comparison: Comparison): string[] {
  const { balsa: [load, name = "Balsa"], column = "per s", peer } = comparison;
  const rows = readFigures(RESULTS, comparison.table);
  const find = (subject: string): Spread => {
    const row = rows.find((it) =>
      it["load"] === load &&
      (it["subject"] ?? it["server"])?.startsWith(subject)
    );
    if (row?.[column] !== undefined) return parseSpread(row[column]);
    throw new Error(
      `Cannot summarize "${comparison.work}": the table "${comparison.table}" has no figure for ${subject}`,
    );
  };
  const [ours, theirs] = [find(name), find(peer)];
  const isTie = ours.min <= theirs.max && theirs.min <= ours.max;
  const isWon = (ours.median > theirs.median) === (column === "per s");
  const show = ({ median }: Spread) =>
    median.toLocaleString("en-US", { maximumSignificantDigits: 3 }) +
    UNITS[column];
  const winner = isTie ? "tie" : isWon ? "Balsa" : peer;
  return [comparison.work, show(ours), `${show(theirs)}, ${peer}`, winner];
}

/** Updates both pages, or with `isCheck` throws if one is out of date. */
export function writeHeadlines(isCheck = false): void {
  const head = ["Three members on one 2-core host", "Balsa", "Peer", "Winner"];
  const pages = [
    [RESULTS, COMPARISONS],
    [README, COMPARISONS.filter(({ isHeadline }) => isHeadline)],
  ] as const;
  for (const [page, comparisons] of pages) {
    const title = "Summary";
    const rows = comparisons.map(compare);
    const shown = readFigures(page, title).map(Object.values);
    if (JSON.stringify(shown) === JSON.stringify(rows)) continue;
    if (isCheck) throw new Error(`${page} is out of date: run deno task fix`);
    writeFigures(page, title, formatTable({ title, head, rows }));
  }
}

if (import.meta.main) writeHeadlines(process.argv.includes("--check"));
