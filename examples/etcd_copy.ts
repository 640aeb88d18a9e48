// Copies all keys from one server of etcd's API to another one:
// etcd_copy.ts http://127.0.0.1:2379 http://127.0.0.1:8101
import process from "node:process";
import { escapeControls } from "@balsa/raft";
import * as z from "zod";

/** Number of keys that are read together. Their values can have 1.5 MiB each. */
const PAGE = 100;
/** Limits for one write: etcd accepts 128 keys and 1.5 MiB. */
const MAX_KEYS = 100;
const MAX_CHARACTERS = 1_000_000;

const integer = z.string().default("0");
const kv = z.object({
  key: z.string(),
  value: z.string().default(""),
  lease: integer,
});
const page = z.object({
  header: z.object({ revision: integer }),
  kvs: z.array(kv).default([]),
  more: z.boolean().default(false),
});
const remaining = z.object({ TTL: integer });
const granted = z.object({ ID: z.string() });

type Kv = z.infer<typeof kv>;

const [from, to] = process.argv.slice(2);
if (from === undefined || to === undefined) {
  console.error("Usage: etcd_copy.ts FROM TO, each the URL of a server");
  process.exitCode = 2;
} else console.log(`${await copyKeys(from, to)} keys copied`);

/**
 * Copies the keys, their values and their leases. The copy shows one revision of
 * the source. The copy does not contain later writes, so stop all writers
 * first.
 *
 * @returns The number of copied keys.
 */
async function copyKeys(from: string, to: string): Promise<number> {
  const leases = new Map<string, Promise<string | undefined>>();
  // Returns `undefined` if the lease has ended.
  const copyLease = async (id: string) => {
    const { TTL } = await call(from, "lease/timetolive", { ID: id }, remaining);
    if (Number(TTL) <= 0) return undefined;
    return (await call(to, "lease/grant", { TTL }, granted)).ID;
  };
  const leaseFor = (id: string) => {
    const lease = leases.get(id) ?? copyLease(id);
    leases.set(id, lease);
    return lease;
  };
  // Returns the number of written keys.
  const write = async (kvs: readonly Kv[]): Promise<number> => {
    const puts = await Promise.all(kvs.map(async ({ key, lease, value }) => {
      const target = lease === "0" ? "0" : await leaseFor(lease);
      return { requestPut: { key, value, lease: target } };
    }));
    // The source has removed the keys of ended leases, so leave them out.
    const success = puts.filter(({ requestPut: { lease } }) => lease);
    try {
      await call(to, "kv/txn", { success }, z.unknown());
    } catch (error) {
      if (!`${error}`.includes("requested lease not found")) throw error;
      // A lease has ended on the target. Read all leases of the source again.
      leases.clear();
      return await write(kvs);
    }
    return success.length;
  };
  let key = btoa("\0");
  let revision = "0";
  for (let count = 0;;) {
    const range = { key, rangeEnd: btoa("\0"), limit: PAGE, revision };
    const { header, kvs, more } = await call(from, "kv/range", range, page);
    if (revision === "0") revision = header.revision;
    let part: Kv[] = [];
    let characters = 0;
    for (const one of kvs) {
      const length = one.key.length + one.value.length;
      if (part.length === MAX_KEYS || characters + length > MAX_CHARACTERS) {
        count += await write(part);
        part = [];
        characters = 0;
      }
      part.push(one);
      characters += length;
    }
    if (part.length > 0) count += await write(part);
    const last = kvs.at(-1);
    if (!more || last === undefined) return count;
    // Continue with the smallest key after the last one: the last key with an
    // additional zero byte.
    key = btoa(`${atob(last.key)}\0`);
  }
}

async function call<T>(
  server: string,
  path: string,
  request: unknown,
  schema: z.ZodType<T>,
): Promise<T> {
  const body = JSON.stringify(request);
  const response = await fetch(new URL(`/v3/${path}`, server), {
    method: "POST",
    body,
  });
  const text = await response.text();
  if (!response.ok) {
    throw new Error(
      `Cannot call ${path} at ${server}: ${escapeControls(text)}`,
    );
  }
  return schema.parse(JSON.parse(text));
}
