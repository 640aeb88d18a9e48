/**
 * Recovers all groups when a storage is opened. Applies a complete journal,
 * removes unfinished changes and reads the states of all groups.
 *
 * @module
 */
import { decodeCbor } from "../../src/codec/cbor.ts";
import type { GroupId } from "../../src/core/types.ts";
import { snapshotFromArray } from "../common/meta_arrays.ts";
import { decodePartial, type PartialSnapshot } from "./partial_snapshot.ts";
import { Group, type KvContents, type StoredRoot } from "./group.ts";
import {
  commitInBatches,
  type JournalTarget,
  recoverJournal,
} from "./journal.ts";
import {
  parseGroupId,
  partialKey,
  partsRange,
  STATE_RANGE,
  stateKey,
} from "./keys.ts";
import { readPart, type RowSource } from "./reader.ts";
import { findGarbage } from "./sweep.ts";
import {
  decodeConf,
  decodeRuns,
  decodeState,
  type StateRow,
} from "./state_row.ts";

/** A recovered group. */
export interface RecoveredGroup {
  readonly group: Group;
  readonly root: StoredRoot;
  /** The unfinished snapshot of the group. */
  readonly partial: PartialSnapshot | undefined;
}

/**
 * Recovers all groups.
 *
 * @throws {RaftError} `corrupt` if a row is damaged or missing.
 */
export async function recoverGroups(
  target: JournalTarget,
  source: RowSource,
): Promise<RecoveredGroup[]> {
  await recoverJournal(target);
  const states = await readStates(source);
  await requireOwners(source, [...states.keys()]);
  const found: RecoveredGroup[] = [];
  for (const [id, state] of states) {
    const recovered = state && await recoverGroup(source, id, state);
    if (recovered !== undefined) found.push(recovered);
    await clear(target, id, recovered);
  }
  return found;
}

/**
 * Reads the states of all groups in order. `undefined` for a destroyed group.
 */
async function readStates(
  { kv, codec }: RowSource,
): Promise<Map<GroupId, StateRow | undefined>> {
  const states = new Map<GroupId, StateRow | undefined>();
  for await (const [key, value] of kv.list(STATE_RANGE)) {
    const body = codec.body(key, value);
    const group = codec.parse(key, () => parseGroupId(key));
    states.set(group, codec.parse(key, () => decodeState(body)));
  }
  return states;
}

/**
 * Checks for orphaned rows, which mean that the engine has lost a state row.
 */
async function requireOwners(
  { kv, codec }: RowSource,
  groups: readonly GroupId[],
): Promise<void> {
  let from = 0;
  for (const group of [...groups, undefined]) {
    const range = { ...partsRange(from, group), limit: 1 };
    for await (const [key] of kv.list(range)) {
      const lost = codec.parse(key, () => parseGroupId(key));
      throw codec.corrupt(
        stateKey(lost),
        `the state of group ${lost} is missing, but the group has other rows`,
      );
    }
    from = (group ?? 0) + 1;
  }
}

async function recoverGroup(
  source: RowSource,
  id: GroupId,
  state: StateRow,
): Promise<RecoveredGroup> {
  const { codec } = source;
  const { links, bounds, hardState, data } = state;
  const read = (part: keyof typeof links) =>
    readPart(source, id, { part, link: links[part] });
  const [runs, meta, conf] = [
    await read("runs"),
    await read("snapshotMeta"),
    await read("conf"),
  ];
  const contents = codec.parse(stateKey(id), (): KvContents => ({
    bounds: { ...bounds, termRuns: decodeRuns(runs) },
    hardState,
    snapshot: snapshotFromArray(decodeCbor(meta)),
    data,
    waiting: undefined,
    conf: decodeConf(conf),
  }));
  const { firstIndex, lastIndex } = bounds;
  const root = { firstIndex, lastIndex, dataId: data?.id ?? 0, links };
  const group = new Group(id, contents, root);
  return { group, root, partial: await readPartial(source, id) };
}

/**
 * Reads the partial snapshot of a group. Ignores a damaged row: the snapshot is
 * then sent again from the start.
 */
async function readPartial(
  { kv, codec }: RowSource,
  group: GroupId,
): Promise<PartialSnapshot | undefined> {
  const key = partialKey(group);
  const value = await kv.get(key);
  if (value === undefined || !codec.isIntact(key, value)) return undefined;
  return decodePartial(codec.body(key, value));
}

async function clear(
  target: JournalTarget,
  id: GroupId,
  recovered: RecoveredGroup | undefined,
): Promise<void> {
  const partial = recovered?.partial;
  const kept = {
    root: recovered?.root,
    ids: partial === undefined ? [] : [partial.id],
    hasPartial: partial !== undefined,
  };
  for (;;) {
    const garbage = await findGarbage(target.kv, id, kept);
    if (garbage.length === 0) break;
    await commitInBatches(target, garbage);
  }
  if (recovered !== undefined) return;
  await commitInBatches(target, [{ type: "delete", key: stateKey(id) }]);
}
