/**
 * The key routes.
 *
 * @module
 */
import { KV_LIMITS, type KvPut } from "@balsa/raft/machines/kv";
import type { TypedResponse } from "hono";
import * as z from "zod";
import {
  NOT_CACHED,
  Problem,
  refuseOtherMethods,
  returns,
} from "../internal/server.ts";
import { nextTask } from "../util/pause.ts";
import { conditionHeaders, matches, toExpectation } from "./conditions.ts";
import { withStore } from "./middleware.ts";
import { read, write } from "./operations.ts";
import { conflict, expect } from "./problems.ts";
import { Routes } from "./routes.ts";
import {
  anyKey,
  binary,
  integer,
  isWritable,
  itemBody,
  itemSchema,
  leaseId,
  prefix,
  readQuery,
  segment,
  WRITABLE,
  writableKey,
  writeHeaders,
  writeQuery,
} from "./schemas.ts";

const params = z.object({ key: segment(anyKey("badKey")) });
const headers = writeHeaders.extend(conditionHeaders.shape);
const revision = integer().optional().describe("Reads as of this revision");
const value = {
  description: "The value",
  content: { "application/octet-stream": { schema: { type: "string" } } },
} as const;

/**
 * Only etcd clients can write keys outside the HTTP limits. If such a key is
 * missing, the path is probably a mistake, such as text that is not UTF-8.
 */
function refuseUnwritable(missingKey: string): void {
  if (isWritable(missingKey)) return;
  const message =
    `Cannot use the key: no client of etcd has written it, expected ${WRITABLE}`;
  throw new Problem(400, "badKey", message);
}

export const keys: Routes = new Routes(withStore);

keys.define({
  method: "get",
  path: "/kv",
  summary: "Lists keys in byte order",
  request: {
    query: readQuery.extend({
      prefix: prefix.optional(),
      after: prefix.optional().describe("The `next` of the previous page"),
      limit: integer(1, KV_LIMITS.maxListLimit).optional(),
      revision,
    }),
  },
  responses: returns(z.object({
    items: z.array(itemSchema),
    next: z.string().nullable().describe("`null` on the last page"),
    nextBase64: z.base64().optional().describe("Only if `next` is not UTF-8"),
  })),
}, async (c) => {
  const query = c.req.valid("query");
  const { after, limit = 100, prefix, revision } = query;
  const list = { type: "list", prefix, after, limit, revision } as const;
  const { items, next, revision: shown } = await read(c, list, query);
  const nextBase64 = binary(next ?? "");
  c.header("balsa-revision", `${shown}`);
  const page = { items: items.map(itemBody), next };
  return c.json({ ...page, ...nextBase64 && { nextBase64 } }, 200);
});

keys.define({
  method: "get",
  path: "/kv/{key}",
  pattern: ".*",
  summary: "Returns a value, with its revision as the ETag",
  request: {
    params,
    query: readQuery.extend({ revision }),
    headers: conditionHeaders,
  },
  responses: {
    ...returns(z.never()),
    200: value,
    304: { description: "If-None-Match names the revision" },
  },
}, async (c) => {
  const { key } = c.req.valid("param");
  const query = c.req.valid("query");
  const { consistency = "linearizable", revision } = query;
  // Defer stale and lease reads until the other sockets have been read, because
  // writing responses back to back takes less CPU time.
  if (consistency !== "linearizable") await nextTask();
  // The store checks a query faster if it has no undefined field.
  const past = revision === undefined ? undefined : { revision };
  const { item } = await read(c, { type: "get", key, ...past }, query);
  if (item === null) {
    refuseUnwritable(key);
    const what = JSON.stringify(key);
    const message = `Cannot read ${what}: the key does not exist`;
    throw new Problem(404, "noSuchKey", message);
  }
  const { "if-match": match, "if-none-match": none } = c.req.valid("header");
  if (match && !matches(match, item.revision)) throw conflict(item.revision);
  const headers: Record<string, string> = {
    etag: `"${item.revision}"`,
    // Caches may store a value, but must validate it before each use. A proxy
    // that compressed the value would make the ETag weak, and useless for
    // `If-Match`.
    "cache-control": "no-cache, no-transform",
    // Caches copy the headers of a 304 to the stored response, so it needs them
    // too.
    "content-type": "application/octet-stream",
    // Otherwise, a cross-origin page could read a value by loading it as a
    // script.
    "x-content-type-options": "nosniff",
  };
  if (none && matches(none, item.revision)) return c.body(null, 304, headers);
  headers["content-length"] = `${item.value.length}`;
  // A plain `Response` is faster, but lacks the headers that `read` has set.
  return consistency === "linearizable"
    ? new Response(item.value, { headers })
    : c.body(item.value, 200, headers);
});

keys.define({
  method: "put",
  path: "/kv/{key}",
  pattern: ".*",
  summary: "Writes a value",
  request: {
    params: z.object({ key: segment(writableKey("badKey")) }),
    query: writeQuery.extend({ lease: leaseId().optional() }),
    headers,
    body: value,
  },
  responses: returns(z.object({ revision: z.int() })),
}, async (c) => {
  const { key } = c.req.valid("param");
  const query = c.req.valid("query");
  const header = c.req.valid("header");
  const [condition, { lease }] = [toExpectation(header), query];
  // Undefined fields would take up space in the log entry.
  const put: KvPut = {
    type: "put",
    key,
    value: c.get("body"),
    ...condition && { expect: condition },
    ...lease !== undefined && { lease },
  };
  const result = await write(c, put, query, header["idempotency-key"]);
  const { revision } = expect(result, "put");
  // `c.json` would copy the headers into a `Headers` object and out again.
  return new Response(JSON.stringify({ revision }), {
    headers: {
      etag: `"${revision}"`,
      "cache-control": NOT_CACHED,
      "content-type": "application/json",
    },
  }) as Response & TypedResponse<{ revision: number }, 200, "json">;
});

keys.define({
  method: "delete",
  path: "/kv/{key}",
  pattern: ".*",
  summary: "Deletes a key. Succeeds even if the key does not exist",
  request: { params, query: writeQuery, headers },
  responses: returns(z.object({ revision: z.int(), deleted: z.boolean() })),
}, async (c) => {
  const { key } = c.req.valid("param");
  const header = c.req.valid("header");
  const command = {
    type: "delete",
    key,
    expect: toExpectation(header),
  } as const;
  const once = header["idempotency-key"];
  const result = await write(c, command, c.req.valid("query"), once);
  const { deleted, revision } = expect(result, "delete");
  if (!deleted) refuseUnwritable(key);
  return c.json({ revision, deleted }, 200);
});

refuseOtherMethods(keys);
