/**
 * Encodes the changes of a store as server-sent events.
 *
 * @module
 */
import type {
  KvItem,
  KvMachine,
  KvRevision,
  KvWatchFilter,
} from "@balsa/raft/machines/kv";
import { Buffer } from "node:buffer";
import { base64, binary, holderBody, parseLockKey } from "./schemas.ts";

/** Approximate number of bytes that are encoded in one step. */
const STEP_BYTES = 256 << 10;
/** Maximum size of the events that are kept for other clients. */
const MAX_KEPT_BYTES = 16 << 20;
/** Approximate memory that `#kept` needs for an entry besides its events. */
const ENTRY_BYTES = 256;

/** Encoded changes. */
export interface Events {
  readonly bytes: Uint8Array;
  /** The events contain all changes up to this revision. */
  readonly through: number;
  /** The revision of the last event, or 0 if there is none. */
  readonly last: number;
}

/**
 * Encodes the changes of one machine. Caches recent events, because most
 * clients with equal filters need the same events at the same time.
 */
export class EventEncoder {
  readonly #machine: KvMachine;
  readonly #kept = new Map<string, Events>();
  #keptBytes = 0;

  constructor(machine: KvMachine) {
    this.#machine = machine;
  }

  /**
   * Returns the next batch of events after a revision, or `null` if they have
   * been compacted.
   *
   * @param filterText A cache key that identifies the filter.
   */
  after(
    revision: number,
    filter: KvWatchFilter,
    filterText: string,
  ): Events | null {
    const name = `${revision} ${filterText}`;
    const kept = this.#kept.get(name);
    if (kept !== undefined) return kept;
    const revisions = this.#machine.changesAfter(revision, filter);
    if (revisions === null) return null;
    const events = encodeRevisions(revisions, this.#machine.revision);
    this.#kept.set(name, events);
    this.#keptBytes += events.bytes.length + ENTRY_BYTES;
    for (const [oldest, { bytes }] of this.#kept) {
      if (this.#keptBytes <= MAX_KEPT_BYTES) break;
      this.#kept.delete(oldest);
      this.#keptBytes -= bytes.length + ENTRY_BYTES;
    }
    return events;
  }
}

/**
 * Encodes revisions in order, until they have at least `STEP_BYTES` or there
 * are no more revisions. `newest` is the last revision of the store.
 */
function encodeRevisions(
  revisions: Iterable<KvRevision>,
  newest: number,
): Events {
  const parts: Uint8Array[] = [];
  let text = "";
  let last = 0;
  for (const { changes, revision } of revisions) {
    text += `event: change\nid: ${revision}\n`;
    text += `data: {"revision":${revision},"changes":[`;
    for (const [at, change] of changes.entries()) {
      text += (at === 0 ? "" : ",") + JSON.stringify(changeBody(change));
      if (text.length < STEP_BYTES) continue;
      // A large revision could exceed the runtime's maximum string length.
      parts.push(Buffer.from(text));
      text = "";
    }
    text += "]}\n\n";
    last = revision;
    if (parts.length > 0 || text.length >= STEP_BYTES) {
      newest = last;
      break;
    }
  }
  const bytes = Buffer.concat([...parts, Buffer.from(text)]);
  return { bytes, through: newest, last };
}

/** Returns the JSON form of a change. */
export function changeBody(
  change:
    | {
      readonly type: "put";
      readonly item: Pick<KvItem, "key" | "revision" | "value">;
    }
    | { readonly type: "delete"; readonly key: string },
): unknown {
  const { key } = change.type === "put" ? change.item : change;
  const name = parseLockKey(key);
  if (name !== undefined) {
    return change.type === "put"
      ? { type: "acquire", ...holderBody(change.item) }
      : { type: "release", name };
  }
  const value = change.type === "put" ? base64(change.item.value) : undefined;
  return { type: change.type, key, keyBase64: binary(key), value };
}

/** Formats one event. A client resumes after the last `id` it received. */
export function eventText(type: string, data: unknown, id?: number): string {
  const idLine = id === undefined ? "" : `id: ${id}\n`;
  return `event: ${type}\n${idLine}data: ${JSON.stringify(data)}\n\n`;
}
