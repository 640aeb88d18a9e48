/**
 * The two recovery runbooks, for each built-in storage.
 *
 * @module
 */
import { bundleOf } from "../../../../tools/programs.ts";
import { commandFor } from "../runtimes.ts";

export const STORAGES = ["wal", "sqlite", "deno-kv"] as const;
export type StorageKind = typeof STORAGES[number];

export const RESTORE_PAGE = "docs/runbooks/restore.md";
export const TENANT_PAGE = "docs/runbooks/tenants.md";
export const LOST_QUORUM_PAGE = "docs/runbooks/lost-quorum.md";

/** Returns the first code block of a page that contains `text`. */
export function findBlock(page: string, text: string): string {
  const blocks = Deno.readTextFileSync(page).matchAll(/```.*\n([^]*?)```/g);
  const found = blocks.find(([, code]) => code?.includes(text))?.[1];
  if (found !== undefined) return found.trim();
  throw new Error(`Cannot find a code block with "${text}" in ${page}`);
}

export const RESTORE: string = findBlock(RESTORE_PAGE, "balsa restore");

/** The options of `describePages` for both runbooks. */
export const RECOVERY = {
  pages: [LOST_QUORUM_PAGE, RESTORE_PAGE],
  situations: {
    "Lost quorum": "cluster; lose 1 2",
    "Restore a backup": `
      cluster
      balsa backup orders.backup
      lose 1 2 3`,
    "If the servers keep waiting": `
      cluster
      balsa backup orders.backup
      lose 1 2 3
      ${RESTORE.replace("data/server-1", "data/sever-1")}
      ${findBlock(RESTORE_PAGE, "systemctl start")}
      if grep ^ready $(cat units/*); then exit 1; fi`,
  },
  outcomes: {
    "Lost quorum": "has_data 1 2 3",
    "Restore a backup": "has_data 1 2 3",
  },
} as const;

/** A service that differs from the one on the pages. */
export interface Variant {
  readonly adapt: (code: string) => string;
  readonly prelude: string;
}

/** Does what "Other storages" in docs/runbooks/index.md says, and no more. */
export function onStorage(
  kind: StorageKind,
  runtime: "deno" | "bun" = "deno",
): Variant {
  // The repository's configuration would enable Deno KV without the flag.
  const flags = runtime === "deno" ? ["--no-config"] : [];
  if (kind === "deno-kv") flags.push("--unstable-kv");
  const balsa = commandFor(runtime, ...flags, bundleOf("src/cli/main.ts"));
  return {
    prelude: `export STORAGE=${kind}; BALSA="${balsa.join(" ")}"`,
    adapt: (code) =>
      kind === "wal" ? code : code
        .replaceAll(/\bdata\/\w+-\d/g, `$&/${kind}.db`)
        .replaceAll(/balsa restore \S+/g, `$& --storage ${kind}`),
  };
}
