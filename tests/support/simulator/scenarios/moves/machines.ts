/**
 * The machines of the tenants, in each release. A name that begins with "a" has
 * a defined machine with a migration. All others have a class with a
 * `commandVersion`, and with bugs that stop its members until they are fixed.
 *
 * @module
 */
import * as z from "zod/mini";
import { defineMachine, type GroupOf, Table } from "../../../../../mod.ts";
import type { Catalog } from "../../../../../src/catalog/types.ts";
import type { AnyGroup } from "../../../../../src/host/raft_group.ts";
import { KvMachine } from "../../../../../src/machines/kv/machine.ts";
import type { KvItem } from "../../../../../src/machines/kv/types.ts";
import type { Clock } from "../../../../../src/util/clock.ts";
import { withVirtualGlobals } from "../../../../../src/testing/virtual_globals.ts";

export interface Release {
  readonly version: 1 | 2;
  /** The bugs up to this number are fixed. */
  readonly fixed: number;
}

/** How often each write of a tenant was applied. */
export type Writes = ReadonlyMap<string, number>;

export const BUG_PREFIX = "bug ";
export const ALL = { type: "list", prefix: "", after: "", limit: 1e3 } as const;

/** Thrown by `apply` for the key of a bug that is not fixed. */
export class PlantedBug extends Error {}

function defineShop(version: Release["version"]) {
  const row = z.object({ count: z.int(), note: z.optional(z.string()) });
  return defineMachine({
    state: {
      writes: new Table({ key: z.string(), row }),
      blobs: new Table({ key: z.int(), row: z.string() }),
    },
    version,
    event: z.string(),
    tasks: { charge: { input: z.string() } },
    ...version === 2 && {
      migrations: {
        2: { writes: (old: z.infer<typeof row>) => ({ ...old, note: "new" }) },
      },
    },
    commands: {
      write: {
        input: z.string(),
        run({ writes }, key, ctx) {
          writes.set(key, { count: (writes.get(key)?.count ?? 0) + 1 });
          ctx.emit(key);
          return ctx.id;
        },
      },
      store: {
        input: z.object({ key: z.int(), bytes: z.int() }),
        run: ({ blobs }, { bytes, key }) =>
          void blobs.set(key, "x".repeat(bytes)),
      },
      remove: {
        input: z.int(),
        run: ({ blobs }, key) => void blobs.delete(key),
      },
      clear: { run: ({ blobs }) => void blobs.clear() },
      schedule: {
        input: z.object({ at: z.number(), order: z.string() }),
        run: (_, { at, order }, ctx) =>
          void ctx.after(at - Date.now(), "charge", order),
      },
    },
    queries: {
      writes: ({ writes }) =>
        [...writes.entries()].map(([key, { count }]) => [key, count] as const),
    },
  });
}

export const newShop = defineShop(1);
const newMigratingShop = defineShop(2);

export type Shop = GroupOf<typeof newShop>;
export type KvGroup = Catalog<unknown>["member"];

export function isShop(name: string): boolean {
  return name.startsWith("a");
}

export function newMachine(
  name: string,
  { fixed, version }: Release,
  clock: Clock,
): KvMachine {
  if (isShop(name)) {
    const shop = version === 1 ? newShop() : newMigratingShop();
    const globals = { wallNow: () => clock.wallNow(), now: () => clock.now() };
    // The catalog has one type for all its groups.
    return withVirtualGlobals(shop, globals) as unknown as KvMachine;
  }
  const machine = new KvMachine();
  const applyAll = machine.apply.bind(machine);
  const apply: typeof applyAll = (entries) => {
    for (const { command } of entries) {
      const key = command.type === "put" ? command.key : "";
      const bug = key.startsWith(BUG_PREFIX) && key.slice(BUG_PREFIX.length);
      if (Number(bug) > fixed) throw new PlantedBug(key);
    }
    return applyAll(entries);
  };
  return Object.assign(machine, { apply, commandVersion: version });
}

/** Reads a machine directly. Returns `undefined` if its release cannot. */
export function inspectWrites(
  name: string,
  machine: KvMachine,
): Writes | undefined {
  if (!isShop(name)) return countVersions(machine.entries());
  try {
    const { value } = machine.query({ name: "writes" } as never) as never;
    return new Map(value as [string, number][]);
  } catch {
    return undefined;
  }
}

export async function readWrites(
  name: string,
  member: AnyGroup,
  options: { consistency: "linearizable" | "stale"; timeoutMs: number },
): Promise<Writes> {
  if (isShop(name)) {
    return new Map(await (member as Shop).queries.writes(undefined, options));
  }
  const answer = await (member as KvGroup).read(ALL, options);
  return countVersions(answer.type === "list" ? answer.items : []);
}

function countVersions(items: Iterable<KvItem>): Writes {
  return new Map([...items].map(({ key, version }) => [key, version]));
}
