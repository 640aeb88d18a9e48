/**
 * `POST /batch`: many reads or many writes in one request, for the client of
 * `@balsa/kv/client`.
 *
 * @module
 */
import { messageOf, sleep } from "@balsa/raft/internal";
import {
  BATCH_TYPE,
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
  KvGetAnswer,
  KvListAnswer,
  KvSingleCommand,
} from "@balsa/raft/machines/kv";
import { checkWrites } from "./keys.ts";
import { ttlMs } from "./leases.ts";
import { nextTask } from "../util/pause.ts";
import {
  NOT_CACHED,
  Problem,
  type Reply,
  storeFull,
  unexpected,
} from "./replies.ts";
import {
  type IdempotencyKey,
  idempotencyKeyOf,
  refuseTags,
} from "./request.ts";
import { type Call, type KvStore, parametersOf, reserve } from "./store.ts";

/**
 * Once the answers in a response exceed this size, the server skips the
 * remaining queries. The client must send them again.
 */
const MAX_RESPONSE_BYTES = 4 << 20;
/** Approximate size of an item without its key and value. */
const ITEM_BYTES = 64;
/** Added to the size of each list, because a list also needs processor time. */
const LIST_BYTES = 4 << 10;
/**
 * Added to the size of each read of the past, because such a read visits all
 * later changes.
 */
const PAST_BYTES = 64 << 10;
/**
 * After decoding this many bytes of commands, the server lets other work run.
 */
const STEP_BYTES = 256 << 10;
const STALE: ReadonlyMap<string, string> = new Map([["consistency", "stale"]]);

/** `POST /batch` */
export async function runBatch(store: KvStore, call: Call): Promise<Reply> {
  const query = parametersOf(call, ["consistency"]);
  refuseTags(call.request, call.env);
  const body = await store.body(call, query, MAX_BATCH_BYTES);
  const { once, operations } = parse(() => decodeRequest(body));
  // Reserve memory for the whole response below, not for each of its parts.
  const part = { ...call, env: undefined };
  const outcomes = once === null
    ? await readAll(store, part, operations)
    : await writeAll(
      store,
      part,
      { ...once, ...idempotencyKeyOf(`${once.client}/${once.sequence}`) },
      operations,
    );
  const index = store.group.status().appliedIndex;
  const encoded = new Uint8Array(encodeResponse({ index, outcomes }));
  reserve(call, encoded.length, once === null ? undefined : "unknown");
  const headers = {
    "content-type": BATCH_TYPE,
    "cache-control": NOT_CACHED,
    "content-length": `${encoded.length}`,
  };
  return { status: 200, headers, body: encoded };
}

/**
 * Proposes all commands as one, so that they need only one entry of the log.
 * Commands that are malformed or not allowed are refused, and do not affect the
 * others. If the results would be too large, the last commands are not carried
 * out, and their outcomes are `null`.
 */
async function writeAll(
  store: KvStore,
  call: Call,
  once: IdempotencyKey,
  operations: BatchRequest["operations"],
): Promise<(KvOutcome | null)[]> {
  const commands: KvSingleCommand[] = [];
  const refusals: (KvRefusal | null)[] = [];
  let bytes = 0;
  for (const operation of operations) {
    try {
      commands.push(allowed(parse(() => decodeCommand(operation))));
      refusals.push(null);
    } catch (error) {
      refusals.push(refusalOf(error));
    }
    bytes += operation.length;
    if (bytes < STEP_BYTES) continue;
    await nextTask();
    bytes = 0;
  }
  if (commands.length === 0) return refusals;
  const query = parametersOf(call, ["consistency"]);
  const batch = { type: "batch", commands } as const;
  const result = await store.write(call, query, batch, once);
  if (result.type !== "batch") throw unexpected(result.type);
  const results = result.results.map((each) =>
    each.type === "full" ? refusalOf(storeFull()) : each
  ).values();
  return refusals.map((refusal) => refusal ?? results.next().value ?? null);
}

/**
 * Answers queries one after another. Only the first query waits for the group.
 * After that, this member has applied all writes that the other queries must
 * see.
 */
async function readAll(
  store: KvStore,
  call: Call,
  operations: BatchRequest["operations"],
): Promise<(KvOutcome | null)[]> {
  const outcomes: (KvOutcome | null)[] = [];
  let query = parametersOf(call, ["consistency"]);
  let bytes = 0;
  for (const operation of operations) {
    if (bytes > MAX_RESPONSE_BYTES) {
      outcomes.push(null);
      continue;
    }
    try {
      const question = parse(() => decodeQuery(operation));
      if (question.type !== "get" && question.type !== "list") {
        throw notAllowed(question.type);
      }
      const [answer] = await store.read(call, query, question);
      if (answer.type !== "get" && answer.type !== "list") {
        throw unexpected(answer.type);
      }
      query = STALE;
      outcomes.push(answer);
      bytes += sizeOf(answer);
      const { revision = Infinity } = question;
      const isPast = revision < store.machine.revision;
      if (isPast) bytes += PAST_BYTES;
      // A list can take milliseconds.
      if (isPast || answer.type === "list") await sleep(0);
    } catch (error) {
      outcomes.push(refusalOf(error));
    }
  }
  return outcomes;
}

/** Returns the approximate size of an answer in bytes. */
function sizeOf(answer: KvGetAnswer | KvListAnswer): number {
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
 * @throws {Problem} 403 or 400.
 */
function allowed(command: KvCommand): KvSingleCommand {
  switch (command.type) {
    case "put":
    case "delete":
      return command;
    case "txn":
      if (command.if?.some((condition) => "field" in condition) === true) {
        throw notAllowed("a condition on a range");
      }
      checkWrites(command.then);
      checkWrites(command.else);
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
 * Describes why an operation was refused. Throws the error again if it is not a
 * {@linkcode Problem}, because it then concerns the whole batch.
 */
function refusalOf(error: unknown): KvRefusal {
  if (!(error instanceof Problem)) throw error;
  const { code, message } = error;
  return { type: "refused", code, message };
}
