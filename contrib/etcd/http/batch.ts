/**
 * `POST /batch`: many reads or many writes in one request, for the client of
 * `@balsa/kv/client`.
 *
 * @module
 */
import {
  messageOf,
  Problem,
  refuseOtherMethods,
  sleep,
  streams,
} from "../internal/server.ts";
import {
  BATCH_TYPE,
  type BatchAnswer,
  type BatchRequest,
  decodeCommand,
  decodeQuery,
  decodeRequest,
  encodeResponse,
  type KvOutcome,
  type KvRefusal,
  MAX_BATCH_BYTES,
} from "../client/format.ts";
import { KvError } from "../client/mod.ts";
import type {
  KvCommand,
  KvQuery,
  KvSingleCommand,
} from "@balsa/raft/machines/kv";
import { withoutTags } from "./conditions.ts";
import { withStore } from "./middleware.ts";
import { expect, storeFull } from "./problems.ts";
import type { KvContext } from "./context.ts";
import { Routes } from "./routes.ts";
import {
  type IdempotencyKey,
  idempotencyKey,
  readQuery,
  ttlMs,
} from "./schemas.ts";
import { ask, reserve, type Serving, write } from "./operations.ts";
import { checkStep, checkTxn } from "./txn.ts";

/**
 * Once the answers in a response exceed this size, the server skips the
 * remaining queries. The client must send them again.
 */
const MAX_RESPONSE_BYTES = 4 << 20;
/** Approximate size of an item without its key and value. */
const ITEM_BYTES = 64;
/** The CPU cost of a list, charged as extra response bytes. */
const LIST_BYTES = 4 << 10;
/** Extra bytes charged for a historical read, which scans all later changes. */
const PAST_BYTES = 64 << 10;
/** Bytes of commands to decode before yielding to the event loop. */
const STEP_BYTES = 256 << 10;

export const batches = new Routes(withStore, withoutTags);

batches.define({
  method: "post",
  path: "/batch",
  summary: "Runs a CBOR batch of reads or writes for `KvClient`",
  limits: { maxBytes: MAX_BATCH_BYTES },
  request: {
    query: readQuery.omit({ forward: true }),
    body: { content: { [BATCH_TYPE]: { schema: { type: "string" } } } },
  },
  responses: streams(BATCH_TYPE),
}, async (c) => {
  const { once, operations } = parse(() => decodeRequest(c.get("body")));
  if (once !== null) {
    parse(() => idempotencyKey.parse(`${once.client}/${once.sequence}`));
  }
  const outcomes = once === null
    ? await readAll(c, operations, c.req.valid("query"))
    : await writeAll(c, operations, once);
  const index = c.get("store").group.status().appliedIndex;
  const encoded = new Uint8Array(encodeResponse({ index, outcomes }));
  reserve(c, encoded.length, once === null ? undefined : "unknown");
  return c.body(encoded, 200, { "content-type": BATCH_TYPE });
});

refuseOtherMethods(batches);

/**
 * Proposes all commands in one log entry. Malformed or forbidden commands are
 * refused individually. If the results would be too large, the trailing
 * commands are skipped, with `null` as their outcome.
 */
async function writeAll(
  c: KvContext,
  operations: BatchRequest["operations"],
  once: IdempotencyKey,
): Promise<(KvOutcome | null)[]> {
  const commands: KvSingleCommand[] = [];
  const refusals: (KvRefusal | null)[] = [];
  let bytes = 0;
  for (const operation of operations) {
    try {
      commands.push(allowed(parse(() => decodeCommand(operation))));
      refusals.push(null);
    } catch (error) {
      refusals.push(toRefusal(error));
    }
    bytes += operation.length;
    if (bytes < STEP_BYTES) continue;
    await sleep(0);
    bytes = 0;
  }
  if (commands.length === 0) return refusals;
  const result = await write(c, { type: "batch", commands }, {}, once);
  const results = expect(result, "batch").results.map((each) =>
    each.type === "full" ? toRefusal(storeFull()) : each
  ).values();
  return refusals.map((refusal) => refusal ?? results.next().value ?? null);
}

