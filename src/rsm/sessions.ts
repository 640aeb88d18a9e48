/**
 * The session table. It stores which commands of which client were applied,
 * with their results (thesis §6.3). The table is replicated state: it changes
 * only through log entries, never because of a clock, a role or a batch size
 * (H103, H106).
 *
 * A client is in one of four states:
 *
 * - *Active*: the table has its newest results.
 * - *Retired*: the table has only its highest sequence. A command above that
 *   sequence was certainly never applied. All other commands are refused.
 * - *Forgotten*: all commands are refused, see `forgotten_clients.ts`. A client
 *   that a control entry in the log has cleared is also forgotten, but is still
 *   listed among the retired clients, with the highest possible sequence.
 * - *New*: none of the above, so none of its commands was ever applied.
 *
 * Earlier versions did not notice when a client reused a sequence for another
 * command, and they did not refuse forgotten clients. All members must agree on
 * the outcome of the entries of those versions. Therefore the table follows the
 * old rules until the first command of a later version.
 *
 * @module
 */
import { hashInteger, hashText } from "../codec/hash.ts";
import type { LogIndex } from "../core/types.ts";
import type { FeaturesEntry, SessionControlEntry } from "./control_entries.ts";
import type { SessionRef } from "./session_ref.ts";
import {
  type ForgottenCapture,
  ForgottenClients,
} from "./forgotten_clients.ts";
import { limitsToArray, type SessionLimits } from "./limits.ts";
import { emptySlot, type ResultSlot, StoredResults } from "./stored_results.ts";

/** A committed command of a session. */
export interface SessionCommand extends SessionRef {
  /** Index of the command in the log. */
  readonly index: LogIndex;
  /** Digest of the command. */
  readonly digest: number;
}

/** A committed command with its slot in the table. */
interface CommandSlot {
  /** Index of the command in the log, not of an earlier copy. */
  readonly index: LogIndex;
  readonly slot: ResultSlot;
}

/** The table's decision about a committed command. */
export type Admission =
  | { readonly type: "apply" } & CommandSlot
  | { readonly type: "repeat" } & CommandSlot
  /** Another command was applied with this sequence. */
  | { readonly type: "reused" }
  /** The sequence is not above `floor`, and the table has no result for it. */
  | { readonly type: "expired"; readonly floor: number }
  /**
   * The client was forgotten, or cannot be distinguished from a forgotten one.
   */
  | { readonly type: "forgotten" };

/** An active client. */
export interface ClientSession {
  readonly client: string;
  /**
   * New commands with this sequence or a lower one are refused. -1 if no
   * sequence is refused. All items of `sequences` are higher.
   */
  floor: number;
  /** Ascending and unique. Empty only in a new record. */
  readonly sequences: number[];
  /** `slots[i]` belongs to `sequences[i]`. */
  readonly slots: ResultSlot[];
  /**
   * The table's `#generation` when this record was created. If it has increased
   * since then, a capture may share the record, so change only a copy.
   */
  generation: number;
}

/** The table at one instant. Later commands do not change it. */
export interface SessionCapture {
  readonly limits: SessionLimits;
  /** The active features of the group. */
  readonly features: readonly string[];
  /**
   * Least recently used first. Later commands can remove the results from the
   * `slots`, so use `results` instead.
   */
  readonly clients: readonly ClientSession[];
  /** `bytes` of all `slots` of all `clients`, in this order. */
  readonly results: readonly (Uint8Array | null)[];
  /** `storedAt` of the same slots. */
  readonly storedAt: readonly LogIndex[];
  /** See `bytes` of {@linkcode StoredResults}. */
  readonly resultBytes: number;
  /** Retired clients with their highest sequence, in order of retirement. */
  readonly retired: readonly (readonly [client: string, floor: number])[];
  /** `undefined` while the table follows the rules of earlier versions. */
  readonly forgotten: ForgottenCapture | undefined;
}

/** One command of a client in a snapshot. */
export interface RestoredResult {
  readonly sequence: number;
  readonly bytes: Uint8Array | null;
  readonly storedAt: LogIndex;
  readonly digest: number | undefined;
  readonly origin: number;
}

