/**
 * The operations of the simulated clients of a key-value store.
 *
 * @module
 */
import type {
  KvAnswer,
  KvCommand,
  KvCondition,
  KvItem,
  KvOperation,
  KvQuery,
  KvResult,
} from "../../../../src/machines/kv/mod.ts";
import type { Operation, SimRandom } from "../../../../src/simulator/mod.ts";

/** What a client has learned from its last operations. */
type Seen = readonly (KvResult | KvAnswer)[];

/** Keys that no lease removes. */
export const PLAIN_PREFIX = "plain/";

/** The key of the transactions that read the past. */
export const PAST_KEY = "past";

const PLAIN_KEYS = 4;
const LEASED_KEYS = 3;
const LOCKS = ["red", "blue"];

/**
 * Draws an operation. All written values and all names of lock owners are
 * different.
 */
export function drawOperation(
  random: SimRandom,
  serial: number,
  seen: Seen,
): Operation<KvCommand, KvQuery> {
  const query = drawQuery(random);
  return query === undefined
    ? { type: "command", command: drawCommand(random, serial, seen) }
    : { type: "query", query };
}

function drawQuery(random: SimRandom): KvQuery | undefined {
  switch (random.below(16)) {
    case 0:
      return { type: "list" };
    case 1:
      return { type: "get", key: plainKey(random) };
    case 2:
      return { type: "leases" };
    case 3:
      return { type: "lock", name: random.pick(LOCKS) };
    default:
      return undefined;
  }
}

function drawCommand(
  random: SimRandom,
  serial: number,
  seen: Seen,
): KvCommand {
  const leases = seen.flatMap((one) =>
    one.type === "lease" || one.type === "lock" && "lease" in one
      ? [one.lease]
      : []
  );
  const lease = leases.length === 0 ? undefined : random.pick(leases);
  const ttlMs = random.between(1_000, 3_000);
  const value = new TextEncoder().encode(`${serial}`);
  const draw = random.below(16);
  if (draw < 6) return drawTransaction(random, value, seen);
  if (draw < 7) return { type: "put", key: plainKey(random), value };
  if (draw < 8) return drawPastRead(random, value, seen);
  if (draw < 11) {
    const owner = `client ${serial}`;
    const wait = random.chance(0.6);
    return { type: "lock", name: random.pick(LOCKS), owner, ttlMs, wait };
  }
  if (lease === undefined) {
    const id = random.chance(0.3) ? -(2n ** 62n) - BigInt(serial) : undefined;
    return { type: "grant", ttlMs, lease: id };
  }
  if (draw < 13) return { type: "renew", lease };
  if (draw < 14) return { type: "revoke", lease };
  const key = `leased/\udcff${random.below(LEASED_KEYS)}`;
  return { type: "put", key, value, lease };
}

/** Draws a write that happens only if the history reaches back far enough. */
function drawPastRead(
  random: SimRandom,
  value: Uint8Array,
  seen: Seen,
): KvCommand {
  const newest = Math.max(
    0,
    ...seen.map((one) => "revision" in one ? one.revision : 0),
  );
  const revision = Math.max(1, newest - random.below(10));
  return {
    type: "txn",
    then: [
      { type: "put", key: PAST_KEY, value },
      { type: "range", key: "", end: null, revision },
    ],
  };
}

function drawTransaction(
  random: SimRandom,
  value: Uint8Array,
  seen: Seen,
): KvCommand {
  const items = seen.flatMap(itemsOf);
  const conditions = Array.from(
    { length: random.below(3) },
    (): KvCondition => {
      const item = items.length === 0 ? undefined : random.pick(items);
      if (item === undefined || random.chance(0.2)) {
        return { key: plainKey(random), exists: random.chance(0.5) };
      }
      const { key, revision, value } = item;
      return random.chance(0.5) ? { key, revision } : { key, value };
    },
  );
  const get = (): KvOperation => ({ type: "get", key: plainKey(random) });
  const key = plainKey(random);
  const other = plainKey(random);
  const then: KvOperation[] = [get(), { type: "put", key, value }, get()];
  if (other !== key) {
    then.push(
      random.chance(0.5)
        ? { type: "put", key: other, value }
        : { type: "delete", key: other },
    );
  }
  return { type: "txn", if: conditions, then, else: [get(), get()] };
}

/** Returns the items that a result or an answer contains. */
function itemsOf(one: KvResult | KvAnswer): readonly KvItem[] {
  switch (one.type) {
    case "get":
      return one.item === null ? [] : [one.item];
    case "list":
      return one.items.filter(({ key }) => key.startsWith(PLAIN_PREFIX));
    case "txn":
      return one.results.flatMap((result) =>
        result.type === "get" && result.item !== null ? [result.item] : []
      );
    default:
      return [];
  }
}

function plainKey(random: SimRandom): string {
  return `${PLAIN_PREFIX}${random.below(PLAIN_KEYS)}`;
}
