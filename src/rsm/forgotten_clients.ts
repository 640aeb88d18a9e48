/**
 * Distinguishes forgotten clients of the session table from new clients. A
 * forgotten client is never mistaken for a new one. A new client is rarely
 * mistaken for a forgotten one.
 *
 * There are two kinds of names:
 *
 * - `~name~index` says that the client did not exist before the log reached
 *   `index`. Sessions that are opened without a name get such a name. For all
 *   forgotten clients of this kind, only the highest index is stored. A client
 *   whose name has this index or a lower one is refused, because it may be a
 *   forgotten client. The required memory does not depend on the number of
 *   these clients.
 * - All other names are added to a Bloom filter, with about 4 bytes each.
 *
 * The content depends only on the log, like the rest of the session table.
 *
 * @module
 */
import { hashText } from "../codec/hash.ts";
import type { LogIndex } from "../core/types.ts";

/** Matches names of the form `~name~index`. */
const BEGINNING = /^~[0-9a-z]+~(0|[1-9]\d{0,15})$/;

/**
 * Filter `i` has room for `FIRST_CAPACITY * 4 ** i` names, so a table with few
 * forgotten clients stays small.
 */
const FIRST_CAPACITY = 1_024;
/**
 * With 4 bytes per name and 16 probes, a full filter mistakes one new name in
 * two million for a forgotten one.
 */
const BYTES_PER_NAME = 4;
const PROBES = 16;

/** One Bloom filter. */
interface Filter {
  /** Number of names in the filter. */
  readonly names: number;
  readonly bits: Uint8Array;
}

/** The forgotten clients at one instant. */
export interface ForgottenCapture {
  /**
   * Highest `index` of all forgotten clients whose names have the form
   * `~name~index`; -1 if there are none.
   */
  readonly latestStart: number;
  /** Hash of all forgotten names in the order in which they were forgotten. */
  readonly digest: number;
  readonly filters: readonly Filter[];
}

/**
 * Returns the name `~name~index` for a client that did not exist before the log
 * reached `index`. `name` consists of digits and lowercase letters.
 */
export function nameWithBeginning(name: string, index: LogIndex): string {
  return `~${name}~${index}`;
}

/** Returns the size in bytes of filter number `position`. */
export function filterBytes(position: number): number {
  return capacityOf(position) * BYTES_PER_NAME;
}

/** The clients that a session table has forgotten. */
export class ForgottenClients {
  #latestStart: number;
  #digest: number;
  /** All filters except the last one are full and never change. */
  readonly #filters: Filter[];
  /**
   * True if a capture uses the bits of the last filter. The bits must then be
   * copied before a change.
   */
  #isShared = true;

  /** Starts with the state of `capture`. By default no client is forgotten. */
  constructor(
    capture: ForgottenCapture = { latestStart: -1, digest: 0, filters: [] },
  ) {
    this.#latestStart = capture.latestStart;
    this.#digest = capture.digest;
    this.#filters = [...capture.filters];
  }

  /** Hash of all forgotten names in the order in which they were forgotten. */
  get digest(): number {
    return this.#digest;
  }

  /**
   * Returns true if a client that is not in the table may be a forgotten one,
   * or if its name is invalid. The name `~name~start` is invalid if `start` is
   * not below `index`, the index of the client's command.
   */
  mayInclude(client: string, index: LogIndex): boolean {
    const start = startOf(client);
    if (start !== undefined) {
      return start <= this.#latestStart || start >= index;
    }
    if (this.#filters.length === 0) return false;
    const probes = probesOf(client);
    return this.#filters.some(({ bits }) =>
      probes.every((probe) => isSet(bits, probe))
    );
  }

  /**
   * Adds a forgotten client.
   *
   * @param maxNames Number of names for which the filters should have room.
   */
  add(client: string, maxNames: number): void {
    this.#digest = hashText(client, this.#digest);
    const start = startOf(client);
    if (start !== undefined) {
      this.#latestStart = Math.max(this.#latestStart, start);
      return;
    }
    const { names, bits } = this.#openFilter(maxNames);
    for (const probe of probesOf(client)) setBit(bits, probe);
    this.#filters[this.#filters.length - 1] = { names: names + 1, bits };
  }

  /** Captures the current state. Later additions do not change the capture. */
  capture(): ForgottenCapture {
    this.#isShared = true;
    return {
      latestStart: this.#latestStart,
      digest: this.#digest,
      filters: [...this.#filters],
    };
  }

  /** Returns the filter for the next name. Copies it if a capture shares it. */
  #openFilter(maxNames: number): Filter {
    const last = this.#filters.length - 1;
    const filter = this.#filters[last];
    const isFull = filter === undefined || filter.names >= capacityOf(last);
    if (filter === undefined || (isFull && this.#capacity < maxNames)) {
      const fresh = { names: 0, bits: new Uint8Array(filterBytes(last + 1)) };
      this.#filters.push(fresh);
      this.#isShared = false;
      return fresh;
    }
    if (!this.#isShared) return filter;
    this.#isShared = false;
    return { names: filter.names, bits: filter.bits.slice() };
  }

  /** Number of names for which all filters together have room. */
  get #capacity(): number {
    return this.#filters.reduce((sum, _, at) => sum + capacityOf(at), 0);
  }
}

function capacityOf(position: number): number {
  return FIRST_CAPACITY * 4 ** position;
}

/** Returns `index` for a client name of the form `~name~index`. */
function startOf(client: string): LogIndex | undefined {
  const digits = BEGINNING.exec(client)?.[1];
  return digits === undefined ? undefined : Number(digits);
}

/**
 * Returns the probes of a name. Each probe is a 32-bit hash that selects one
 * bit of a filter. A small filter uses only the low bits of the hash.
 */
function probesOf(client: string): number[] {
  const first = hashText(client, 1);
  const step = hashText(client, 2) | 1;
  return Array.from(
    { length: PROBES },
    (_, probe) => first + Math.imul(probe, step),
  );
}

function isSet(bits: Uint8Array, probe: number): boolean {
  return ((bits[byteOf(bits, probe)] ?? 0) & (1 << (probe & 7))) !== 0;
}

function setBit(bits: Uint8Array, probe: number): void {
  const at = byteOf(bits, probe);
  bits[at] = (bits[at] ?? 0) | (1 << (probe & 7));
}

/**
 * Returns the position of the byte that contains the bit of a probe. The mask
 * is correct because the length of a filter is a power of two.
 */
function byteOf(bits: Uint8Array, probe: number): number {
  return (probe >>> 3) & (bits.length - 1);
}