/** {@linkcode OldestFirst} gets a new iterator after this many commands. */
const RESTART_COUNT = 1_024;

/** The `floor` of a client without applied commands. */
export const NO_FLOOR = -1;

/**
 * The `floor` of a cleared client: no command has a higher sequence. The table
 * stores such a client as a retired one. `ForgottenClients` is not suitable,
 * because it would also refuse new clients with a lower start index.
 */
const CLEARED_FLOOR = Number.MAX_SAFE_INTEGER;

/** The replicated session table of one group. */
export class Sessions {
  /** The results of the commands in this table. */
  readonly results: StoredResults;
  /** The active features of the group. */
  features: readonly string[] = [];
  #limits: SessionLimits;
  /** Least recently used first: each use moves a client to the end. */
  readonly #clients = new Map<string, ClientSession>();
  /**
   * Retired clients with their highest sequence, in order of retirement. None
   * of them is in `#clients`.
   */
  readonly #retired = new Map<string, number>();
  readonly #oldestClients = new OldestFirst(this.#clients);
  readonly #oldestRetired = new OldestFirst(this.#retired);
  /** `undefined` while the table follows the rules of earlier versions. */
  #forgotten: ForgottenClients | undefined;
  /** Total length of all `sequences`. */
  #resultCount = 0;
  /** Number of captures. */
  #generation = 0;
  /** Number of calls of `admit`. */
  #admitCount = 0;

  /**
   * Creates a table without clients. `forgotten` is given only when a snapshot
   * is restored.
   */
  constructor(limits: SessionLimits, forgotten?: ForgottenCapture) {
    this.#limits = limits;
    this.results = new StoredResults(limits.maxResultBytes);
    if (forgotten !== undefined) {
      this.#forgotten = new ForgottenClients(forgotten);
    }
  }

  /** The current limits. */
  get limits(): SessionLimits {
    return this.#limits;
  }

  /** Number of active clients. */
  get clientCount(): number {
    return this.#clients.size;
  }

  /** Number of retired clients. */
  get retiredCount(): number {
    return this.#retired.size;
  }

  /** Number of commands of active clients in the table. */
  get resultCount(): number {
    return this.#resultCount;
  }

  /**
   * Decides about a committed command. The client's session, if any, becomes
   * the most recently used one. If the decision is `apply`, the caller applies
   * the command and stores its result in `results` before the next batch.
   */
  admit(command: SessionCommand): Admission {
    const { client, sequence, origin, index } = command;
    if (++this.#admitCount % RESTART_COUNT === 0) {
      this.#oldestClients.restart();
      this.#oldestRetired.restart();
    }
    // Commands of earlier versions have no origin. The table follows the rules
    // of those versions until the first command with an origin.
    if (origin !== undefined) this.#forgotten ??= new ForgottenClients();
    const known = this.#clients.get(client);
    if (known !== undefined) {
      this.#clients.delete(client);
      this.#clients.set(client, known);
      const at = position(known.sequences, sequence);
      const slot = known.slots[at];
      if (slot !== undefined && known.sequences[at] === sequence) {
        return isSame(slot, command)
          ? { type: "repeat", slot, index }
          : { type: "reused" };
      }
    }
    const floor = known?.floor ?? this.#retired.get(client);
    if (floor === undefined) {
      if (this.#forgotten?.mayInclude(client, index) === true) {
        return { type: "forgotten" };
      }
    } else if (floor === CLEARED_FLOOR) {
      return { type: "forgotten" };
    } else if (sequence <= floor) {
      return { type: "expired", floor };
    }
    const digest = this.#forgotten === undefined ? undefined : command.digest;
    const slot = emptySlot(digest, origin ?? 0);
    const session = known === undefined
      ? this.#create(client, floor)
      : this.#owned(known);
    insert(session, sequence, slot);
    this.#resultCount += 1;
    this.#trim(session, index);
    this.#shrink(index);
    return { type: "apply", slot, index };
  }

