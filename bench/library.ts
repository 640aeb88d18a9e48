/**
 * Compares the library with hashicorp/raft. Each cluster has three members in
 * one process, with a log on disk and TCP.
 *
 * @module
 */
import { rm } from "node:fs/promises";
import { join } from "node:path";
import { startGo } from "./go.ts";
import { FORMS, type LibraryLoad } from "./library_cluster.ts";
import type { LoadFigures } from "./load.ts";
import { type Child, startBench } from "./processes.ts";
import {
  type Context,
  loadFigures,
  rateBeside,
  requestTable,
  type Row,
  summarize,
  VALUE_BYTES,
} from "./servers.ts";
import type { Table } from "./stats.ts";

const PEER = "hashicorp/raft";
const CALLERS = [256, 1];

/** Measures each way to propose a command, in alternating rounds. */
export async function measureLibrary(context: Context): Promise<Table[]> {
  const { rounds, runtime, seconds, withEtcd } = context;
  const data = join(context.directory, "library");
  const clusters = new Map<string, Child>(FORMS.map((form, at) => [
    form,
    startBench(runtime, "library", { form, directory: join(data, `${at}`) }),
  ]));
  if (withEtcd) {
    clusters.set(PEER, startGo("library", { directory: join(data, "peer") }));
  }
  const rows: Row[] = [];
  try {
    for (const inFlight of CALLERS) {
      const load: LibraryLoad = { inFlight, seconds, valueBytes: VALUE_BYTES };
      const results = [...clusters].map(([name, child]) => (
        { name, child, figures: new Array<LoadFigures>() }
      ));
      // The JIT compiler needs a warm-up.
      for (const { child } of results) {
        await child.ask({ ...load, seconds: 2 * seconds });
      }
      for (let round = 0; round < rounds; round++) {
        for (const { child, figures } of results) {
          figures.push(loadFigures.parse(await child.ask(load)));
        }
      }
      for (const { figures, name } of results) {
        rows.push({ label: `${inFlight}`, name, figures: summarize(figures) });
      }
    }
  } finally {
    for (const child of clusters.values()) await child.stop();
    await rm(data, { recursive: true, force: true });
  }
  const ratio = { [`of ${PEER}'s rate`]: rateBeside(rows, PEER) };
  const table = requestTable("Library", "callers", rows, withEtcd ? ratio : {});
  return [{ ...table, head: table.head.with(1, "form") }];
}
