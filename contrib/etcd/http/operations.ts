/**
 * Runs reads and writes with the consistency and forwarding of a request.
 *
 * @module
 */
import {
  isRaftError,
  type ProposalOutcome,
  RaftError,
  type ReadConsistency,
} from "@balsa/raft";
import type {
  KvAnswer,
  KvCommand,
  KvItem,
  KvQuery,
  KvResult,
} from "@balsa/raft/machines/kv";
import { Problem } from "../internal/server.ts";
import { SCHEME } from "../util/address.ts";
import type { KvContext } from "./context.ts";
import { expect } from "./problems.ts";
import { addressTo } from "./receiver.ts";
import type { IdempotencyKey } from "./schemas.ts";
import { requestTarget } from "./target.ts";

/** The query parameters that say where and how a request is served. */
export interface Serving {
  readonly forward?: "yes" | "no" | undefined;
  readonly consistency?: ReadConsistency | undefined;
}

/**
 * Proposes a command to the request's group.
 *
 * @param once The `Idempotency-Key`. Without it, each request is applied.
 */
export async function write(
  c: KvContext,
  command: KvCommand,
  { forward }: Serving,
  once?: IdempotencyKey,
): Promise<KvResult> {
  const propose = () => c.get("store").propose(command, once, forward !== "no");
  const result = await (forward === "no" ? onLeader(c, propose) : propose());
  // A batch reserves the exact size of its response.
  if (result.type !== "batch") reserve(c, estimateSize(result), "unknown");
  return result;
}

/**
 * Answers a query, and reserves memory for the response. If the read is not
 * linearizable, the headers of the response tell how recent the answer is.
 *
 * @throws {Problem} 410 or 400, if the revision of the query cannot be read.
 */
export async function read<Query extends KvQuery>(
  c: KvContext,
  query: Query,
  serving: Serving,
): Promise<Extract<KvAnswer, { type: Query["type"] }>> {
  const { consistency = "linearizable" } = serving;
  // Take the status first, so that the headers never overstate freshness.
  const before = consistency === "linearizable"
    ? undefined
    : c.get("store").recentStatus();
  const answer = await ask(c, query, serving);
  if (before !== undefined) {
    const { status: { appliedIndex, staleMs }, takenAt } = before;
    c.header("balsa-applied", `${appliedIndex}`);
    if (staleMs !== null) {
      const ageMs = Math.ceil(staleMs + performance.now() - takenAt);
      c.header("balsa-age-ms", `${ageMs}`);
    }
  }
  reserve(c, estimateSize(answer));
  return answer;
}

/** Like {@linkcode read}, for an answer that is not the whole response. */
export async function ask<Query extends KvQuery>(
  c: KvContext,
  query: Query,
  { consistency = "linearizable", forward }: Serving = {},
): Promise<Extract<KvAnswer, { type: Query["type"] }>> {
  const { group, timeoutMs } = c.get("store");
  const options = { consistency, forward: forward !== "no", timeoutMs };
  const answer =
    await (options.forward || consistency === "stale"
      ? group.read(query, options)
      : onLeader(c, () => group.read(query, options)));
  // A member that is behind may not have reached the revision yet.
  if (answer.type === "future" && consistency === "stale") {
    return await ask(c, query, { forward });
  }
  return expect<KvAnswer, Query["type"]>(answer, query.type);
}

/** Runs `work` if this member leads, and redirects to the leader otherwise. */
async function onLeader<T>(c: KvContext, work: () => Promise<T>): Promise<T> {
  redirectToLeader(c);
  try {
    return await work();
  } catch (error) {
    // A redirect means that the write was not appended. Send one only if that
    // is certain.
    if (isRaftError(error, "notLeader") && error.outcome !== "unknown") {
      redirectToLeader(c);
    }
    throw error;
  }
}

/**
 * Does nothing if this member leads, or if the leader's address is unknown or
 * would take the client from HTTPS to plain HTTP.
 *
 * @throws {Problem} 307.
 */
export function redirectToLeader(c: KvContext): void {
  const { group } = c.get("store");
  const { leader: id, members, role } = group.status();
  const [address, own] = [id, group.id].map((id) =>
    members.find((member) => member.id === id)?.clientAddress
  );
  if (role === "leader" || id === null || !address) return;
  if (own?.startsWith("https:") && !address.startsWith("https:")) return;
  const { cluster } = c.env.groups;
  const target = addressTo(requestTarget(c.req.raw, c.env), { id, cluster });
  const scheme = SCHEME.test(address) ? "" : "http://";
  throw new Problem(
    307,
    "notLeader",
    `Cannot serve the request here: member ${id} is the leader`,
    { headers: { location: `${scheme}${address}${target}` } },
  );
}

/**
 * Reserves memory for a response.
 *
 * @param outcome The outcome of the write that the response belongs to.
 * @throws {RaftError} `overloaded`, if clients leave too many bytes unread.
 */
export function reserve(
  c: KvContext,
  bytes: number,
  outcome?: ProposalOutcome,
): void {
  if (c.env.reserve?.(bytes) !== false) return;
  throw new RaftError(
    "overloaded",
    `Cannot send the response: it has ${bytes} bytes, and clients have left too many other responses unread`,
    { outcome },
  );
}

/** Returns the approximate size of the response with this content, in bytes. */
function estimateSize(content: KvAnswer | KvResult): number {
  switch (content.type) {
    case "get":
      return content.item?.value.length ?? 0;
    case "list":
      return content.items.reduce((sum, item) => sum + jsonSize(item), 0);
    case "txn":
      return content.results.reduce(
        (sum, result) =>
          sum +
          (result.type === "get" && result.item !== null
            ? jsonSize(result.item)
            : 0),
        0,
      );
    case "leases":
      return content.leases.reduce((sum, { keys }) => sum + textSize(keys), 0);
    case "leaseIds":
      return content.leases.join().length;
    case "revoke":
      return textSize(content.deleted);
    default:
      return 0;
  }
}

/** Returns the size of an item in JSON, with its value in base64. */
function jsonSize({ key, value }: KvItem): number {
  return key.length + Math.ceil(value.length * 4 / 3);
}

function textSize(texts: readonly string[]): number {
  return texts.reduce((sum, text) => sum + text.length, 0);
}
