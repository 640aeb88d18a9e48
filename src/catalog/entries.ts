/**
 * The replicated list of groups, and the commands that change it. The list is
 * stored in a `KvMachine`, with a key for each name and a key for each group
 * number that was ever issued.
 *
 * An entry passes through three stages: a client requests the name, the leader
 * issues a number and chooses the initial members, and the new group becomes
 * active. Programs get only active groups. So until then, the leader can give up
 * an attempt and issue another number without losing a write.
 *
 * @module
 */
import * as z from "zod";
import { decodeCbor, encodeCbor } from "../codec/cbor.ts";
import type { GroupId, MemberAddress } from "../core/types.ts";
import type { KvMachine } from "../machines/kv/machine.ts";
import type { KvCommand, KvItem, KvQuery } from "../machines/kv/types.ts";

/** All keys of the catalog begin with this text. */
export const CATALOG_PREFIX = "/groups/";
/** Number of the group that stores the catalog. */
export const CATALOG_GROUP: GroupId = 1;
/** The catalog issues only numbers above this one. */
export const ISSUED_ABOVE: GroupId = 1_000_000;

const NAMES = `${CATALOG_PREFIX}names/`;
const NAMES_END = `${CATALOG_PREFIX}names0`;
const ISSUED = `${CATALOG_PREFIX}issued/`;

/** A query that costs nothing, for reads that only wait for the log. */
export const ANY_QUERY: KvQuery = { type: "get", key: NAMES };

export type Stage =
  | { readonly stage: "requested" }
  | {
    readonly stage: "bootstrapping";
    readonly group: GroupId;
    readonly members: readonly MemberAddress[];
  }
  | { readonly stage: "active"; readonly group: GroupId };

const STAGE: z.ZodType<Stage> = z.discriminatedUnion("stage", [
  z.object({ stage: z.literal("requested") }),
  z.object({
    stage: z.literal("bootstrapping"),
    group: z.int(),
    members: z.array(z.object({ id: z.int(), address: z.string() })),
  }),
  z.object({ stage: z.literal("active"), group: z.int() }),
]);

/** A name in the catalog. */
export type Entry = Stage & {
  readonly name: string;
  /** The revision of the request. It differs each time that a name is used. */
  readonly created: number;
  /** The revision of the last change. */
  readonly revision: number;
};

/** The entries as far as this host has applied the catalog's log. */
export class Entries {
  readonly #machine: KvMachine;
  #all: ReadonlyMap<string, Entry> = new Map();
  #revision = 0;

  constructor(machine: KvMachine) {
    this.#machine = machine;
  }

  /** The entries by name. A change replaces the map. */
  get all(): ReadonlyMap<string, Entry> {
    const machine = this.#machine;
    if (machine.revision === this.#revision) return this.#all;
    const changes = machine.changesAfter(this.#revision, { prefix: NAMES });
    this.#revision = machine.revision;
    const [change] = changes ?? [null];
    if (change === undefined) return this.#all;
    const entries = [...machine.entries({ key: NAMES, end: NAMES_END })]
      .flatMap((item) => this.#entryOf(item) ?? []);
    const isSame = entries.length === this.#all.size &&
      entries.every((entry) => this.#all.get(entry.name) === entry);
    if (!isSame) this.#all = new Map(entries.map((one) => [one.name, one]));
    return this.#all;
  }

  /**
   * Returns true if the catalog has issued this number. An issued number that no
   * entry has any more is never used again.
   */
  wasIssued(group: GroupId): boolean {
    const answer = this.#machine.query({ type: "get", key: ISSUED + group });
    return answer.type === "get" && answer.item !== null;
  }

  #entryOf({ created, key, revision, value }: KvItem): Entry | undefined {
    const name = key.slice(NAMES.length);
    const known = this.#all.get(name);
    if (known?.revision === revision) return known;
    try {
      return { ...STAGE.parse(decodeCbor(value)), name, created, revision };
    } catch {
      // The store may have been restored from the backup of another program.
      return undefined;
    }
  }
}

/** Returns the number of an entry's group, if it has one yet. */
export function groupOf(entry: Entry | undefined): GroupId | undefined {
  return entry?.stage === "requested" ? undefined : entry?.group;
}

/**
 * Requests a group. Like `deletion`, the command depends only on the name, so a
 * session recognizes a client's retry on every host.
 */
export function request(name: string): KvCommand {
  return { ...put(name, { stage: "requested" }), expect: { type: "absent" } };
}

export function deletion(name: string): KvCommand {
  return { type: "delete", key: NAMES + name };
}

/**
 * Issues a new number. It follows from a revision, because a restore skips the
 * revisions that the lost end of the log may have used.
 */
export function attempt(entry: Entry, members: MemberAddress[]): KvCommand {
  const group = ISSUED_ABOVE + entry.revision;
  return {
    type: "txn",
    if: [{ key: NAMES + entry.name, revision: entry.revision }],
    then: [
      put(entry.name, { stage: "bootstrapping", group, members }),
      { type: "put", key: ISSUED + group, value: new Uint8Array() },
    ],
  };
}

export function activation(entry: Entry, group: GroupId): KvCommand {
  return {
    ...put(entry.name, { stage: "active", group }),
    expect: { type: "revision", revision: entry.revision },
  };
}

function put(name: string, stage: Stage) {
  return { type: "put", key: NAMES + name, value: encodeCbor(stage) } as const;
}
