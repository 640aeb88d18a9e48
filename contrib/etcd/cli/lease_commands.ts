/**
 * The commands for leases, and those that show and release locks.
 *
 * @module
 */
import { type KvLeaseId, lockKey } from "@balsa/raft/machines/kv";
import {
  type Call,
  formatMs,
  formatTable,
  parseTime,
  usage,
} from "../internal/cli.ts";
import type { KvClient } from "../client/mod.ts";
import { binaries, holderBody, idBody, leaseId } from "../http/schemas.ts";
import { parseConsistency, refusal } from "./connection.ts";
import { escapeKey } from "./escapes.ts";

/** The default of `--ttl` for leases and locks. */
export const DEFAULT_TTL_MS = 10_000;

/** `kv lease grant` */
export async function grantLease(kv: KvClient, call: Call): Promise<void> {
  const [time] = call.args;
  const ttlMs = time === undefined
    ? call.time("ttl") ?? DEFAULT_TTL_MS
    : parseTime(time);
  const { lease } = await kv.run({ type: "grant", ttlMs });
  call.print({ lease: idBody(lease), ttlMs }, [describeLease(lease, ttlMs)]);
}

/** `kv lease keepalive` */
export async function renewLease(kv: KvClient, call: Call): Promise<void> {
  const lease = parseLeaseId(call.args[0]);
  const { ttlMs } = await kv.run({ type: "renew", lease });
  call.print({ lease: idBody(lease), ttlMs }, [describeLease(lease, ttlMs)]);
}

/** `kv lease revoke` */
export async function revokeLease(kv: KvClient, call: Call): Promise<void> {
  const lease = parseLeaseId(call.args[0]);
  const { deleted, revision } = await kv.run({ type: "revoke", lease });
  const keys = deleted.map(escapeKey).join(", ");
  call.print({ revision, deleted, deletedBase64: binaries(deleted) }, [
    keys
      ? `deleted at revision ${revision}: ${keys}`
      : "ended a lease without keys",
  ]);
}

/** `kv lease list` */
export async function listLeases(kv: KvClient, call: Call): Promise<void> {
  const [id] = call.args;
  if (id === undefined) {
    const leases = await kv.leases(parseConsistency(call));
    const lines = leases.length === 0 ? ["no leases"] : leases.map(String);
    return call.print({ leases: leases.map(idBody) }, lines);
  }
  const status = await kv.leaseStatus(parseLeaseId(id), parseConsistency(call));
  if (status === null) {
    const message = `Cannot use lease ${id}: it does not exist or has ended`;
    throw refusal("noSuchLease", message);
  }
  const { keys, lease, remainingMs, ttlMs } = status;
  call.print({
    lease: idBody(lease),
    ttlMs,
    remainingMs,
    keys,
    keysBase64: binaries(keys),
  }, [
    describeLease(lease, remainingMs),
    ...keys.map(escapeKey),
  ]);
}

/** `kv locks` */
export async function listLocks(kv: KvClient, call: Call): Promise<void> {
  const [name] = call.args;
  if (name !== undefined) return await showLock(kv, call, name);
  const query = { prefix: lockKey(""), ...parseConsistency(call) };
  const locks = [];
  for await (const item of kv.list(query)) locks.push(holderBody(item));
  const rows = locks.map(({ name, owner, token }) =>
    [name, `${token}`, owner].map(escapeKey)
  );
  call.print({ locks }, [
    rows.length === 0
      ? "no locks"
      : formatTable([["LOCK", "TOKEN", "OWNER"], ...rows]),
  ]);
}

async function showLock(kv: KvClient, call: Call, name: string): Promise<void> {
  const item = await kv.get(lockKey(name), parseConsistency(call));
  const lease = item &&
    await kv.leaseStatus(item.lease, parseConsistency(call));
  if (item === null || lease === null) {
    const what = `the lock ${JSON.stringify(name)}`;
    throw refusal("noSuchLock", `Cannot read ${what}: no client holds it`);
  }
  const { owner, token } = holderBody(item);
  const { remainingMs } = lease;
  const row = [name, `${token}`, formatMs(remainingMs), owner].map(escapeKey);
  call.print({ name, owner, token, remainingMs }, [
    formatTable([["LOCK", "TOKEN", "ENDS IN", "OWNER"], row]),
  ]);
}

/** `kv unlock` */
export async function unlock(kv: KvClient, call: Call): Promise<void> {
  const [name = "", token] = call.args;
  const item = await kv.get(lockKey(name));
  if (item?.revision !== Number(token)) {
    const what = `the lock ${JSON.stringify(name)}`;
    throw refusal("lockLost", `Cannot use ${what}: the client has lost it`);
  }
  await kv.run({ type: "revoke", lease: item.lease });
  call.print({ released: true }, [`released ${name}`]);
}

/**
 * Parses the ID of a lease. etcd clients choose 64-bit IDs.
 *
 * @throws {ExitError} Code 2, if no lease can have this ID.
 */
export function parseLeaseId(text = ""): KvLeaseId {
  const { data, error } = leaseId().safeParse(text);
  if (error === undefined) return data;
  throw usage(
    `Cannot use the lease: its id is "${text}", ${error.issues[0]?.message}`,
  );
}

function describeLease(lease: KvLeaseId, remainingMs: number): string {
  return `lease ${lease} ends in ${formatMs(remainingMs)} unless it is renewed`;
}
