/**
 * The records in `META` about releases: which one writes the state, which
 * migrations have run, and which releases an operator has accepted. Every leader
 * updates the release record with its first effect, so the recorded release
 * can skip the release check.
 *
 * @module
 */
import { encodeCbor } from "../../../codec/cbor.ts";
import { isSame } from "../../../util/is_same.ts";
import { idOfRelease } from "../state/fingerprint.ts";
import { extendOrder } from "../state/release_order.ts";
import type { StoreTransaction } from "../state/transaction.ts";
import type { Index } from "../store/indexes.ts";
import { decodeKey, encodeKey } from "../store/keys.ts";
import { FIELDS, META, readRow, type Tables } from "../store/store.ts";
import { put, type Write } from "../store/writes.ts";
import type { Release } from "./release.ts";

const RELEASE_KEY = encodeKey("release");

interface ReleaseRecord {
  /** The fingerprints of the release and its predecessor. */
  readonly current: string;
  readonly previous: string;
  /** The tables and fields that the current release declares. */
  readonly names: string[];
  /** True if the release was admitted although it may reject stored data. */
  readonly wasExempt: boolean;
  /**
   * The current release's indexes, so that the next one can compute their size.
   */
  readonly indexes: (readonly [table: string, on: Index["on"]])[];
}

/** Thrown for a release that seems to rename data without a migration. */
export class AbandonedDataError extends TypeError {}

/** Returns true if the last effect came from this release. */
export function isCurrent(store: Tables, release: Release): boolean {
  return readReleaseRecord(store).current === release.fingerprint();
}

/**
 * Returns true if the release may serve although it rejects stored data. That
 * applies to a release that an operator has accepted, and to the previous
 * release. If the previous release were refused, a timer for a new command
 * would take all old members out of service during a rolling upgrade, and
 * prevent a rollback.
 */
export function isExempt(store: Tables, release: Release): boolean {
  const { current, previous, wasExempt } = readReleaseRecord(store);
  const own = release.fingerprint();
  if (own === current) return wasExempt;
  return own === previous || isAccepted(store, release);
}

/** Returns the indexes that the current release has on a table, without names. */
export function readCurrentIndexes(
  store: Tables,
  table: string,
): Pick<Index, "on">[] {
  return readReleaseRecord(store).indexes.filter(([name]) => name === table)
    .map(([, on]) => ({ on }));
}

/** Returns the ids of the indexes of `release` that the current release has too. */
export function listSharedIndexes(store: Tables, release: Release): string[] {
  return release.tables.flatMap((table) => {
    const current = readCurrentIndexes(store, table);
    return (release.indexes.get(table) ?? [])
      .filter(({ on }) => current.some((index) => isSame(index.on, on)))
      .map(({ id }) => id);
  });
}

/** Returns the write that exempts the release with this id. */
export function accept(store: Tables, id: string): Write {
  return put(META, acceptanceKey(id), store.versions.stored, encodeCbor(null));
}

export function writeReleaseRecord(
  store: Tables,
  release: Release,
  transaction: StoreTransaction,
): void {
  const { current, previous } = readReleaseRecord(store);
  const own = release.fingerprint();
  if (own === current) return;
  const meta = transaction.rows(META);
  // After a rollback, do not record the newer release as the previous one. It
  // would be exempt, but has to check what is written from now on.
  const replaced = own === previous ? "" : current;
  const names = declaredNames(release);
  const wasExempt = isExempt(store, release);
  const indexes = release.tables.flatMap((table) =>
    (release.indexes.get(table) ?? []).map(({ on }) => [table, on])
  );
  meta.set(RELEASE_KEY, [own, replaced, names, wasExempt, indexes]);
  extendOrder(meta, [previous, current, own]);
  for (const [version, { changes }] of release.steps) {
    const key = migrationKey(version);
    if (!meta.has(key)) meta.set(key, changes);
  }
}

/**
 * Refuses edits to a migration that has already run. A conversion that is added
 * later would apply on every read, but the rows would never be rewritten. They
 * would then revert when the migration is deleted.
 *
 * @throws {TypeError} If the release changes what a past migration covers.
 */
export function assertNoneEdited(store: Tables, { steps }: Release): void {
  const { stored, oldest } = store.versions;
  for (const [version, { changes }] of steps) {
    const ran = readRow<string[]>(store, META, migrationKey(version));
    if (ran === undefined) continue;
    const added = changes.find((change) => !ran.includes(change));
    const removed = ran.find((change) => !changes.includes(change));
    if (added !== undefined) {
      throw new TypeError(
        `This release adds ${added} to migrations[${version}], which has already run. Raise the version, and move it to a migration after ${stored}`,
      );
    }
    if (removed !== undefined && oldest < version) {
      throw new TypeError(
        `This release removes ${removed} from migrations[${version}], which has not finished. Put it back`,
      );
    }
  }
}

/**
 * @throws {AbandonedDataError} If the release adds a table or field and stops
 * declaring another that has data, which suggests a rename without a migration.
 */
export function assertNoneAbandoned(
  original: Tables,
  migrated: Tables,
  release: Release,
): void {
  if (isCurrent(original, release) || isAccepted(original, release)) return;
  const declared = declaredNames(release);
  const { previous, names } = readReleaseRecord(original);
  // The target of a declared rename does not count as an added table.
  const renamed = [...release.steps]
    .filter(([version]) => version > original.versions.stored)
    .flatMap(([, step]) => [...step.renamedTables.values()]);
  const known = [...names, ...storedNames(original), ...label(renamed, [])];
  const added = declared.filter((name) => !known.includes(name));
  const gone = storedNames(migrated).filter((name) => !declared.includes(name));
  // In a rollback, only tables matter. The newer release may have renamed an
  // empty table without a migration, but never a field, which is always stored.
  const isHarmless = previous === release.fingerprint()
    ? !gone.some((name) => name.startsWith("table "))
    : gone.length === 0;
  if (added.length === 0 || isHarmless) return;
  throw new AbandonedDataError(
    `This release adds the ${added.join(", ")}, and no longer declares the ${
      gone.join(", ")
    }, whose data is still stored. Rename or delete the data in a migration: { $rename: { old: "new" } } or { old: null } for a table, ${FIELDS} for a field`,
  );
}

/**
 * An acceptance does not apply to a release that raises the version, because
 * that could not be rolled back.
 */
function isAccepted(store: Tables, release: Release): boolean {
  const key = acceptanceKey(idOfRelease(release.fingerprint()));
  return store.versions.stored === release.version &&
    store.get(META, key) !== undefined;
}

function acceptanceKey(id: string): string {
  return encodeKey(["accepted", id]);
}

function migrationKey(version: number): string {
  return encodeKey(["migration", version]);
}

function readReleaseRecord(store: Tables): ReleaseRecord {
  const [current, previous, names, wasExempt, indexes] =
    readRow<unknown[]>(store, META, RELEASE_KEY) ?? ["", "", [], false, []];
  return { current, previous, names, wasExempt, indexes } as ReleaseRecord;
}

function declaredNames({ fields, tables }: Release): string[] {
  return label(tables, [...fields.keys()]);
}

function storedNames(store: Tables): string[] {
  return label(
    store.names.filter((name) => !name.startsWith("$")),
    Array.from(store.tree(FIELDS)?.from("") ?? [], ([key]) => decodeKey(key)),
  );
}

function label(tables: readonly string[], fields: unknown[]): string[] {
  return [
    ...tables.map((name) => `table ${name}`),
    ...fields.map((name) => `field ${name}`),
  ];
}
