/**
 * The file in which `deno task bench --json FILE` saves its results.
 *
 * @module
 */
import { existsSync } from "node:fs";
import { readFile, writeFile } from "node:fs/promises";
import * as z from "zod";
import { type Table, tableSchema } from "./stats.ts";

/** The results of one part of the benchmarks. */
export interface Figures {
  /** The host and the runtime. */
  readonly machine: string;
  readonly tables: readonly Table[];
}

const schema: z.ZodType<Record<string, Figures>> = z.record(
  z.string(),
  z.object({ machine: z.string(), tables: z.array(tableSchema) }),
);

/** Returns the results of all parts in a file. */
export async function readFigures(
  path: string,
): Promise<Record<string, Figures>> {
  return schema.parse(JSON.parse(await readFile(path, "utf8")));
}

/** Saves the results of a part. Keeps the other parts in the file. */
export async function saveFigures(
  path: string,
  part: string,
  figures: Figures,
): Promise<void> {
  const all = existsSync(path) ? await readFigures(path) : {};
  const text = JSON.stringify({ ...all, [part]: figures }, undefined, 2);
  await writeFile(path, `${text}\n`);
}
