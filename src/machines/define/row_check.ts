/**
 * What a release demands of a single stored row or timer.
 *
 * @module
 */
import { decodeOwnCbor, encodeCborBriefly } from "../../codec/cbor.ts";
import { describeRefusal } from "../../contracts/state_machine.ts";
import { decodeKey } from "./keys.ts";
import type { Release } from "./release.ts";
import type { Row, Tables } from "./store.ts";
import { type Timer, TIMERS } from "./timers.ts";
import { describeRecord, Rows } from "./transaction.ts";

/** Throws an error that names the table and the key. */
export type RowCheck = (key: string, row: Row) => void;

/** Returns `undefined` if the release accepts any row of this stored table. */
export function createRowCheck(
  store: Tables,
  release: Release,
  storedName: string,
  maxBytes: number,
): RowCheck | undefined {
  if (storedName === TIMERS) return (key, row) => checkTimer(release, key, row);
  const [stored] = store.versions;
  const table = nameAfterUpgrade(release, stored, storedName);
  if (table === undefined) return undefined;
  const validate = release.validators.get(table);
  if (!validate && !release.migrations.has(table)) return undefined;
  const rows = new Rows(table, store, release);
  return (key, row) => {
    const steps = rows.pendingMigrations(row);
    if (!validate && steps.length === 0) return;
    const value = rows.migrate(key, decodeOwnCbor(row.value), steps);
    validate?.(key, value);
    if (steps.length === 0) return;
    // The rewrite's effect names a row twice: in its write and in the cursor.
    const effect = [table, key, value, table, key];
    const { length } = encodeCborBriefly(effect, Infinity);
    if (length <= maxBytes) return;
    throw new RangeError(
      `The new ${
        describeRecord(table, key)
      } needs ${length} bytes, expected at most ${maxBytes} (maxEntryBytes)`,
    );
  };
}

/** Returns `undefined` if the upgrade deletes the table. */
export function nameAfterUpgrade(
  { steps }: Release,
  storedVersion: number,
  storedName: string,
): string | undefined {
  const dropped: string[] = [];
  let name = storedName;
  for (const [version, step] of [...steps].sort(([a], [b]) => a - b)) {
    if (version <= storedVersion) continue;
    if (step.replacedTables.includes(name)) return undefined;
    name = step.renamedTables.get(name) ?? name;
    dropped.push(...step.droppedTables);
  }
  return dropped.includes(name) ? undefined : name;
}

function checkTimer({ commands }: Release, key: string, row: Row): void {
  const [name, input] = decodeOwnCbor(row.value) as Timer;
  const refuse = (why: string) => {
    const [, id] = decodeKey(key) as [number, string];
    return new TypeError(
      `The timer ${id} calls the command ${name}, which ${why}. Keep the old command until its timers have fired or are cancelled`,
    );
  };
  const handler = commands.get(name);
  if (handler === undefined) throw refuse("this release lacks");
  try {
    handler.parse(input);
  } catch (error) {
    throw refuse(`now refuses its input (${describeRefusal(error)})`);
  }
}