/**
 * Answers queries in order. Only the first needs a read barrier, which covers
 * the rest as well.
 */
async function readAll(
  c: KvContext,
  operations: BatchRequest["operations"],
  serving: Serving,
): Promise<(KvOutcome | null)[]> {
  const outcomes: (KvOutcome | null)[] = [];
  let bytes = 0;
  for (const operation of operations) {
    if (bytes > MAX_RESPONSE_BYTES) {
      outcomes.push(null);
      continue;
    }
    try {
      const question = parse(() => decodeQuery(operation));
      const answer = await answerQuery(c, question, serving);
      serving = { consistency: "stale" };
      outcomes.push(answer);
      bytes += estimateSize(answer);
      const { revision = Infinity } = "revision" in question ? question : {};
      const isPast = revision < c.get("store").machine.revision;
      if (isPast) bytes += PAST_BYTES;
      // Yield to the event loop, because a list can take milliseconds.
      if (isPast || answer.type !== "get") await sleep(0);
    } catch (error) {
      outcomes.push(toRefusal(error));
    }
  }
  return outcomes;
}

/** @throws {Problem} 400, if clients may not send the query. */
async function answerQuery(
  c: KvContext,
  query: KvQuery,
  serving: Serving,
): Promise<BatchAnswer> {
  if (query.type === "get" || query.type === "list") {
    // The key of a list is its prefix.
    const key = query.type === "get" ? query.key : query.prefix;
    if (key) checkStep({ type: "get", key }, "badKey");
    return await ask(c, query, serving);
  }
  if (query.type === "leaseIds") return await ask(c, query, serving);
  if (query.type !== "leases" || query.lease === undefined) {
    throw notAllowed(query.type);
  }
  const { machine } = c.get("store");
  const leases = (await ask(c, query, serving)).leases.map((it) => (
    {
      ...it,
      remainingMs: machine.remainingMs(it.lease, performance.now()) ?? 0,
    }
  ));
  return { type: "leases", leases };
}

function estimateSize(answer: BatchAnswer): number {
  if (answer.type === "leaseIds") return LIST_BYTES + 9 * answer.leases.length;
  if (answer.type === "leases") {
    return answer.leases.flatMap(({ keys }) => keys)
      .reduce((sum, { length }) => sum + length, LIST_BYTES);
  }
  const [items, bytes] = answer.type === "list"
    ? [answer.items, LIST_BYTES]
    : [answer.item === null ? [] : [answer.item], ITEM_BYTES];
  return items.reduce(
    (sum, { key, value }) => sum + ITEM_BYTES + key.length + value.length,
    bytes,
  );
}

/**
 * Returns the command if clients may send it.
 *
 * @throws {Problem} 400 or 413.
 */
function allowed(command: KvCommand): KvSingleCommand {
  switch (command.type) {
    case "put":
    case "delete":
      checkStep(command, "badKey");
      return command;
    case "txn":
      checkTxn(command);
      return command;
    case "renew":
      return command;
    case "grant":
      return { type: "grant", ttlMs: parse(() => ttlMs.parse(command.ttlMs)) };
    case "lock":
      return { ...command, ttlMs: parse(() => ttlMs.parse(command.ttlMs)) };
    case "revoke":
      return { type: "revoke", lease: command.lease };
    default:
      throw notAllowed(command.type);
  }
}

function notAllowed(what: string): Problem {
  return new Problem(
    400,
    "badRequest",
    `Cannot run the operation: ${what} is not allowed in a batch`,
  );
}

function parse<T>(decode: () => T): T {
  try {
    return decode();
  } catch (error) {
    const code = error instanceof KvError ? error.code : "badRequest";
    const message = `Cannot read the batch: ${messageOf(error)}`;
    throw new Problem(400, code, message);
  }
}

/**
 * Converts a {@linkcode Problem} to a refusal. Other errors fail the whole
 * batch.
 */
function toRefusal(error: unknown): KvRefusal {
  if (!(error instanceof Problem)) throw error;
  const { code, message } = error;
  return { type: "refused", code, message };
}
