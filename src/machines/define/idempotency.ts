/**
 * The idempotency keys of a defined machine. They are rows, which a call writes
 * in its own effect.
 *
 * Keys age on a replicated clock that follows the leader's wall clock, but moves
 * by at most one *step* at a time, in either direction. Each key is kept for an
 * extra step, so one wrong clock cannot expire it early, however far off it is.
 *
 * @module
 */
import {
  decodeCbor,
  decodeOwnCbor,
  encodeCbor,
  encodeCborBorrowed,
} from "../../codec/cbor.ts";
import { sha256 } from "../../codec/checksum.ts";
import { RaftError } from "../../contracts/errors.ts";
import { type Quota, RESERVE } from "../../contracts/machine_internals.ts";
import type { NamedCall, Reply } from "../../contracts/named_calls.ts";
import type { Problem } from "../../contracts/problems.ts";
import { isSameBytes } from "../../util/bytes.ts";
import { formatBytes } from "../../util/format_bytes.ts";
import { isInstance, isPlainObject } from "../../util/realm.ts";
import { type Effect, effectOf } from "./calls.ts";
import type { Release } from "./releases/release.ts";
import { StoreTransaction } from "./state/transaction.ts";
import { decodeKey, encodeKey } from "./store/keys.ts";
import { readRow, type Tables } from "./store/store.ts";
import type { Write } from "./store/writes.ts";

/** Maps the digest of a key to a {@linkcode FirstCall}. */
export const KEYS = "$keys";
/** Maps `[expiresAt, digest of the key]` to a {@linkcode Charge}. */
const EXPIRY = "$keyExpiry";
/** Maps a caller to the bytes that its keys use. */
const USAGE = "$keyUsage";
/** Has one row, the {@linkcode Totals}. */
const TOTALS = "$keyTotals";
export const KEY_TABLES: readonly string[] = [KEYS, EXPIRY, USAGE, TOTALS];
const TOTALS_KEY = encodeKey("");

/** The measured memory of a key's rows, without its reply and its caller. */
export const KEY_BYTES = 240;
/** More steps free the memory sooner, but wake an idle group more often. */
const STEPS_PER_RETENTION = 12;
const WARNING_RATIO = 0.8;
/**
 * The default limit for keys, as a fraction of the state's quota. A full store
 * still accepts keys, because a delete with a key must not fail. Keys can
 * therefore exceed the quota by up to this fraction.
 */
export const QUOTA_RATIO = 1 / 4;
/** Expiring this many bytes of keys takes a few milliseconds. */
const SLICE_BYTES = 64 << 10;
/** The application's own calls, which have no per-caller quota. */
const NO_CALLER = "";

type FirstCall = readonly [digest: Uint8Array, reply: Uint8Array];
type Charge = readonly [caller: string, bytes: number];
/** `time` is what the keys' clock showed at `wallTime`. */
interface Totals {
  readonly time: number;
  readonly wallTime: number;
  /** The bytes of all keys. */
  readonly used: number;
  /** The caller that holds the most bytes. */
  readonly largest: string;
}

/**
 * Returns the reply of the first call with this key. If there was none, runs
 * `handle`, and adds the writes that store its reply.
 *
 * @throws {RaftError} `keyReused` if the first call was a different one, or
 * `tooManyKeys`.
 */
