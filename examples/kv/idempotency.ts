/**
 * Maps an `Idempotency-Key` to a session. Sessions are replicated, so a retry
 * through any member gets the first result instead of being applied again.
 */
import { Buffer } from "node:buffer";
import { createHash } from "node:crypto";
import type { GroupOf } from "@balsa/raft";
import type { KvCommand, KvMachine } from "@balsa/raft/machines/kv";
import * as z from "zod";

type Store = GroupOf<() => KvMachine>;

const RETENTION_MS = 10 * 60_000;
/** Minimum entries between checkpoints, because each uses up a revision. */
const CHECKPOINT_ENTRIES = 10_000;
/** A reserved key, which clients can neither see nor change. */
const CHECKPOINT = "\udc00app/idempotency";

export const idempotencyKey = z.string()
  .regex(/^.{1,256}$/s, "Expected an Idempotency-Key of 1 to 256 characters")
  .optional();

export async function proposeOnce(
  store: Store,
  command: KvCommand,
  { forward, key }: { forward: boolean; key: string },
): ReturnType<Store["propose"]> {
  const [, client, number] = /^([!-.0-~]{1,128})\/(0|[1-9]\d{0,14})$/
    .exec(key) ?? [];
  // A key that is not CLIENT/SEQUENCE counts as a client with a single command.
  // The group forgets old clients. So that no retry runs twice, it refuses an
  // unknown client if it has forgotten any that was active after `afterIndex`.
  const name = client ?? createHash("sha256").update(key).digest("base64");
  const afterIndex = client ? undefined : await findOldIndex(store);
  const sequence = Number(number ?? 0);
  return store.session(name).propose(command, {
    afterIndex,
    forward,
    sequence,
  });
}

/**
 * Returns a log index that was committed at least `RETENTION_MS` ago. The store
 * holds the last two checkpoints, so that they survive restarts.
 */
async function findOldIndex(store: Store): Promise<number> {
  const query = { type: "get", key: CHECKPOINT } as const;
  const answer = await store.read(query, { consistency: "stale" });
  const item = answer.type === "get" ? answer.item : null;
  const [previous = 0, latest = 0, time = 0] = item
    ? `${Buffer.from(item.value)}`.split(" ").map(Number)
    : [];
  if (Math.abs(Date.now() - time) < RETENTION_MS) return previous;

  const { commitIndex } = store.status();
  if (commitIndex - latest >= CHECKPOINT_ENTRIES) {
    const value = Buffer.from(`${latest} ${commitIndex} ${Date.now()}`);
    const expect = item
      ? { type: "revision", revision: item.revision } as const
      : { type: "absent" } as const;
    // If this fails, the next request tries again.
    store.propose({ ...query, type: "put", value, expect }).catch(() => {});
  }
  return latest;
}
