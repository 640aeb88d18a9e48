/**
 * Validates a single stored row, field or timer against a release.
 *
 * @module
 */
import { decodeOwnCbor, encodeCbor } from "../../../codec/cbor.ts";
import { MAX_VALUE_BYTES } from "../../../codec/value_size.ts";
import { describeRefusal } from "../../../contracts/state_machine.ts";
import { formatExcess } from "../../../util/format_bytes.ts";
import { measureRecord } from "../../tree/records.ts";
import { RowError, type RowValidator } from "../state/row_schema.ts";
import {
  describeRecord,
  type RowMigration,
  Rows,
} from "../state/transaction.ts";
import { encodeValues } from "../store/indexes.ts";
import type { StoreRow } from "../store/records.ts";
import { FIELDS, type Tables } from "../store/store.ts";
import { encodeBorrowed } from "../store/values.ts";
import { decodeTimer, decodeTimerKey, TIMERS } from "../timers/timer_table.ts";
import { findMissingName } from "../timers/timers.ts";
import { assertDeterministic } from "./determinism.ts";
import type { Release } from "./release.ts";

/** Maximum UTF-8 bytes per UTF-16 code unit. */
const MAX_CHAR_BYTES = 3;

/**
 * Returns the new size of a record that has pending migrations. Throws an error that
 * names the table and the key.
 */
export type RowCheck = (key: string, row: StoreRow) => number | void;

type Conversion = (
  key: string,
  row: StoreRow,
  steps: readonly RowMigration[],
  finish: (migrated: unknown) => unknown,
) => unknown;

/** Returns `undefined` if the release accepts any row of this stored table. */
export function createRowCheck(
  store: Tables,
  release: Release,
  storedName: string,
  maxBytes: number,
): RowCheck | undefined {
  if (storedName === TIMERS) return (key, row) => checkTimer(release, key, row);
  const { stored } = store.versions;
  // Fields are converted together, so only the upgrade can validate old ones.
  if (storedName === FIELDS && stored < release.version) return undefined;
  const table = nameAfterUpgrade(release, stored, storedName);
  if (table === undefined) return undefined;
  const validateRow = release.validators.get(table);
  const validate: RowValidator | undefined = validateRow && ((key, row) => {
    validateRow(key, row);
    checkIndexes(store, storedName, key, row);
  });
  if (!validate && !release.migrations.has(table)) return undefined;
  const rows = new Rows(table, store, release);
  const describeNewRow = () => "the new row";
  const convert = createConversion(table, rows, stored);
  return (key, row) => {
    const steps = rows.pendingMigrations(row);
    if (steps.length === 0) return validate?.(key, decodeOwnCbor(row.value));
    // The rewrite's effect names a row twice: in its write and in the cursor.
    let length = 2 * MAX_CHAR_BYTES * (table.length + key.length);
    let newBytes = 0;
    // The new row is only measured and validated, so it needs no copy.
    const measure = (migrated: unknown) => {
      const bytes = encodeBorrowed(migrated, describeNewRow, MAX_VALUE_BYTES);
      length += bytes.length;
      newBytes = measureRecord(key, bytes);
      return migrated;
    };
    const value = convert(key, row, steps, measure);
    validate?.(key, value);
    if (length <= maxBytes) return newBytes;
    throw new RangeError(
      `The new ${describeRecord(table, key)} needs up to ${
        formatExcess(length, maxBytes)
      } (maxEntryBytes)`,
    );
  };
}

/**
 * Returns a function that converts a row, and checks that the migrations after the
 * `stored` version are deterministic. For earlier ones it is too late: refusing
 * them would leave no release that can serve.
 */
function createConversion(
  table: string,
  rows: Rows,
  stored: number,
): Conversion {
  return (key, { value }, steps, finish) => {
    const fresh = steps.filter(({ version }) => version > stored);
    const run = (
      bytes: Uint8Array,
      some: typeof steps,
      end = (row: unknown) => row,
    ) => rows.migrate(key, decodeOwnCbor(bytes), some, end);
    if (fresh.length === 0) return run(value, steps, finish);
    const earlier = steps.slice(0, -fresh.length);
    const old = earlier.length === 0 ? value : encodeCbor(run(value, earlier));
    const migrated = run(old, fresh, finish);
    try {
      assertDeterministic(migrated, (within) => within(() => run(old, fresh)));
    } catch (cause) {
      throw new RowError(
        table,
        key,
        `Cannot convert ${describeRecord(table, key)}`,
        cause,
      );
    }
    return migrated;
  };
}

/** Throws if a converted row cannot be indexed, or violates a unique index. */
export function checkIndexes(
  store: Tables,
  table: string,
  key: string,
  row: unknown,
): void {
  const set = store.indexes(table);
  for (const index of set?.indexing.indexes ?? []) {
    try {
      const values = encodeValues(index, key, row);
      const other = index.unique
        ? set?.findDuplicate(index, values, (other) => other !== key)
        : undefined;
      if (other === undefined) continue;
      throw new TypeError(
        `${
          describeRecord(table, other)
        } has the same values in the unique index ${index.id}`,
      );
    } catch (cause) {
      const subject = `Invalid row at ${describeRecord(table, key)}`;
      throw new RowError(table, key, subject, cause);
    }
  }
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

function checkTimer(release: Release, key: string, row: StoreRow): void {
  const { name, input, origin } = decodeTimer(decodeOwnCbor(row.value));
  const missing = findMissingName({ name, origin }, release);
  const refuse = (why: string) => {
    const { id } = decodeTimerKey(key);
    return new TypeError(
      `The timer ${id} calls ${
        missing ?? name
      }, which ${why}. Keep the old command or task until its timers have fired or are canceled`,
    );
  };
  if (missing !== undefined) throw refuse("this release does not define");
  if (origin?.wasInvalid) return;
  try {
    (release.commands.get(name) ?? release.tasks.get(name))?.parse(input);
  } catch (error) {
    throw refuse(`now refuses its input (${describeRefusal(error)})`);
  }
}
