/**
 * The list of all groups. The keys below `/groups/` in the first group contain
 * it.
 *
 * @module
 */
import type { MemberAddress } from "@balsa/raft";
import type { KvItem, KvMachine } from "@balsa/raft/machines/kv";
import { Buffer } from "node:buffer";
import * as z from "zod";
import { parseOrNull } from "@balsa/raft/internal/cli";
import { pathOf } from "./request.ts";
import type { KvStore } from "./store.ts";

/** Prefix of the keys that list the groups. */
export const GROUP_PREFIX = "/groups/";
/** Prefix of the keys of `group_revisions.ts`. They follow the list. */
export const LOW_WATER_PREFIX = "/groups/revisions/";
/**
 * Prefix of the keys that name deleted Raft groups. They follow the low-water
 * marks.
 */
export const TOMBSTONE_PREFIX = "/groups/tombstones/";
/** The first group of a server, which lists the others. */
export const FIRST_GROUP = 1;
/** The number of a group. Paths contain at most 15 digits. */
export const groupSchema: z.ZodType<number> = z.int().min(1)
  .max(999_999_999_999_999);

/** The prefix of a group, in front of one of its routes. */
const GROUP_PATH = /^\/groups\/([1-9]\d{0,14})(?=\/)/;

const entrySchema = z.object({
  members: z.array(z.object({ id: z.int(), address: z.string() })),
  clusterId: z.int(),
});

/** A group in the list. */
export interface Listed {
  /** The number of the group in the requests of clients. */
  readonly number: number;
  /**
   * The number of the Raft group. It is different each time a group with the
   * same number is created, so the data of a deleted group is never used again.
   */
  readonly raftGroup: number;
  /** The revision at which the entry was last changed. */
  readonly revision: number;
  /** The initial members; see `../groups/bootstrap.ts`. */
  readonly members: readonly MemberAddress[];
  /**
   * The `clusterId` that the first group had when this group was created. A
   * restore gives the first group a new `clusterId`.
   */
  readonly clusterId: number;
}

/** Returns all groups but the first, as this member knows them. */
export function listGroups(machine: KvMachine): Listed[] {
  const listed: Listed[] = [];
  let after = "";
  for (;;) {
    const answer = machine.query({
      type: "list",
      prefix: GROUP_PREFIX,
      after,
      limit: 1_000,
    });
    if (answer.type !== "list") return listed;
    listed.push(...answer.items.flatMap(toListed));
    if (answer.next === null || answer.next >= LOW_WATER_PREFIX) return listed;
    after = answer.next;
  }
}

/**
 * Returns the group that an entry describes. Returns nothing for other entries,
 * which a store can contain if it was restored from another program's backup.
 */
function toListed({ created, key, revision, value }: KvItem): Listed[] {
  if (key >= LOW_WATER_PREFIX) return [];
  const { data } = entrySchema.safeParse(parseOrNull(`${Buffer.from(value)}`));
  const number = groupSchema.safeParse(Number(key.slice(GROUP_PREFIX.length)));
  if (data === undefined || !number.success) return [];
  const raftGroup = raftGroupOf(created);
  return [{ number: number.data, raftGroup, revision, ...data }];
}

/** Returns true if a client has asked to delete this Raft group. */
export function hasTombstone(machine: KvMachine, raftGroup: number): boolean {
  const key = `${TOMBSTONE_PREFIX}${raftGroup}`;
  const answer = machine.query({ type: "get", key });
  return answer.type === "get" && answer.item !== null;
}

/**
 * Returns the revision at which a group was created. `undefined` if the list
 * does not contain the group.
 */
export function createdAt(
  machine: KvMachine,
  group: number,
): number | undefined {
  const answer = machine.query({ type: "get", key: `${GROUP_PREFIX}${group}` });
  return answer.type === "get" ? answer.item?.created : undefined;
}

/**
 * Returns the Raft group that has this number now, with a linearizable read.
 * `undefined` if the list does not contain the group.
 */
export async function readRaftGroup(
  first: KvStore,
  group: number,
): Promise<number | undefined> {
  const { timeoutMs } = first;
  const key = `${GROUP_PREFIX}${group}`;
  const answer = await first.group.read({ type: "get", key }, { timeoutMs });
  const item = answer.type === "get" ? answer.item : null;
  return item === null ? undefined : raftGroupOf(item.created);
}

/** Returns the Raft group for an entry that was created at this revision. */
export function raftGroupOf(created: number): number {
  return FIRST_GROUP + created;
}

/**
 * Returns the group that a path belongs to, and the path without the prefix of
 * the group.
 */
export function splitPath(target: string): {
  readonly group: number;
  readonly path: string;
} {
  const path = pathOf(target);
  const match = path.startsWith(GROUP_PREFIX) ? GROUP_PATH.exec(path) : null;
  return match === null
    ? { group: FIRST_GROUP, path }
    : { group: Number(match[1]), path: path.slice(match[0].length) };
}
