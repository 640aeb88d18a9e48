/**
 * Reads the entries of a log.
 *
 * @module
 */
import { Buffer, isUtf8 } from "node:buffer";
import { errorCode } from "../../../storage/common/errors.ts";
import { decodeCbor } from "../../codec/cbor.ts";
import { TOMBSTONE_GROUP } from "../../codec/host_records.ts";
import { isRaftError } from "../../contracts/errors.ts";
import type {
  ConfChange,
  Entry,
  GroupId,
  LogIndex,
  Term,
} from "../../core/types.ts";
import { describeEffect } from "../../machines/define/describe_effect.ts";
import { decodeEntry } from "../../rsm/command_codec.ts";
import { isInstance } from "../../util/realm.ts";
import { MAX_ATTEMPTS } from "../files/data_directory.ts";
import { openPath } from "../files/database_file.ts";
import { GroupNames } from "../groups/group_names.ts";
import { streamEntries } from "../groups/source.ts";

/** Selects the entries to read. */
export interface DumpOptions {
  /** The group's number, or a selector such as its name or `number:2`. */
  readonly group: GroupId | string;
  /** Index of the first entry. @default {the first entry of the log} */
  readonly from?: LogIndex | undefined;
  /** Index of the last entry. @default {the last entry of the log} */
  readonly through?: LogIndex | undefined;
}

/** A log entry in a form that JSON can represent. */
export interface DumpedEntry {
  /** Index of the entry. */
  readonly index: LogIndex;
  /** Term of the entry. */
  readonly term: Term;
  /** Type of the entry. */
  readonly type: Entry["type"];
  /**
   * The proposed command. Bytes appear as `{ utf8 }` if they are text, and
   * otherwise as `{ base64 }`. Maps and sets appear as arrays. Other values that
   * JSON cannot represent, such as a `bigint` or a `Date`, appear as strings.
   */
  readonly command?: unknown;
  /**
   * In place of `command`: its effect, if the leader has executed it. For a machine
   * of `defineMachine`, this is `{ result, error, writes, events }`. Each write has
   * a `table` and the `type` `set`, `delete` or `deleteRange`. Plain fields are
   * the rows of the table `$fields`.
   */
  readonly effect?: unknown;
  /** The client and the sequence number, if a session proposed the command. */
  readonly session?: { readonly client: string; readonly sequence: number };
  /** In place of `command`: a control entry, which the library has written. */
  readonly control?: unknown;
  /** In place of `command`: the bytes in base64, if they cannot be decoded. */
  readonly payload?: string;
  /** The membership change. Only for entries of type `confChange`. */
  readonly change?: ConfChange | undefined;
}

/**
 * Reads entries from a data directory, which a member may use meanwhile, or from
 * a database file.
 *
 * @throws {RangeError} If it is not a data directory or does not contain the
 *   group.
 * @throws {RaftError} `corrupt`, `unsupportedFormat`, or `compacted` if the
 *   log no longer has the first requested entry.
 */
export async function* dump(
  directory: string,
  options: DumpOptions,
): AsyncGenerator<DumpedEntry, void, undefined> {
  let { from, group } = options;
  for (let attempt = 1;; attempt++) {
    await using log = await openPath(directory);
    try {
      group = (await GroupNames.ofStorage(log)).resolve(group, directory);
      const stored = log.opened.groups.find((one) => one.group === group);
      if (stored === undefined) return;
      const range = { from, through: options.through };
      for await (const entry of streamEntries(log.storage, stored, range)) {
        yield describeEntry(entry, stored.group);
        from = entry.index + 1;
        attempt = 0;
      }
      return;
    } catch (error) {
      // A running member may have deleted a segment. If the next entry still
      // exists, it is now in a newer segment.
      const isGone = isRaftError(error) && errorCode(error.cause) === "ENOENT";
      if (!isGone || attempt === MAX_ATTEMPTS) throw error;
    }
  }
}

function describeEntry(entry: Entry, group: GroupId): DumpedEntry {
  const { index, term, type } = entry;
  const head = { index, term, type };
  if (entry.type === "confChange") return { ...head, change: entry.change };
  if (entry.type !== "command") return head;
  try {
    if (group === TOMBSTONE_GROUP) {
      return { ...head, control: toJson(decodeCbor(entry.data)) };
    }
    const { command, control, executed, session } = decodeEntry(entry.data);
    if (control !== undefined) return { ...head, control: toJson(control) };
    const from = session &&
      { session: { client: session.client, sequence: session.sequence } };
    if (executed === undefined) {
      return { ...head, ...from, command: toJson(command) };
    }
    const effect = executed.hasEffect
      ? { effect: toJson(describeEffect(command)) }
      : {};
    return { ...head, ...from, ...effect };
  } catch {
    // A dump is most needed when the log contains something unexpected.
    return { ...head, payload: entry.data.toBase64() };
  }
}

/** Converts the values that JSON would drop, change or refuse. */
function toJson(value: unknown): unknown {
  if (isInstance(value, Uint8Array)) {
    const bytes = Buffer.from(value);
    const utf8 = bytes.toString();
    const isText = isUtf8(bytes) && !/[^\P{Cc}\t\n\r]/u.test(utf8);
    return isText ? { utf8 } : { base64: bytes.toString("base64") };
  }
  if (isInstance(value, Date)) return value.toJSON();
  if (typeof value === "bigint") return `${value}n`;
  if (typeof value !== "object" || value === null) {
    const isLost = value === undefined ||
      typeof value === "number" && !Number.isFinite(value);
    return isLost ? String(value) : value;
  }
  if (
    Array.isArray(value) || isInstance(value, Map) || isInstance(value, Set)
  ) {
    return [...value].map(toJson);
  }
  return Object.fromEntries(
    Object.entries(value).filter(([, field]) => field !== undefined)
      .map(([name, field]) => [name, toJson(field)]),
  );
}
