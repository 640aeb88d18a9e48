/**
 * The metrics, from a scrape in the Prometheus text format.
 *
 * @module
 */
import { code, codeList, table } from "./markdown.ts";

/** Lists the metrics whose names begin with `prefix`. */
export function metricsTable(scrape: string, prefix: string): string {
  const metric = /^# HELP (\w+) (.*)\n# TYPE \w+ (\w+)\n(\w.*)?/gm;
  const rows = [...scrape.matchAll(metric)]
    .filter(([, name]) => name?.startsWith(prefix))
    .map(([, name = "", help = "", type = "", sample]) => {
      return [code(name), type, codeList(labelsOf(name, sample)), help];
    });
  return table(["Metric", "Type", "Labels", "Description"], rows);
}

function labelsOf(name: string, sample: string | undefined): string[] {
  // These have no labels, and some of them have a sample only on Linux.
  if (name.startsWith("process_")) return [];
  if (sample === undefined) {
    throw new Error(
      `Cannot find the labels of ${name}: it has no sample. Cause the event that it counts before the scrape`,
    );
  }
  return (sample.match(/\w+(?==")/g) ?? []).filter((label) => label !== "le");
}
