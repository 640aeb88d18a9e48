/**
 * An operator's change to one row or timer.
 *
 * A repair edits the data as it is stored: the table has its stored name, and the
 * row keeps its version, so its pending migrations still run exactly once. Nor
 * does it upgrade the state. A refused release can therefore execute it, and
 * still be rolled back.
 *
 * @module
 */
import * as z from "zod/mini";
import { sha256 } from "../../codec/checksum.ts";
import { toJson } from "../../codec/json.ts";
import { parseWith } from "../../codec/parse.ts";
import { messageOf } from "../../contracts/errors.ts";
import { HandlerError, type NamedCall } from "../../contracts/named_calls.ts";
import { copyBytes, toHex } from "../../util/bytes.ts";
import { quoteWords } from "../../util/quote_words.ts";
import { noop } from "../../util/tasks.ts";
import { type Effect, toErrorReply } from "./calls.ts";
import { decodeKey, encodeKey } from "./keys.ts";
import { assertReadable } from "./migrations.ts";
import type { Release } from "./release.ts";
import { createRowCheck, nameAfterUpgrade } from "./row_check.ts";
import type { Row, Tables, Write } from "./store.ts";
import { TIMERS, Timers } from "./timers.ts";
import { describeRecord, Transaction } from "./transaction.ts";
import { encodeBriefly } from "./values.ts";

const ROW_REPAIR = z.object({
  action: z.enum(["set", "delete"]),
  table: z.string(),
  key: z.unknown(),
  etag: z.string(),
  value: z.optional(z.unknown()),
});
const TIMER_REPAIR = z.object({
  action: z.enum(["retry", "cancel"]),
  id: z.string(),
});
const ANY_REPAIR = z.union([ROW_REPAIR, TIMER_REPAIR]);

/** Includes the version, because a migration can change what the bytes mean. */
export function computeEtag({ revision, value }: Row): string {
  const digest = sha256.create().update(value).digest();
  return `${revision}-${toHex(digest.subarray(0, 8))}`;
}

/** The result names the operator, so that the log entry is an audit record. */
export function executeRepair(
  store: Tables,
  release: Release,
  { caller, input }: NamedCall,
  maxBytes: number,
): Effect {
  assertReadable(store, release);
  try {
    const repair = parseWith(ANY_REPAIR, input);
    const writes = "id" in repair
      ? repairTimer(store, repair)
      : [repairRow(store, release, repair, maxBytes)];
    return [{ value: { repair: repair.action, by: caller } }, writes, []];
  } catch (error) {
    const refusal = error instanceof HandlerError
      ? error
      : new HandlerError("invalidRepair", messageOf(error));
    return [toErrorReply(refusal, noop), [], []];
  }
}

/** Returns a sentence with the command to run, for the end of a message. */
export function suggestRepair(table: string, sortKey: string): string {
  const key = decodeKey(sortKey);
  if (table === TIMERS) {
    return `. To cancel it, run: balsa timers cancel ${[key].flat()[1]}`;
  }
  const words = [table, `--key=${JSON.stringify(toJson(key))}`];
  return `. To fix the row, run: balsa data ${quoteWords(words)}`;
}

function repairRow(
  store: Tables,
  release: Release,
  { action, etag, key, table, value }: z.infer<typeof ROW_REPAIR>,
  maxBytes: number,
): Write {
  if (table.startsWith("$")) {
    throw new TypeError(`Cannot change ${table}: it is not a table`);
  }
  const sortKey = encodeKey(key);
  const name = describeRecord(table, sortKey);
  const old = store.get(table, sortKey);
  if (old === undefined || computeEtag(old) !== etag) {
    throw new HandlerError(
      "rowChanged",
      `Cannot ${action} ${name}: it has been changed or deleted since you read it. Read it again`,
    );
  }
  if (action === "delete") return [table, sortKey];
  const current = nameAfterUpgrade(release, store.versions[0], table);
  if (current === undefined || !release.tables.includes(current)) {
    throw new TypeError(
      `Cannot validate ${name}: the leader's release does not declare its table`,
    );
  }
  const bytes = copyBytes(encodeBriefly(value, () => name, maxBytes));
  const row = { revision: old.revision, value: bytes };
  createRowCheck(store, release, table, maxBytes)?.(sortKey, row);
  return [table, sortKey, row.revision, bytes];
}

function repairTimer(
  store: Tables,
  { action, id }: z.infer<typeof TIMER_REPAIR>,
): Write[] {
  const options = { version: store.versions[0], migrations: new Map() };
  const transaction = new Transaction(store, options);
  const timers = new Timers(transaction);
  const isRetry = action === "retry";
  const isFound = isRetry ? timers.retry(id, Date.now()) : timers.remove(id);
  if (isFound) return transaction.writes();
  throw new HandlerError(
    "noSuchTimer",
    `Cannot ${action} ${id}: no ${
      isRetry ? "failed" : "pending"
    } timer has this id`,
  );
}
