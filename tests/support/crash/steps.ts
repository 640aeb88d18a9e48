/**
 * Draws random storage steps, and computes the expected contents with
 * `MemoryStorage` as the model.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import { MemoryStorage } from "../../../storage/memory.ts";
import {
  type GroupWrite,
  type OpenedStorage,
  requirePurge,
  type Storage,
} from "../../../src/contracts/storage.ts";
import type { Entry, SnapshotMeta } from "../../../src/core/types.ts";
import {
  contents,
  metaAt,
  RICH_CONF,
} from "../../../src/testing/suites/storage_samples.ts";
import { joinBytes } from "../../../src/util/bytes.ts";
import { DEPLOYMENT } from "../storage/wal/fixtures.ts";
import type { Random } from "../random.ts";

/** A step of a run. */
export type Step =
  | {
    readonly type: "write";
    readonly batch: readonly GroupWrite[];
    readonly sync: boolean;
  }
  | { readonly type: "destroy"; readonly group: number }
  | { readonly type: "purge"; readonly group: number }
  /** Stores a snapshot of entries that the log holds. */
  | {
    readonly type: "snapshot";
    readonly group: number;
    readonly meta: SnapshotMeta;
    readonly data: Uint8Array;
  }
  | {
    readonly type: "compact";
    readonly group: number;
    readonly through: number;
  }
  /** Stores the first half of a leader's snapshot, then suspends the writer. */
  | ({ readonly type: "suspend" } & SentSnapshot)
  /** Receives a leader's snapshot, which replaces the log. */
  | ({ readonly type: "install" } & SentSnapshot)
  /** Installs the current snapshot, whose last entry is in the log. */
  | {
    readonly type: "adopt";
    readonly group: number;
    readonly meta: SnapshotMeta;
  };

interface SentSnapshot {
  readonly group: number;
  readonly meta: SnapshotMeta;
  readonly data: Uint8Array;
  /** Identifies the snapshot. Equal tokens mean equal data. */
  readonly token: string;
}

/** Options for the steps of a run. */
export interface StepKinds {
  readonly snapshots: boolean;
  /** With purges, all data is unique, so that a search can find its copies. */
  readonly purges?: boolean | undefined;
}

/** Runs a step. Resolves when the step is acknowledged. */
export async function runStep(storage: Storage, step: Step): Promise<void> {
  switch (step.type) {
    case "write":
      return storage.write(step.batch, { sync: step.sync });
    case "destroy":
      return storage.destroyGroup(step.group);
    case "purge":
      return requirePurge(storage)(step.group);
    case "compact":
      return storage.compact(step.group, step.through);
    case "suspend": {
      const { data, group, meta, token } = step;
      const writer = await storage.snapshotWriter(group, meta, { token });
      // If the step is repeated after a crash, the writer may have this half.
      await writer.write(data.slice(0, data.length >> 1), 0);
      return await writer.suspend();
    }
    case "snapshot":
      return await storeSnapshot(storage, step);
    case "install": {
      const { group, meta } = step;
      await storeSnapshot(storage, step);
      return storage.write([{ group, snapshot: meta, entries: [] }]);
    }
    case "adopt": {
      const { group, meta } = step;
      return storage.write([{ group, snapshot: meta, entries: [] }]);
    }
  }
}

async function storeSnapshot(
  storage: Storage,
  step: Step & { readonly type: "snapshot" | "install" },
): Promise<void> {
  const { data, group, meta } = step;
  const token = step.type === "install" ? step.token : undefined;
  const writer = await storage.snapshotWriter(group, meta, { token });
  const half = data.length >> 1;
  // The writer skips the first half if a `suspend` step has stored it.
  await writer.write(data.slice(0, half), 0);
  await writer.write(data.slice(half), half);
  await writer.commit();
}

/**
 * Describes everything in a storage, including snapshots, as a comparable
 * string.
 */
export async function describe(
  storage: Storage,
  opened: OpenedStorage,
): Promise<string> {
  const snapshots: unknown[] = [];
  for (const { group } of opened.groups) {
    const reader = await storage.snapshotReader(group);
    if (reader === undefined) continue;
    const chunks: Uint8Array[] = [];
    for await (const chunk of reader.chunks()) chunks.push(chunk);
    reader.release?.();
    const data = new Uint8Array(Buffer.concat(chunks));
    snapshots.push([group, reader.meta, data]);
  }
  const groups = await contents(storage, opened);
  return stringify({ groups, snapshots });
}

/** Opens a storage, describes everything in it, and closes it. */
export async function openAndDescribe(storage: Storage): Promise<string> {
  const opened = await storage.open({ deployment: DEPLOYMENT });
  try {
    return await describe(storage, opened);
  } finally {
    await storage.close();
  }
}

/** Converts a value to JSON with sorted keys. Byte arrays become strings. */
export function stringify(value: unknown): string {
  return JSON.stringify(value, (_, inner) => {
    if (inner instanceof Uint8Array) {
      return Buffer.from(inner).toString("latin1");
    }
    const isPlain = typeof inner === "object" && inner !== null &&
      !Array.isArray(inner);
    if (!isPlain) return inner;
    return Object.fromEntries(
      Object.entries(inner).sort(([a], [b]) => a < b ? -1 : 1),
    );
  });
}

