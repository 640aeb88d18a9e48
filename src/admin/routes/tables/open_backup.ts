/**
 * Loads the tables of a backup, without the application's code.
 *
 * @module
 */
import { readBackup } from "../../../codec/backup_set.ts";
import { isRaftError } from "../../../contracts/errors.ts";
import { listTables, scanTable } from "../../../machines/define/browse.ts";
import { readSnapshot } from "../../../machines/define/snapshot.ts";
import type { Store } from "../../../machines/define/store/store.ts";
import { findInBackup } from "../../../recovery/groups/group_names.ts";
import {
  readFile,
  readMachineBytes,
} from "../../../recovery/restore/restore.ts";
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
  const wanted = name === undefined ? name : await findInBackup(file, name);
  await readBackup(readFile(file), async (reader, groupCount) => {
    const { group } = reader.manifest;
    const bytes = await readMachineBytes(reader);
    if (group === (wanted ?? group) && stores.length === 0) {
      stores.push(
        await readSnapshot(bytes).catch((cause) => {
          const isOtherMachine = isRaftError(cause, "unsupportedFormat");
          if (
            !isOtherMachine || name !== undefined || groupCount === 1
          ) throw cause;
          throw new RangeError(
            `Cannot read "${file}": its first group has no tables. Choose another with --group`,
            { cause },
          );
        }),
      );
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
