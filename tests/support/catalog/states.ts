/**
 * Plain entries and statuses, for the tests of the catalog's decisions.
 *
 * @module
 */
import type { GroupStatus, MemberStatus } from "@balsa/raft";
import {
  type CatalogEntry,
  draftOf,
} from "../../../src/catalog/list/entries.ts";
import { EMPTY_CONF } from "../../../src/core/types.ts";
import { scaled } from "../effort.ts";
import { type Draw, drawFrom } from "../random.ts";

export const GROUP = 1_000_007;
const NAMED = { name: "a", created: 5, revision: 8 };
const DRAFT = { name: draftOf("a"), created: 9, revision: 9 };
const move = { id: "m", group: GROUP, to: "west", clusterId: 3 };
const members = [1, 2].map((id) => ({ id, address: `host-${id}:1` }));
const group = GROUP;

/** An entry of every kind that the name "a" can have. */
export const ENTRIES = {
  requested: { ...NAMED, stage: "requested" },
  bootstrapping: { ...NAMED, stage: "bootstrapping", group, members },
  active: { ...NAMED, stage: "active", group },
  moving: { ...NAMED, stage: "active", group, move },
  canceled: { ...NAMED, stage: "active", group, move, isCanceled: true },
  reserved: { ...NAMED, stage: "reserved" },
  unclaimed: {
    ...NAMED,
    name: `number:${group}`,
    stage: "unclaimed",
    group,
    owner: "a",
  },
  deleting: { ...NAMED, stage: "deleting", group },
  abandoned: { ...NAMED, stage: "abandoned", former: group },
  deleted: { ...NAMED, stage: "deleted", former: group },
} satisfies Record<string, CatalogEntry>;

/** A draft of every kind for the name "a". Member 1 is the builder. */
export const DRAFTS = {
  restoring: { ...DRAFT, stage: "restoring", group: group + 1, builder: 1 },
  accepted: { ...DRAFT, stage: "accepted", group: group + 1, firstTerm: 20 },
  orphaned: { ...DRAFT, stage: "orphaned", former: group + 1 },
} satisfies Record<string, CatalogEntry>;

/** Returns a voter that is in contact with its leader, and has data. */
export function memberOf(
  id: number,
  changes: Partial<MemberStatus> = {},
): MemberStatus {
  const healthy = {
    role: "voter",
    state: "replicate",
    lastContactMs: 0,
    matchIndex: 1,
  };
  return {
    id,
    address: `host-${id}:1`,
    ...healthy,
    ...changes,
  } as MemberStatus;
}

/** Returns the fields that decisions read, for member 1, which leads three voters. */
export function statusOf(changes: Partial<GroupStatus> = {}): GroupStatus {
  return {
    id: 1,
    role: "leader",
    leader: 1,
    ready: true,
    quiesced: false,
    stopped: null,
    lastIndex: 1,
    conf: EMPTY_CONF,
    members: [1, 2, 3].map((id) => memberOf(id)),
    ...changes,
  } as GroupStatus;
}

export function pick<const T>(draw: Draw, choices: readonly T[]): T {
  return choices[draw(choices.length)] as T;
}

/**
 * Checks generated states. A failure names the seed and the state.
 *
 * @param check Returns the kinds of the steps that were chosen.
 * @returns All those kinds in order, to show that the states reach every step.
 */
export function checkStates<State>(
  generate: (draw: Draw) => State,
  check: (state: State) => string | readonly string[],
): string[] {
  const kinds = new Set<string>();
  for (let seed = 1; seed <= 5_000 + scaled(20_000); seed++) {
    const state = generate(drawFrom(seed));
    try {
      for (const kind of [check(state)].flat()) kinds.add(kind);
    } catch (cause) {
      throw new Error(`Seed ${seed}: ${JSON.stringify(state)}`, { cause });
    }
  }
  return [...kinds].sort();
}
