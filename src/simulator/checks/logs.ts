/**
 * Shadow copies of logs, with a hash chain for comparing prefixes.
 *
 * @module
 */
import { ENTRY_CODE } from "../../codec/cbor.ts";
import { digestValue } from "../../codec/value_hash.ts";
import type {
  ConfChange,
  Entry,
  LogIndex,
  MemberId,
  Term,
} from "../../core/types.ts";
import { hashBytes, mix32 } from "../base/trace_hash.ts";
import { type ConfRoles, rolesAfter } from "./conf_model.ts";
import { decodeEntry } from "../../rsm/command_codec.ts";
import { finish } from "../../codec/hash.ts";

/**
 * Digest of the client's original command, even if the entry stores only its
 * effect. -1 for control entries and session commands.
 */
function hashRequest(data: Uint8Array): number {
  const { command, control, executed, session } = decodeEntry(data);
  if (control !== undefined || session !== undefined) return -1;
  return executed?.digest ?? digestValue(command);
}

/** Digest of an entry's content, without its index and term. */
function entryDigest(entry: Entry): number {
  switch (entry.type) {
    case "command":
      return mix32(ENTRY_CODE.command, hashBytes(entry.data));
    case "confChange": {
      const text = new TextEncoder().encode(JSON.stringify(entry.change));
      return mix32(ENTRY_CODE.confChange, hashBytes(text));
    }
    default:
      return ENTRY_CODE[entry.type];
  }
}

/**
 * Digest of the prefix that ends with `entry`. `previous` is the digest of the
 * prefix before it.
 */
function chainDigest(previous: number, entry: Entry): number {
  return finish(
    mix32(mix32(mix32(previous, entry.index), entry.term), entryDigest(entry)),
  );
}

/**
 * Terms and digests of all entries up to an index, including compacted ones.
 */
export class LogPrefix {
  /** Term of each entry, from index 1 on. */
  terms: Term[] = [];
  /** Element `i` is the digest of the log through index `i + 1`. */
  digests: number[] = [];

  /** Index of the last entry; 0 if the log is empty. */
  get lastIndex(): LogIndex {
    return this.terms.length;
  }

  /** Term of the entry at `index`; 0 outside of the log. */
  termAt(index: LogIndex): Term {
    return this.terms[index - 1] ?? 0;
  }

  /** Digest of the log through `index`; 0 outside of the log. */
  digestAt(index: LogIndex): number {
    return this.digests[index - 1] ?? 0;
  }
}

/** Facts that all logs of a group share; the `Oracle` provides them. */
export interface CommonLog {
  readonly committed: LogPrefix;
  /**
   * The prefix digest at `entry` for a witness. Witnesses have no payload, so
   * the digest comes from a member with the full entry.
   *
   * @param previous Digest of the log before the entry.
   */
  omittedDigest(entry: Entry, previous: number): number;
}

/**
 * A log. Compaction removes its entries, but keeps their terms and digests, so
 * that checkers can compare compacted parts.
 */
export class LogMirror extends LogPrefix {
  /** Entries from `#base + 1` on. */
  #entries: Entry[] = [];
  /** Index of the last compacted entry. */
  #base: LogIndex = 0;
  readonly #common: CommonLog | undefined;

  constructor(common?: CommonLog) {
    super();
    this.#common = common;
  }

  get firstIndex(): LogIndex {
    return this.#base + 1;
  }

  /** Term of the last entry; 0 if the log is empty. */
  get lastTerm(): Term {
    return this.termAt(this.lastIndex);
  }

  /** The entry at `index`; `undefined` if it is compacted or beyond the log. */
  entryAt(index: LogIndex): Entry | undefined {
    return this.#entries[index - this.#base - 1];
  }

  /**
   * Appends entries. They replace all entries with the same or higher indexes.
   */
  append(entries: readonly Entry[]): void {
    const first = entries[0];
    if (first === undefined) return;
    this.#cut(first.index - 1);
    let digest = this.digestAt(first.index - 1);
    for (const entry of entries) {
      const common = entry.type === "omitted" ? this.#common : undefined;
      digest = common?.omittedDigest(entry, digest) ??
        chainDigest(digest, entry);
      this.#entries.push(entry);
      this.terms.push(entry.term);
      this.digests.push(digest);
    }
  }