export function runOnce(
  store: Tables,
  { release, maxKeyBytes }: {
    release: Release;
    maxKeyBytes(writes: readonly Write[]): number;
  },
  call: NamedCall,
  handle: () => Effect,
): Effect {
  const { caller = NO_CALLER, name } = call;
  const id = digestKey(call);
  // Compute the digest before `handle` runs. The handler may change the input,
  // and a later release may reject it.
  const callDigest = digest([name, canonicalize(call.input)]);
  const first = readRow<FirstCall>(store, KEYS, encodeKey(id));
  if (first !== undefined) {
    const [firstDigest, reply] = first;
    if (isSameBytes(firstDigest, callDigest)) {
      return effectOf(decodeOwnCbor(reply) as Reply);
    }
    throw new RaftError(
      "keyReused",
      `Cannot call ${name}: its idempotency key was already used with another command or input`,
    );
  }

  const effect = handle();
  const { reply } = effect;
  // Do not store the key after a bug. The call changed nothing, and a retry
  // should succeed once the bug is fixed.
  if (reply.error?.isBug) return effect;

  const { retentionMs } = release.idempotency;
  const maxBytes = maxKeyBytes(effect.writes);
  const { time, wallTime, used, largest } = advanceClock(store, release);
  const encoded = encodeCbor(reply);
  const bytes = measureKey(caller) + encoded.length;
  const free = maxBytes - used - bytes;
  const held = caller === NO_CALLER ? 0 : readUsage(store, caller) + bytes;
  if (held > free) {
    const whose = free < 0 ? "the group" : "this caller";
    throw new RaftError(
      "tooManyKeys",
      `Cannot call ${name}: ${whose} has reached its limit for idempotency keys (idempotency.maxBytes). Retry when older keys have expired`,
    );
  }
  const step = stepMs(release);
  // Rounded up, so that keys expire together and not in an entry each.
  const expiresAt = (Math.ceil((time + retentionMs) / step) + 1) * step;
  const changes = new StoreTransaction(store, release);
  changes.rows(KEYS).set(encodeKey(id), [callDigest, encoded]);
  changes.rows(EXPIRY).set(encodeKey([expiresAt, id]), [caller, bytes]);
  if (held > 0) changes.rows(USAGE).set(encodeKey(caller), held);
  const top = held > readUsage(store, largest) ? caller : largest;
  writeTotals(changes, { time, wallTime, used: used + bytes, largest: top });
  return { ...effect, writes: [...effect.writes, ...changes.writes()] };
}

/** Returns the writes that advance the clock and delete some expired keys. */
export function expireKeys(
  store: Tables,
  release: Release,
  maxBytes: number,
): Write[] {
  const changes = new StoreTransaction(store, release);
  const usage = changes.rows(USAGE);
  let { time, wallTime, used, largest } = advanceClock(store, release);
  let bytesLeft = Math.min(SLICE_BYTES, maxBytes / 2);
  for (const [key, { value }] of store.tree(EXPIRY)?.from("") ?? []) {
    const [expiresAt, id] = decodeKey(key) as [number, string];
    if (expiresAt > time || bytesLeft <= 0) break;
    const [caller, bytes] = decodeCbor(value) as Charge;
    changes.rows(KEYS).delete(encodeKey(id));
    changes.rows(EXPIRY).delete(key);
    const held = Number(usage.get(encodeKey(caller)) ?? 0) - bytes;
    if (held > 0) usage.set(encodeKey(caller), held);
    else usage.delete(encodeKey(caller));
    used -= bytes;
    bytesLeft -= measureKey(caller);
  }
  if (used === 0) changes.rows(TOTALS).delete(TOTALS_KEY);
  else writeTotals(changes, { time, wallTime, used, largest });
  return changes.writes();
}

/** Returns when {@linkcode expireKeys} is due, on the wall clock. */
export function planExpiry(
  store: Tables,
  release: Release,
  now: number,
): number {
  const [first] = store.tree(EXPIRY)?.first("") ?? [];
  if (first === undefined) return Infinity;
  const [expiresAt] = decodeKey(first) as [number, string];
  const { time, wallTime } = readTotals(store);
  const step = stepMs(release);
  // If an earlier leader's clock was far ahead, waiting for its time would stop
  // all expiry.
  const wasAhead = wallTime > now + step;
  return expiresAt <= time || wasAhead ? now : wallTime + step;
}