  /**
   * Returns the highest applied sequence of a client, or -1 for a new client.
   * Returns `undefined` if the client was forgotten or cannot be distinguished
   * from a forgotten one.
   *
   * @param index The last applied index.
   */
  lastSequence(client: string, index: LogIndex): number | undefined {
    const known = this.#clients.get(client);
    const last = known?.sequences.at(-1) ?? this.#retired.get(client);
    if (last === CLEARED_FLOOR) return undefined;
    if (last !== undefined) return last;
    return this.#forgotten?.mayInclude(client, index + 1) === true
      ? undefined
      : NO_FLOOR;
  }

  /** Returns the stored data of a command, or `undefined` if there is none. */
  slotOf(client: string, sequence: number): ResultSlot | undefined {
    const known = this.#clients.get(client);
    if (known === undefined) return undefined;
    const at = position(known.sequences, sequence);
    return known.sequences[at] === sequence ? known.slots[at] : undefined;
  }

  /**
   * Applies the committed control entry at `index`. O(clients) if the control
   * entry contains new limits.
   */
  take(control: SessionControlEntry | FeaturesEntry, index: LogIndex): void {
    if (control.type === "limits") {
      return this.#setLimits(control.limits, index);
    }
    if (control.type === "clear") return this.#clear(control.client, index);
    if (control.type === "features") {
      this.features = [...new Set([...this.features, ...control.names])];
      return;
    }
    const slot = this.slotOf(control.client, control.sequence);
    if (slot !== undefined) this.results.log(slot, control.result, index);
  }

  /** Captures the current table. Takes O(results). */
  capture(): SessionCapture {
    this.#generation += 1;
    const results: (Uint8Array | null)[] = [];
    const storedAt: LogIndex[] = [];
    for (const { slots } of this.#clients.values()) {
      for (const slot of slots) {
        results.push(slot.bytes ?? null);
        storedAt.push(slot.storedAt);
      }
    }
    return {
      limits: this.#limits,
      features: this.features,
      clients: Array.from(this.#clients.values()),
      results,
      storedAt,
      resultBytes: this.results.bytes,
      retired: Array.from(this.#retired),
      forgotten: this.#forgotten?.capture(),
    };
  }

  /**
   * Adds an active client as the most recently used one. For restoring a
   * snapshot. Afterwards, call {@linkcode restoreResults}.
   *
   * @throws {Error} If the client violates an invariant of the table.
   */
  addClient(
    client: string,
    floor: number,
    results: readonly RestoredResult[],
  ): void {
    const session = this.#clients.get(client) ?? this.#create(client);
    session.floor = floor;
    for (const { sequence, bytes, storedAt, digest, origin } of results) {
      if (sequence <= (session.sequences.at(-1) ?? NO_FLOOR)) {
        throw new Error(
          `Cannot restore client ${client}: sequence ${sequence} follows ` +
            `${session.sequences.at(-1)}`,
        );
      }
      session.sequences.push(sequence);
      const slot = emptySlot(digest, origin);
      slot.bytes = bytes;
      slot.storedAt = storedAt;
      session.slots.push(slot);
      this.#resultCount += 1;
    }
    this.#assertBounded(session);
  }

  /**
   * Adds a retired client as the most recently retired one. For restoring a
   * snapshot.
   *
   * @throws {Error} If the client violates an invariant of the table.
   */
  addRetired(client: string, floor: number): void {
    if (this.#clients.has(client) || this.#retired.has(client)) {
      throw new Error(`Cannot restore client ${client}: it is listed twice`);
    }
    this.#retired.set(client, floor);
    if (this.#retired.size > this.#limits.maxRetiredClients) {
      throw new Error(
        `Cannot restore sessions: more than ` +
          `${this.#limits.maxRetiredClients} retired clients`,
      );
    }
  }

  /** Passes the results of all added clients to `results`. */
  restoreResults(): void {
    this.results.restore(
      Array.from(this.#clients.values()).flatMap(({ slots }) => slots),
    );
  }

  /**
   * Returns the digest of this table, see {@linkcode checksumOf}.
   *
   * @param isEarlier True for the digest in snapshots of earlier versions.
   */
  checksum(
    { isEarlier = false }: { readonly isEarlier?: boolean } = {},
  ): number {
    return checksumOf({
      limits: this.#limits,
      resultBytes: isEarlier ? undefined : this.results.bytes,
      clients: this.#clients.values(),
      retired: this.#retired,
      forgotten: this.#forgotten,
    });
  }

  /**
   * Creates the record of a client.
   *
   * @param floor The client's highest sequence if the client is retired.
   */
  #create(client: string, floor?: number): ClientSession {
    if (floor !== undefined) this.#retired.delete(client);
    const session: ClientSession = {
      client,
      floor: floor ?? NO_FLOOR,
      sequences: [],
      slots: [],
      generation: this.#generation,
    };
    this.#clients.set(client, session);
    return session;
  }

  /** Returns the client's record, or a copy if a capture may share it. */
  #owned(known: ClientSession): ClientSession {
    if (known.generation === this.#generation) return known;
    const session: ClientSession = {
      ...known,
      sequences: known.sequences.slice(),
      slots: known.slots.slice(),
      generation: this.#generation,
    };
    this.#clients.set(known.client, session);
    return session;
  }

  #setLimits(limits: SessionLimits, index: LogIndex): void {
    // Only versions that record forgotten clients write limits to the log. So
    // all members record forgotten clients from this entry on.
    this.#forgotten ??= new ForgottenClients();
    this.#limits = limits;
    for (const known of this.#clients.values()) {
      if (known.sequences.length > limits.maxResultsPerClient) {
        this.#trim(this.#owned(known), index);
      }
    }
    this.#shrink(index);
    this.results.setLimit(limits.maxResultBytes, index);
  }

  /** Drops the results of a client and refuses all its further commands. */
  #clear(client: string, index: LogIndex): void {
    // Only versions that record forgotten clients write `clear` control
    // entries. So all members record forgotten clients from this entry on.
    this.#forgotten ??= new ForgottenClients();
    const { slots } = this.#clients.get(client) ?? { slots: [] };
    this.#resultCount -= slots.length;
    this.results.drop(slots, index);
    this.#clients.delete(client);
    // Delete an old item first. Then `set` adds the client at the end, as the
    // most recently retired one.
    this.#retired.delete(client);
    this.#retired.set(client, CLEARED_FLOOR);
    this.#shrink(index);
  }

