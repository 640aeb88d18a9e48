/**
 * Loads the tables of a backup, without the application's code.
 *
 * @module
 */
import { CATALOG_GROUP, Entries, groupOf } from "../../catalog/entries.ts";
import { readBackup } from "../../codec/backup_set.ts";
import { listTables, scanTable } from "../../machines/define/browse.ts";
import { readSnapshot } from "../../machines/define/snapshot.ts";
import type { Store } from "../../machines/define/store/store.ts";
import { KvMachine } from "../../machines/kv/machine.ts";
import { readFile, readMachineBytes } from "../../recovery/restore.ts";
import { NUMBER } from "../host_view.ts";
import type { TableSource } from "./pages.ts";

/**
 * Resolves only after the whole file has been verified.
 *
 * @param name The number or name of a group. Default: the first group.
 */
export async function openBackup(
  file: string,
  name: string | undefined,
): Promise<TableSource> {
  const stores: Store[] = [];
  const number = NUMBER.test(name ?? "") ? Number(name) : undefined;
  let named: number | undefined;
  await readBackup(readFile(file), async (reader) => {
    const { deployment, group } = reader.manifest;
    const bytes = await readMachineBytes(reader);
    const isWanted = name === undefined || group === number || group === named;
    if (isWanted && stores.length === 0) {
      stores.push(await readSnapshot(bytes));
    } else if (group === CATALOG_GROUP && name && number === undefined) {
      const catalog = new KvMachine();
      await catalog.restore(bytes);
      named = groupOf(new Entries(catalog, deployment).all.get(name));
    } else for await (const _ of bytes);
  });
  const [store] = stores;
  if (store === undefined) {
    throw new RangeError(`Cannot read "${file}": it has no group ${name}`);
  }
  return {
    list: () => listTables(store),
    scan: (range) => scanTable(store, range),
  };
}