  /** Removes the entries through `index`. */
  compact(index: LogIndex): void {
    const through = Math.min(index, this.lastIndex);
    if (through <= this.#base) return;
    this.#entries.splice(0, through - this.#base);
    this.#base = through;
  }

  /**
   * Replaces this log by an empty one that starts after `index`. The terms and
   * digests up to `index` come from `prefix`.
   */
  resetTo(prefix: LogPrefix, index: LogIndex): void {
    this.#entries = [];
    this.terms = prefix.terms.slice(0, index);
    this.digests = prefix.digests.slice(0, index);
    this.#base = index;
  }

  copyFrom(other: LogMirror): void {
    this.#entries = [...other.#entries];
    this.terms = [...other.terms];
    this.digests = [...other.digests];
    this.#base = other.#base;
  }

  #cut(lastIndex: LogIndex): void {
    if (lastIndex >= this.lastIndex) return;
    this.#entries.length = Math.max(0, lastIndex - this.#base);
    this.terms.length = lastIndex;
    this.digests.length = lastIndex;
  }
}

/**
 * A configuration and the index of the entry that made it; 0 for the initial
 * configuration.
 */
export interface ConfAt {
  readonly index: LogIndex;
  readonly conf: ConfRoles;
  /** The change in the entry; `undefined` for the initial configuration. */
  readonly change?: ConfChange;
}

/** Large enough to span several state comparisons. */
const RECENT_COMMANDS = 64;

/** The committed prefix of the group's log. It only grows. */
export class CommittedLog extends LogPrefix {
  /** The data of each entry, from index 1 on, if it is a command. */
  readonly #commands: (Uint8Array | undefined)[] = [];
  /** The bytes of the last {@linkcode RECENT_COMMANDS} commands, oldest first. */
  readonly recentCommands: Uint8Array[] = [];
  /** Last index that the leader of each term has committed. Sorted by term. */
  readonly #stretches: { term: Term; through: LogIndex }[] = [];
  /** All members that ever were witnesses. */
  readonly #witnesses: Set<MemberId>;
  /** All configurations so far, by ascending index. */
  readonly confs: [ConfAt, ...ConfAt[]];

  constructor(bootstrap: ConfRoles) {
    super();
    this.confs = [{ index: 0, conf: bootstrap }];
    this.#witnesses = new Set(bootstrap.witnesses);
  }

  get lastConf(): ConfAt {
    return this.confs.at(-1) ?? this.confs[0];
  }

  /**
   * The configuration of a member that has applied all entries through `index`.
   */
  confAt(index: LogIndex): ConfAt {
    return this.confs.findLast((conf) => conf.index <= index) ?? this.confs[0];
  }

  /** Digest of a committed command without a session; -1 for any other entry. */
  commandDigestAt(index: LogIndex): number {
    const data = this.#commands[index - 1];
    return data === undefined ? -1 : hashRequest(data);
  }

  /** The last index committed in any term before `term`. */
  lastIndexBefore(term: Term): LogIndex {
    return this.#stretches.findLast((one) => one.term < term)?.through ?? 0;
  }

  /** Whether this member is or was a witness. Witnesses never change roles. */
  isWitness(id: MemberId): boolean {
    return this.#witnesses.has(id);
  }

  /**
   * Adds the entries that the leader of `term` has committed, up to and
   * including index `through`. `log` is the leader's log.
   */
  extend(log: LogMirror, through: LogIndex, term: Term): void {
    for (let i = this.lastIndex + 1; i <= through; i++) {
      this.terms.push(log.termAt(i));
      this.digests.push(log.digestAt(i));
      const entry = log.entryAt(i);
      const isCommand = entry?.type === "command";
      this.#commands.push(isCommand ? entry.data : undefined);
      if (isCommand) this.recentCommands.push(entry.data);
      if (this.recentCommands.length > RECENT_COMMANDS) {
        this.recentCommands.shift();
      }
      if (entry?.type === "confChange") {
        const { change } = entry;
        const conf = rolesAfter(this.lastConf.conf, change);
        this.confs.push({ index: i, conf, change });
        for (const id of conf.witnesses) this.#witnesses.add(id);
      }
    }
    const last = this.#stretches.at(-1);
    if (last?.term === term) last.through = through;
    else this.#stretches.push({ term, through });
  }
}