export function* checkKeyCapacity(
  store: Tables,
  release: Release,
  maxBytes: number,
): Generator<Problem, void> {
  const { used, largest } = readTotals(store);
  if (used === 0) return;
  if (used + readUsage(store, largest) < maxBytes * WARNING_RATIO) return;
  const whose = used < maxBytes * WARNING_RATIO
    ? "one caller (named in the log)"
    : "the group";
  const keyBytes = used / (store.tree(KEYS)?.size ?? 1);
  // A key is kept for an extra step, and its expiry is rounded up to another.
  const lifetimeMs = release.idempotency.retentionMs + 2 * stepMs(release);
  const rate = maxBytes / keyBytes / (lifetimeMs / 1_000);
  const total = Number(rate.toPrecision(2));
  const single = Number((rate / 2).toPrecision(2));
  const limit = formatBytes(maxBytes);
  yield {
    code: "keysNearLimit",
    message:
      `${whose} is near its limit for idempotency keys, at which new keys are refused. All keys together use ${
        formatBytes(used)
      }. The limit of ${limit} sustains about ${total} keyed calls per second, or ${single} from one caller. Raise idempotency.maxBytes`,
    // Only the log names the caller, whose identity may be private. The message
    // can be read without an admin token.
    cause: largest === NO_CALLER
      ? undefined
      : `The caller ${JSON.stringify(largest)} holds the most key data`,
  };
}

/** Returns the memory that all keys need. */
export function measureKeys(store: Tables): number {
  return readTotals(store).used;
}

/** Returns 132 bits as text. */
export function digestKey(
  { caller = NO_CALLER, idempotencyKey }: NamedCall,
): string {
  return digest([caller, idempotencyKey]).toBase64().slice(0, 22);
}

function digest(value: unknown): Uint8Array {
  return sha256(encodeCborBorrowed(value, Infinity));
}

/** Sorts properties and drops undefined ones, as a retry may differ in these. */
function canonicalize(value: unknown): unknown {
  if (Array.isArray(value)) return value.map(canonicalize);
  if (isInstance(value, Set)) return new Set(Array.from(value, canonicalize));
  if (isInstance(value, Map)) {
    return new Map(Array.from(value, canonicalize) as [unknown, unknown][]);
  }
  if (!isPlainObject(value)) return value;
  return Object.fromEntries(
    Object.keys(value).filter((name) => value[name] !== undefined).sort()
      .map((name) => [name, canonicalize(value[name])]),
  );
}

/** The caller counts twice, because each key may have its own row of usage. */
function measureKey(caller: string): number {
  return KEY_BYTES + 2 * encodeCborBorrowed(caller, Infinity).length;
}

/**
 * Returns the limit for a group's keys. The group's share of the host's quota
 * shrinks as other groups grow, so keys may also use an equal share, or what is
 * left of a margin above the host's quota.
 *
 * @param isDeletion Takes the margin from above the reserve, which updates may
 * have used up.
 */
export function findKeyLimit(
  { idempotency }: Release,
  { evenShare, quota, stateBytes }: {
    quota: Quota;
    evenShare: number;
    stateBytes: number;
  },
  isDeletion = false,
): number {
  if (evenShare === Infinity) return idempotency.maxBytes ?? Infinity;
  const [from, to] = isDeletion
    ? [1 + RESERVE, 1 + RESERVE + QUOTA_RATIO]
    : [1, 1 + RESERVE / 2];
  const margin = quota(to) - Math.max(quota(from), stateBytes);
  // A full group must leave a part of the margin to the others.
  const own = stateBytes < quota(1) ? quota(1) : 0;
  const share = Math.max(own, evenShare) * QUOTA_RATIO;
  return idempotency.maxBytes ?? Math.floor(Math.max(share, margin));
}

function stepMs({ idempotency }: Release): number {
  return Math.ceil(idempotency.retentionMs / STEPS_PER_RETENTION);
}

function advanceClock(store: Tables, release: Release): Totals {
  const { time, wallTime, used, largest } = readTotals(store);
  const now = Date.now();
  const step = stepMs(release);
  const elapsed = Math.max(-step, Math.min(now - wallTime, step));
  return { time: time + elapsed, wallTime: now, used, largest };
}

function readTotals(store: Tables): Totals {
  const row = readRow<unknown[]>(store, TOTALS, TOTALS_KEY);
  const [time, wallTime, used, largest] = row ?? [0, 0, 0, NO_CALLER];
  return { time, wallTime, used, largest } as Totals;
}

function writeTotals(changes: StoreTransaction, totals: Totals): void {
  const { time, wallTime, used, largest } = totals;
  changes.rows(TOTALS).set(TOTALS_KEY, [time, wallTime, used, largest]);
}

function readUsage(store: Tables, caller: string): number {
  return readRow(store, USAGE, encodeKey(caller)) ?? 0;
}
