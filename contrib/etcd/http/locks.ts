/**
 * The lock routes.
 *
 * @module
 */
import { KV_LIMITS, type KvLockHolder, lockKey } from "@balsa/raft/machines/kv";
import * as z from "zod";
import {
  joinSignals,
  json,
  Problem,
  refuseOtherMethods,
  returns,
} from "../internal/server.ts";
import { withoutTags } from "./conditions.ts";
import type { KvContext } from "./context.ts";
import { formerHolders, lockLost, takeLock } from "./lock_queue.ts";
import { withStore } from "./middleware.ts";
import { ask, read, write } from "./operations.ts";
import { withOutcome } from "./problems.ts";
import { Routes } from "./routes.ts";
import {
  holderBody,
  type IdempotencyKey,
  integer,
  name,
  readQuery,
  segment,
  ttlMs,
  writeHeaders,
  writeQuery,
} from "./schemas.ts";

/** A name may contain slashes, but the last segment may name another route. */
const NAME = "(?!.*/keepalive$).*";

const params = z.object({ name: segment(name) });
const holder = z.object({
  name: z.string(),
  owner: z.string(),
  token: z.int().describe("Higher than that of all earlier holders"),
});
const taken = holder.extend({ lease: z.int(), ttlMs: z.int() });

export const locks = new Routes(withStore, withoutTags);

locks.define({
  method: "get",
  path: "/locks",
  summary: "Lists the locks that are currently held",
  request: {
    query: readQuery.extend({
      after: name.optional().describe("The `next` of the previous page"),
      limit: integer(1, KV_LIMITS.maxListLimit).optional(),
    }),
  },
  responses: returns(
    z.object({ locks: z.array(holder), next: z.string().nullable() }),
  ),
}, async (c) => {
  const { after = "", limit = 100, ...query } = c.req.valid("query");
  const range = { prefix: lockKey(""), after: lockKey(after), limit };
  const { items, next } = await read(c, { type: "list", ...range }, query);
  const locks = items.map(holderBody);
  return c.json({ locks, next: next && (locks.at(-1)?.name ?? null) }, 200);
});

locks.define({
  method: "get",
  path: "/locks/{name}",
  pattern: NAME,
  summary: "Returns the holder of a lock",
  request: { params, query: readQuery },
  responses: returns(holder.extend({ remainingMs: z.number() })),
}, async (c) => {
  const { name } = c.req.valid("param");
  const query = c.req.valid("query");
  const { holder } = await read(c, { type: "lock", name }, query);
  if (holder === null) {
    const what = `the lock ${JSON.stringify(name)}`;
    const message = `Cannot read ${what}: no client holds it`;
    throw new Problem(404, "noSuchLock", message);
  }
  const { lease, owner, token } = holder;
  const { machine } = c.get("store");
  const remainingMs = machine.remainingMs(lease, performance.now()) ?? 0;
  return c.json({ name, owner, token, remainingMs }, 200);
});

locks.define({
  method: "post",
  path: "/locks/{name}",
  pattern: NAME,
  summary: "Acquires a lock, waiting up to `waitMs`",
  request: {
    params,
    query: writeQuery,
    headers: writeHeaders,
    body: json(
      z.strictObject({
        owner: name,
        ttlMs,
        waitMs: z.int().min(0).max(60_000).default(0),
      }),
      "The client and its times",
    ),
  },
  responses: returns(taken),
}, async (c) => {
  const { name } = c.req.valid("param");
  const { owner, ttlMs, waitMs } = c.req.valid("json");
  const key = c.req.valid("header")["idempotency-key"];
  const wait = waitMs > 0;
  const command = { type: "lock", name, owner, ttlMs, wait } as const;
  const { closing } = c.env;
  const stopCounting = wait ? countWaiting(c, key) : undefined;
  const client = wait ? joinSignals(closing, c.req.raw.signal) : undefined;
  try {
    const deadline = performance.now() + waitMs;
    const leaving = client?.signal ?? closing;
    const { lease, token } = await takeLock(
      { store: c.get("store"), name, key, deadline, closing, leaving },
      (once) => write(c, command, c.req.valid("query"), once),
    );
    return c.json({ name, owner, token, lease, ttlMs }, 200);
  } finally {
    client?.release();
    stopCounting?.();
  }
});

locks.define({
  method: "post",
  path: "/locks/{name}/keepalive",
  pattern: ".+",
  summary: "Renews a lock",
  request: {
    params,
    query: writeQuery,
    body: json(z.strictObject({ token: z.int().min(1) }), "The holder's token"),
  },
  responses: returns(taken),
}, async (c) => {
  const { name } = c.req.valid("param");
  const { token } = c.req.valid("json");
  const holder = await readHolder(c, name);
  if (holder?.token !== token) throw lockLost(name);
  const { lease, owner } = holder;
  // A retry must renew the lease again, so the `Idempotency-Key` is ignored.
  const result = await write(c, { type: "renew", lease }, c.req.valid("query"));
  if (result.type !== "lease") throw lockLost(name);
  return c.json({ name, owner, token, lease, ttlMs: result.ttlMs }, 200);
});

locks.define({
  method: "delete",
  path: "/locks/{name}",
  pattern: NAME,
  summary: "Releases a lock",
  request: {
    params,
    query: writeQuery.extend({ token: integer(1) }),
    headers: writeHeaders,
  },
  responses: returns(z.object({ released: z.boolean() })),
}, async (c) => {
  const { name } = c.req.valid("param");
  const { token, ...query } = c.req.valid("query");
  const once = c.req.valid("header")["idempotency-key"];
  const holder = await readHolder(c, name);
  // The client may retry a request that has already released the lock.
  const holders = holder?.token === token
    ? [holder]
    : formerHolders(c.get("store").machine, name);
  const lease = holders.find((one) => one.token === token)?.lease;
  if (lease === undefined) {
    // An earlier attempt may have released the lock, and that release may have
    // been compacted since.
    throw once ? withOutcome(lockLost(name), "unknown") : lockLost(name);
  }
  const result = await write(c, { type: "revoke", lease }, query, once);
  if (result.type !== "revoke") throw lockLost(name);
  return c.json({ released: true }, 200);
});

refuseOtherMethods(locks);

/** Counts a waiting client. Returns a function that stops counting it. */
function countWaiting(c: KvContext, key?: IdempotencyKey): () => void {
  try {
    const stop = c.env.watches.countLock();
    c.set("isWaiting", true);
    return stop;
  } catch (error) {
    // An earlier request with this key may have taken the lock.
    throw key === undefined ? error : withOutcome(error, "unknown");
  }
}

/**
 * Reads the holder ahead of a write, which also brings this member up to date.
 */
async function readHolder(
  c: KvContext,
  name: string,
): Promise<KvLockHolder | null> {
  try {
    return (await ask(c, { type: "lock", name })).holder;
  } catch (error) {
    throw withOutcome(error, "notAppended");
  }
}
