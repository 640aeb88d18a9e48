/**
 * The catalog whose directories are frozen after `kill -9`, and its operations.
 *
 * @module
 */
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { assertRejects } from "@std/assert";
import {
  type GroupOf,
  RaftError,
  type RaftHost,
  type Storage,
} from "@balsa/raft";
import { type Catalog, startCatalog } from "@balsa/raft/catalog";
import { KvStorage, openDenoKv, openSqliteKv } from "@balsa/raft/storage/kv";
import type { CatalogEntry } from "../../../src/catalog/list/entries.ts";
import { findCatalog } from "../../../src/catalog/host_catalog.ts";
import type { Clock } from "../../../src/util/clock.ts";
import { holdMove } from "../catalog/moves.ts";
import { present } from "../present.ts";
import { until } from "../waiting.ts";
import { MEMBER, smallWal, toPlain, withHost } from "./sample.ts";
import { newTables, readGroups } from "./samples.ts";

export const ENGINES = {
  wal: smallWal,
  sqlite: (directory: string): Storage =>
    new KvStorage({
      open: () => openSqliteKv({ path: join(directory, "raft.db") }),
    }),
  "deno_kv": (directory: string): Storage =>
    new KvStorage({ open: () => openDenoKv(join(directory, "raft.kv")) }),
};

export type Engine = keyof typeof ENGINES;

/** A running catalog with the groups "kept", "clone" and "target". */
export interface Tenants {
  readonly host: RaftHost;
  readonly catalog: Catalog<GroupOf<typeof newTables>>;
  /** The file of an earlier backup of "target". */
  readonly backupFile: string;
}

type Operation = (tenants: Tenants) => Promise<unknown>;

/** An operator repeats these after the crash. */
export const CALLS: Readonly<Record<string, Operation>> = {
  async create({ catalog }) {
    await catalog.create("new", { idempotencyKey: "create" });
  },
  restore: (tenants) => restore(tenants, "new", { idempotencyKey: "restore" }),
  replace: (tenants) =>
    restore(tenants, "target", { idempotencyKey: "replace", replace: true }),
  delete: ({ catalog }) =>
    catalog.delete("target", { idempotencyKey: "delete" }),
  "forced_delete": ({ catalog }) =>
    catalog.delete("target", { idempotencyKey: "force", force: true }),
  "failed_restore": async (tenants) => {
    const backup = stream(readFileSync(tenants.backupFile).subarray(0, -1));
    const replace = () => restore(tenants, "target", { backup, replace: true });
    return (await assertRejects(replace, RaftError)).code;
  },
  "delete_during_restore": async (tenants) => {
    const { catalog, backupFile, host } = tenants;
    let resume = () => {};
    const stalled = new Promise<void>((resolve) => resume = resolve);
    const backup = stream(readFileSync(backupFile), stalled);
    const before = listEntries(host).length;
    const restoring = restore(tenants, "new", { backup }).catch(({ code }) =>
      code
    );
    await until(() => listEntries(host).length > before);
    await catalog.delete("new");
    resume();
    return await restoring;
  },
};

export const OPERATIONS: Readonly<Record<string, Operation>> = {
  ...CALLS,
  move: async ({ host }) => await (await holdMove(host, "target")).finish(),
  "canceled_move": async ({ host }) =>
    await (await holdMove(host, "target")).cancel(),
};

export function withTenants<T>(
  storage: Storage,
  backupFile: string,
  use: (tenants: Tenants) => Promise<T>,
  clock?: Clock,
): Promise<T> {
  return withHost(storage, "golden", async (host) => {
    const options = { ...MEMBER, newMachine: newTables };
    const catalog = await startCatalog(host, options);
    await catalog.ready;
    return await use({ backupFile, catalog, host });
  }, clock);
}

/** Restores the backup of "target". */
export async function restore(
  { backupFile, catalog }: Tenants,
  name: string,
  options: Parameters<Tenants["catalog"]["create"]>[1],
): Promise<void> {
  const backup = stream(readFileSync(backupFile));
  await catalog.create(name, { backup, timers: "keep", ...options });
}

/** Returns all groups after a restart, and again after a retry of the operation. */
export async function observeRestart(
  tenants: Tenants,
  operation: string,
): Promise<unknown> {
  const started = await readSettled(tenants);
  // This retry finds its receipt, or else fails because the group exists.
  await restore(tenants, "clone", { idempotencyKey: "clone" });
  const result = await CALLS[operation]?.(tenants);
  return toPlain({ started, result, retried: await readSettled(tenants) });
}

/**
 * Waits until the host has finished all that it can, and stores exactly the listed
 * groups. Returns their rows by name, because a restart may issue another number.
 */
export async function readSettled(
  { catalog, host }: Tenants,
): Promise<unknown> {
  await until(() => {
    const isBusy = listEntries(host).some((entry) =>
      entry.stage === "active" ? entry.isCanceled : entry.stage !== "abandoned"
    );
    const listed = [1, ...catalog.list().map(({ group }) => group)];
    return !isBusy && `${listed.sort()}` === `${[...host.groups()].sort()}`;
  }, {
    what: "finish the changes and delete the unlisted groups",
    everyMs: 20,
  });
  const groups = await readGroups(catalog) as { name: string; rows: unknown }[];
  return Object.fromEntries(groups.map(({ name, rows }) => [name, rows]));
}

export function listEntries(host: RaftHost): CatalogEntry[] {
  return [...present(findCatalog(host)).groups.list.all.values()];
}

async function* stream(bytes: Uint8Array, beforeEnd?: Promise<void>) {
  yield bytes.subarray(0, -1);
  await beforeEnd;
  yield bytes.subarray(-1);
}