/** Returns the contents after 0, 1, 2 … steps. */
export async function expectedStates(
  steps: readonly Step[],
): Promise<string[]> {
  const states: string[] = [];
  for (let count = 0; count <= steps.length; count++) {
    const storage = new MemoryStorage();
    await storage.open({ deployment: DEPLOYMENT });
    for (const step of steps.slice(0, count)) await runStep(storage, step);
    await storage.close();
    states.push(await openAndDescribe(storage.attach()));
  }
  return states;
}

interface GroupSoFar {
  first: number;
  readonly terms: Map<number, number>;
  last: number;
  snapshot: number;
}

/** Draws a sequence of steps. Each step is valid after all earlier ones. */
export class StepDrawer {
  readonly #random: Random;
  readonly #kinds: StepKinds;
  readonly #groups = new Map<number, GroupSoFar>();
  #term = 1;
  #dataCount = 0;
  /** The step that must follow the last one. */
  #next: Step | undefined;

  constructor(random: Random, kinds: StepKinds) {
    this.#random = random;
    this.#kinds = kinds;
  }

  /** Returns the next step. */
  draw(): Step {
    const next = this.#next;
    this.#next = undefined;
    if (next !== undefined) return next;
    const random = this.#random;
    const ids = [...this.#groups.keys()];
    const group = ids[random.below(ids.length)];
    if (group !== undefined && random.chance(0.06)) {
      this.#groups.delete(group);
      return { type: "destroy", group };
    }
    if (this.#kinds.purges === true && random.chance(0.15)) {
      return { type: "purge", group: group ?? 1 };
    }
    if (group !== undefined && this.#kinds.snapshots && random.chance(0.35)) {
      const step = this.#snapshotStep(group);
      if (step !== undefined) return step;
    }
    const batch: GroupWrite[] = [];
    const chosen = new Set<number>();
    for (let i = random.below(3); i >= 0; i--) chosen.add(1 + random.below(4));
    for (const id of chosen) batch.push(this.#write(id));
    return { type: "write", batch, sync: random.chance(0.85) };
  }

  #snapshotStep(group: number): Step | undefined {
    const state = this.#groups.get(group);
    if (state === undefined) return undefined;
    const random = this.#random;
    if (random.chance(0.2)) {
      const term = ++this.#term;
      const index = state.last + 1 + random.below(3);
      Object.assign(state, { first: index + 1, last: index, snapshot: index });
      state.terms.clear();
      const meta = metaAt(index, term);
      const token = `${group}/${index}/${term}`;
      const sent = { group, meta, data: this.#data(), token };
      if (random.chance(0.5)) return { type: "install", ...sent };
      this.#next = { type: "install", ...sent };
      return { type: "suspend", ...sent };
    }
    if (state.snapshot >= state.first && random.chance(0.6)) {
      const through = state.first +
        random.below(state.snapshot - state.first + 1);
      state.first = through + 1;
      return { type: "compact", group, through };
    }
    // The storage ignores snapshots that are older than the current one.
    const isOld = state.snapshot > state.first && random.chance(0.2);
    const from = isOld
      ? state.first
      : Math.max(state.first, state.snapshot + 1);
    const through = isOld ? state.snapshot - 1 : state.last;
    if (from > through) return undefined;
    const index = from + random.below(through - from + 1);
    const term = state.terms.get(index);
    if (term === undefined) return undefined;
    const meta = metaAt(index, term);
    if (!isOld) {
      state.snapshot = index;
      if (random.chance(0.2)) {
        state.first = index + 1;
        this.#next = { type: "adopt", group, meta };
      }
    }
    return { type: "snapshot", group, meta, data: this.#data() };
  }

  #write(group: number): GroupWrite {
    const random = this.#random;
    const create = this.#groups.has(group)
      ? undefined
      : { id: 1 + random.below(5), snapshot: metaAt(0, 0) };
    const state = this.#groups.get(group) ??
      { first: 1, terms: new Map(), last: 0, snapshot: 0 };
    this.#groups.set(group, state);
    const entries = this.#entries(state);
    const commit = random.below(state.last + 1);
    const hardState = random.chance(0.3)
      ? { term: this.#term, vote: random.below(2) || null, commit }
      : undefined;
    const conf = random.chance(0.1)
      ? { index: random.below(state.last + 1), conf: RICH_CONF }
      : undefined;
    return { group, create, entries, hardState, conf };
  }

  #entries(state: GroupSoFar): Entry[] {
    const random = this.#random;
    // Entries in a snapshot are committed and never replaced.
    const least = Math.max(state.first, state.snapshot + 1);
    const isCut = state.last >= least && random.chance(0.2);
    const first = isCut
      ? least + random.below(state.last - least + 1)
      : state.last + 1;
    if (isCut) this.#term++;
    const count = random.below(5);
    if (count === 0) return [];
    for (let index = 0; index < count; index++) {
      state.terms.set(first + index, this.#term);
    }
    state.last = first + count - 1;
    return Array.from({ length: count }, (_, i) => ({
      type: "command" as const,
      term: this.#term,
      index: first + i,
      data: this.#data(),
    }));
  }

  #data(): Uint8Array {
    const size = this.#random.chance(0.06)
      ? this.#random.below(1500)
      : this.#random.below(80);
    const data = new Uint8Array(size).fill(this.#random.below(256));
    if (this.#kinds.purges !== true) return data;
    return joinBytes([Buffer.from(`<data ${++this.#dataCount}>`), data]);
  }
}