  /**
   * Enforces the limit of results per client. Removes the results with the
   * lowest sequences.
   */
  #trim(session: ClientSession, index: LogIndex): void {
    const { maxResultsPerClient } = this.#limits;
    while (session.sequences.length > maxResultsPerClient) {
      session.floor = session.sequences.shift() ?? session.floor;
      const dropped = session.slots.shift();
      if (dropped !== undefined) this.results.drop([dropped], index);
      this.#resultCount -= 1;
    }
  }

  /** Retires the least recently used clients until the limits are met. */
  #shrink(index: LogIndex): void {
    const { maxClients, maxForgottenClients, maxResults, maxRetiredClients } =
      this.#limits;
    while (
      this.#clients.size > maxClients || this.#resultCount > maxResults
    ) {
      const [, oldest] = this.#oldestClients.take() ?? [];
      if (oldest === undefined) {
        return;
      }
      this.#resultCount -= oldest.sequences.length;
      this.results.drop(oldest.slots, index);
      this.#retired.set(oldest.client, oldest.sequences.at(-1) ?? oldest.floor);
    }
    while (this.#retired.size > maxRetiredClients) {
      const [client] = this.#oldestRetired.take() ?? [""];
      this.#forgotten?.add(client, maxForgottenClients);
    }
  }

  #assertBounded(session: ClientSession): void {
    const { maxClients, maxResults, maxResultsPerClient } = this.#limits;
    if (
      this.#clients.size > maxClients || this.#resultCount > maxResults ||
      session.sequences.length > maxResultsPerClient
    ) {
      throw new Error(
        `Cannot restore client ${session.client}: the table is full`,
      );
    }
    const lowest = session.sequences[0];
    if (lowest === undefined || lowest <= session.floor) {
      throw new Error(
        `Cannot restore client ${session.client}: its lowest sequence ` +
          `${lowest} is not above its floor ${session.floor}`,
      );
    }
  }
}

