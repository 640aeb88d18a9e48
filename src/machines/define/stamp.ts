/**
 * The record of which release writes the state. Every leader updates it with its
 * first effect, so a release that finds itself there has nothing to check.
 *
 * @module
 */
import { decodeCbor } from "../../codec/cbor.ts";
import { decodeKey, encodeKey } from "./keys.ts";
import type { Release } from "./release.ts";
import { FIELDS, META, type Tables } from "./store.ts";
import type { Transaction } from "./transaction.ts";

const STAMP_KEY = encodeKey("release");

/** The fingerprints of the release and its predecessor, and what it declares. */
type Stamp = readonly [current: string, previous: string, names: string[]];

/** Returns true if the last effect came from this release. */
export function isStamped(store: Tables, release: Release): boolean {
  return readStamp(store)[0] === release.fingerprint();
}

/**
 * Returns true if a release is the one that the current release replaced. Its
 * rows and timers are not checked: the timer of a new command would take all old
 * members out of service in the middle of a rollout, and rule out the rollback.
 */
export function isPredecessor(store: Tables, release: Release): boolean {
  return readStamp(store)[1] === release.fingerprint();
}

export function writeStamp(
  store: Tables,
  release: Release,
  transaction: Transaction,
): void {
  const [current, previous] = readStamp(store);
  const own = release.fingerprint();
  if (own === current) return;
  // A release that was rolled back must check what is written from now on.
  const stamp = [own, own === previous ? "" : current, declaredNames(release)];
  transaction.rows(META).set(STAMP_KEY, stamp);
}

/** @throws {TypeError} If the release seems to rename data without a migration. */
export function assertNoneAbandoned(
  original: Tables,
  migrated: Tables,
  release: Release,
): void {
  if (isStamped(original, release)) return;
  const declared = declaredNames(release);
  const known = [...readStamp(original)[2], ...storedNames(original)];
  const added = declared.filter((name) => !known.includes(name));
  const gone = storedNames(migrated).filter((name) => !declared.includes(name));
  // Only an empty table can have been renamed without a migration.
  const isHarmless = isPredecessor(original, release)
    ? !gone.some((name) => name.startsWith("table "))
    : gone.length === 0;
  if (added.length === 0 || isHarmless) return;
  throw new TypeError(
    `This release adds the ${added.join(", ")}, and no longer declares the ${
      gone.join(", ")
    }, whose data is still stored. Rename or delete the data in a migration: { $rename: { old: "new" } } or { old: null } for a table, ${FIELDS} for a field`,
  );
}

function readStamp(store: Tables): Stamp {
  const record = store.get(META, STAMP_KEY);
  return record ? decodeCbor(record.value) as Stamp : ["", "", []];
}

function declaredNames({ defaults, tables }: Release): string[] {
  return label(tables, [...defaults.keys()]);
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
