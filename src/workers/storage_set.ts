/**
 * Checks that a {@linkcode WorkerHost} has opened all of its storages.
 *
 * Only the storage of a group's worker knows that the group exists. If that
 * storage were left out, another worker would create the group again without
 * its data. To prevent that, each storage records the ids of all storages of
 * its host.
 *
 * @module
 */
import { RaftError } from "../contracts/errors.ts";
import type { StorageSet } from "../codec/host_records.ts";

/**
 * Returns the ids of the opened storages. Their order may differ from the last
 * start, and new storages may be among them.
 *
 * @param found The record of each worker's storage.
 * @param lost Ids of the storages that may be missing.
 * @throws {RaftError} `identityMismatch` if another storage is missing, or if
 * two workers have copies of the same storage.
 */
export function checkStorages(
  found: readonly StorageSet[],
  lost: readonly string[] = [],
): readonly string[] {
  const opened = found.map(({ own }) => own);
  for (const [worker, id] of opened.entries()) {
    const first = opened.indexOf(id);
    if (first === worker) continue;
    throw new RaftError(
      "identityMismatch",
      `Cannot start a host: workers ${first} and ${worker} have copies of the same storage. Each worker needs its own storage`,
    );
  }
  for (const { all } of found) {
    const missing = all.filter((id) =>
      !opened.includes(id) && !lost.includes(id)
    );
    if (missing.length === 0) continue;
    const workers = missing.map((id) => all.indexOf(id)).join(" and ");
    throw new RaftError(
      "identityMismatch",
      `Cannot start a host: it had ${all.length} workers, and none of them has opened the storage of worker ${workers}, whose groups would start without their data. Start it with at least ${all.length} workers and the same storages. If that data is lost for good, set \`lostStorages: ${
        JSON.stringify(missing)
      }\``,
    );
  }
  return opened;
}
