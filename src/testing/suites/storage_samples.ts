/**
 * Sample data of the storage cases, and checks of stored data.
 *
 * @module
 */
import { isRaftError, type RaftErrorCode } from "../../contracts/errors.ts";
import type {
  GroupWrite,
  OpenedStorage,
  Storage,
} from "../../contracts/storage.ts";
import { EMPTY_CONF } from "../../core/types.ts";
import type { ConfState, Entry, SnapshotMeta } from "../../core/types.ts";
import { describeBoth } from "../describe_data.ts";
import { isSame } from "../../util/is_same.ts";

/** The deployment that the cases use by default. */
export const DEPLOYMENT = "suite";

/** A configuration with a value in every field. */
export const RICH_CONF: ConfState = {
  version: 7,
  voters: [1, 2, 3],
  votersOutgoing: [1, 2, 9],
  learners: [4],
  learnersNext: [9],
  staging: [4],
  witnesses: [3],
  autoLeave: true,
  removed: [5, 6, 7],
  addresses: [
    { id: 1, address: "10.0.0.1:9000" },
    { id: 2, address: "[2001:db8::1]:9000" },
  ],
  storageIds: [{ id: 1, storageId: "0f" }],
  clusterId: 0,
};

const PLAIN_CONF: ConfState = {
  ...EMPTY_CONF,
  voters: [1],
  addresses: [{ id: 1, address: "10.0.0.1:9000" }],
};

/**
 * The metadata of a snapshot. Use index 0 for a new group, which has no
 * snapshot.
 */
export function metaAt(index: number, term: number): SnapshotMeta {
  return { index, term, conf: PLAIN_CONF };
}

/** A write that creates a group with an empty log. */
export function createGroup(group: number, id = 1): GroupWrite {
  return { group, create: { id, snapshot: metaAt(0, 0) }, entries: [] };
}

/** A command whose bytes depend on its term and index. */
export function command(
  term: number,
  index: number,
  size = 24,
): Entry {
  const data = new Uint8Array(size);
  for (let i = 0; i < size; i++) data[i] = (term * 31 + index * 7 + i) & 0xff;
  return { type: "command", term, index, data };
}

/** The result of {@linkcode contents} for a group with an empty log. */
export function emptyGroup(
  group: number,
  id: number,
): Record<string, unknown> {
  return {
    group,
    id,
    hardState: { term: 0, vote: null, commit: 0 },
    snapshot: metaAt(0, 0),
    conf: null,
    firstIndex: 1,
    lastIndex: 0,
    prevTerm: 0,
    termRuns: [],
    entries: [],
  };
}

/** Commands of one term with the indexes `from` to `through`. */
export function commands(
  term: number,
  from: number,
  through: number,
  size?: number,
): Entry[] {
  const entries: Entry[] = [];
  for (let index = from; index <= through; index++) {
    entries.push(command(term, index, size));
  }
  return entries;
}

/** A write that only contains entries. */
export function append(group: number, entries: readonly Entry[]): GroupWrite {
  return { group, entries };
}

/**
 * Returns all stored data of all groups, including all entries.
 *
 * @throws {RaftError} `corrupt` if a group is damaged.
 */
export async function contents(
  storage: Storage,
  opened: OpenedStorage,
): Promise<unknown> {
  const all: unknown[] = [];
  for (const stored of opened.groups) {
    const { group, firstIndex, lastIndex, damage } = stored;
    if (damage !== undefined) throw damage;
    const entries: Entry[] = [];
    while (firstIndex + entries.length <= lastIndex) {
      const from = firstIndex + entries.length;
      const maxBytes = 1 << 16;
      const range = { group, from, through: lastIndex, maxBytes };
      const more = await storage.read(range);
      check(more.length > 0, `read returned nothing from ${from} on`);
      entries.push(...more);
    }
    check(
      isSame(entries.slice(entries.length - stored.tail.length), stored.tail),
      "the tail is not the end of the log",
    );
    all.push({
      group,
      id: stored.id,
      hardState: { ...stored.hardState },
      snapshot: stored.snapshot,
      conf: stored.conf ?? null,
      firstIndex,
      lastIndex,
      prevTerm: stored.prevTerm,
      termRuns: stored.termRuns,
      entries,
    });
  }
  return all;
}

/** Fails the case with a message unless `holds` is true. */
export function check(holds: boolean, message: string): asserts holds {
  if (!holds) throw new Error(message);
}

export function checkSame(
  actual: unknown,
  wanted: unknown,
  message: string,
): void {
  if (isSame(actual, wanted)) return;
  const [left, right] = describeBoth(actual, wanted);
  throw new Error(`${message}: found ${left}, expected ${right}`);
}

/**
 * Returns the error of a rejected call. Fails the case if the call resolves.
 */
export async function rejection(
  action: () => Promise<unknown>,
  message: string,
): Promise<unknown> {
  try {
    await action();
  } catch (error) {
    return error;
  }
  throw new Error(`${message}: the call resolved, but must reject`);
}

/** Fails the case unless a call rejects with the given code. */
export async function checkRejects(
  action: () => Promise<unknown>,
  code: RaftErrorCode,
  message: string,
): Promise<void> {
  const error = await rejection(action, message);
  if (isRaftError(error, code)) return;
  throw new Error(
    `${message}: the call rejected with ${error}, expected ${code}`,
  );
}