/**
 * Returns a digest of the clients with their order, sequences, `floor` values
 * and commands. If two members have different digests at the same index, their
 * states have diverged. The digest includes only the total size of the results,
 * because a machine with its own disk cannot reproduce all results from before
 * its restart. Takes O(results).
 */
export function checksumOf(table: {
  readonly limits: SessionLimits;
  /** `undefined` for the digest in snapshots of earlier versions. */
  readonly resultBytes: number | undefined;
  readonly clients: Iterable<ClientSession>;
  readonly retired: Iterable<readonly [client: string, floor: number]>;
  readonly forgotten: { readonly digest: number } | undefined;
}): number {
  const limits = limitsToArray(table.limits);
  // Earlier versions did not have the later limits.
  if (table.resultBytes !== undefined) limits.push(table.resultBytes);
  else limits.length = table.forgotten === undefined ? 4 : 5;
  let hash = limits.reduce((seed, limit) => hashInteger(limit, seed), 0);
  for (const { client, floor, sequences, slots } of table.clients) {
    hash = hashInteger(floor + 1, hashText(client, hash));
    for (const sequence of sequences) {
      hash = hashInteger(sequence, hash);
    }
    for (const { digest, origin } of slots) {
      if (digest === undefined) continue;
      hash = hashInteger(origin, hashInteger(digest, hash));
    }
  }
  for (const [client, floor] of table.retired) {
    hash = hashInteger(floor + 1, hashText(client, hash));
  }
  return table.forgotten === undefined
    ? hash
    : hashInteger(table.forgotten.digest, hash);
}

/**
 * Returns true if the slot belongs to this command. A slot from an earlier
 * version has no digest and matches every command.
 */
function isSame(
  slot: ResultSlot,
  { digest, origin = 0 }: SessionCommand,
): boolean {
  if (slot.digest === undefined) return true;
  return slot.digest === digest && (origin === 0 || origin === slot.origin);
}

function insert(
  { sequences, slots }: ClientSession,
  sequence: number,
  slot: ResultSlot,
): void {
  const at = position(sequences, sequence);
  if (at === sequences.length) {
    sequences.push(sequence);
    slots.push(slot);
  } else {
    sequences.splice(at, 0, sequence);
    slots.splice(at, 0, slot);
  }
}

/**
 * Returns the position of `sequence` in an ascending list, or where to insert
 * it. Takes O(1) at the end of the list.
 */
function position(sequences: readonly number[], sequence: number): number {
  let low = 0;
  let high = sequences.length;
  if (high > 0 && sequence > (sequences[high - 1] ?? NO_FLOOR)) {
    return high;
  }
  while (low < high) {
    const middle = (low + high) >>> 1;
    if ((sequences[middle] ?? NO_FLOOR) < sequence) {
      low = middle + 1;
    } else {
      high = middle;
    }
  }
  return low;
}

/**
 * Removes the entries of a map, oldest first. A new iterator first skips the
 * places of deleted entries, which takes long in a large map. Therefore one
 * iterator is reused for many entries. It is replaced from time to time,
 * because an old iterator keeps outdated internal tables of the map in memory.
 */
class OldestFirst<K, V> {
  readonly #map: Map<K, V>;
  #entries: MapIterator<[K, V]> | undefined;

  constructor(map: Map<K, V>) {
    this.#map = map;
  }

  /** Removes and returns the oldest entry, if there is one. */
  take(): [K, V] | undefined {
    this.#entries ??= this.#map.entries();
    const { done, value } = this.#entries.next();
    if (done === true) {
      // An iterator that has ended returns no entries that are added later. So
      // the next call creates a new one.
      this.#entries = undefined;
      return this.#map.size === 0 ? undefined : this.take();
    }
    this.#map.delete(value[0]);
    return value;
  }

  /** Makes the next call of `take` use a new iterator. */
  restart(): void {
    this.#entries = undefined;
  }
}
