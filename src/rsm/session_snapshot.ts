/**
 * The library's own section of a snapshot, which is mostly the session table
 * (H70). Its frames precede the machine's bytes.
 *
 * ```text
 * ["balsa.sessions", 1, index, index of the machine's last change,
 *     index of the last entry with events, whether the log has effects,
 *     [member that has computed the state…], command version, [limit…],
 *     highest forgotten index, highest forgotten sequence, history id]
 * [1, [[key, low-water mark, last index, cleared, number of commands]…]]
 * [2, [[sequence, digest, index]…]]    the commands of these clients, in order
 * [3, [[index, result]…]]              oldest first
 * [5, "deletion" or "move"]           only if the group is fenced
 * [6, name]                            only if a catalog has named the group
 * [4, checksum of the table, number of results]
 * ```
 *
 * Frames 1 to 3 can be repeated or missing. Clients are in eviction order, so a
 * restored table evicts the same ones as the original.
 *
 * @module
 */
import * as z from "zod/mini";
import { HISTORY_ID } from "../codec/history_id.ts";
import { newerFormat } from "../codec/minor_release.ts";
import { parseWith } from "../codec/parse.ts";
import { createEncoder, storedStruct } from "../codec/struct.ts";
import { copyBytes } from "../util/bytes.ts";
import { isInstance } from "../util/realm.ts";
import { BYTE_ARRAY } from "../codec/bytes_schema.ts";
import {
  FRAME_TARGET_BYTES,
  type SnapshotFrameReader,
  SnapshotFrameWriter,
} from "../codec/snapshot_frames.ts";
import { isRaftError, RaftError } from "../contracts/errors.ts";
import type { LogIndex, MemberId } from "../core/types.ts";
import { FENCE, type Fence } from "./control_entries.ts";
import {
  limitsFromArray,
  limitsToArray,
  type SessionLimits,
} from "./limits.ts";
import {
  type AppliedCommand,
  type ClientRecord,
  Sessions,
} from "./sessions.ts";

const ACTION = "Cannot restore a snapshot";
const NAME = "balsa.sessions";
const VERSION = 1;
const KIND = {
  clients: 1,
  commands: 2,
  results: 3,
  end: 4,
  fence: 5,
  name: 6,
} as const;

/** Upper bound of the size of a row without its key or result, in bytes. */
const ROW_OVERHEAD_BYTES = 32;

const count = z.int().check(z.minimum(0));
const mark = z.int().check(z.minimum(-1));
const header = storedStruct(ACTION, {
  name: z.literal(NAME),
  version: z.literal(VERSION),
  index: count,
  changedIndex: count,
  eventIndex: count,
  hasEffects: z.boolean(),
  computedBy: z.readonly(z.array(count)),
  commandVersion: count,
  limits: z.codec(z.array(count), z.custom<SessionLimits>(), {
    decode: limitsFromArray,
    encode: limitsToArray,
  }),
  forgottenIndex: count,
  forgottenSequence: mark,
  historyId: z.nullable(z.string().check(z.regex(HISTORY_ID))),
}).check(
  z.refine(({ changedIndex, eventIndex, index }) =>
    changedIndex <= index && eventIndex <= index
  ),
);
const clientRow = z.tuple([z.string(), mark, count, z.boolean(), count]);
const bodyFrame = z.union([
  z.tuple([z.literal(KIND.clients), z.array(clientRow)]),
  z.tuple([z.literal(KIND.commands), z.array(z.tuple([count, count, count]))]),
  z.tuple([
    z.literal(KIND.results),
    z.array(z.tuple([count, BYTE_ARRAY])),
  ]),
  z.tuple([z.literal(KIND.fence), FENCE]),
  z.tuple([z.literal(KIND.name), z.string()]),
  z.tuple([z.literal(KIND.end), count, count]),
]);

export interface SessionSection {
  /** Index at which the snapshot was taken. */
  readonly index: LogIndex;
  /** The last entry in the snapshot that may have changed the machine. */
  readonly changedIndex: LogIndex;
  /** The last entry with events. A feed after this index has no gap. */
  readonly eventIndex: LogIndex;
  readonly historyId: string | null;
  /** True if the machine that wrote the snapshot replicates effects. */
  readonly hasEffects: boolean;
  /** See `computedBy` of `MachineRunner`. */
  readonly computedBy: readonly MemberId[];
  /** See `VersionEntry`. */
  readonly commandVersion: number;
  /** Set if the group has ended, see `FenceEntry`. */
  readonly fence?: Fence | undefined;
  /** See `NameEntry`. */
  readonly groupName?: string | undefined;
  readonly sessions: Sessions;
  /** Oldest first. */
  readonly results: readonly (readonly [index: LogIndex, result: Uint8Array])[];
}

/** Yields the frames of a section. Its table must not change meanwhile. */
export function* sessionFrames(
  section: SessionSection,
): Generator<Uint8Array, void, undefined> {
  const { sessions, results } = section;
  const writer = new SnapshotFrameWriter();
  yield writer.frame(
    createEncoder(header)({
      ...section,
      name: NAME,
      version: VERSION,
      limits: sessions.limits,
      forgottenIndex: sessions.forgotten.index,
      forgottenSequence: sessions.forgotten.sequence,
    }) as unknown[],
  );
  yield* rowFrames(writer, KIND.clients, clientRows(sessions));
  yield* rowFrames(writer, KIND.commands, commandRows(sessions));
  yield* rowFrames(writer, KIND.results, results);
  if (section.fence) yield writer.frame([KIND.fence, section.fence]);
  if (section.groupName) yield writer.frame([KIND.name, section.groupName]);
  yield writer.frame([KIND.end, sessions.checksum(), results.length]);
}

type SessionRow = readonly (string | number | boolean | Uint8Array)[];

function* clientRows(sessions: Sessions): Iterable<z.infer<typeof clientRow>> {
  for (const record of sessions.records()) {
    const { key, lowWaterMark, lastIndex, isCleared, commands } = record;
    yield [key, lowWaterMark, lastIndex, isCleared, commands.length];
  }
}

function* commandRows(sessions: Sessions): Iterable<SessionRow> {
  for (const { commands } of sessions.records()) {
    for (const { sequence, digest, index } of commands) {
      yield [sequence, digest, index];
    }
  }
}

function* rowFrames(
  writer: SnapshotFrameWriter,
  kind: number,
  rows: Iterable<SessionRow>,
): Iterable<Uint8Array> {
  let part: SessionRow[] = [];
  let bytes = 0;
  for (const row of rows) {
    part.push(row);
    bytes += ROW_OVERHEAD_BYTES;
    for (const field of row) {
      if (typeof field === "string" || isInstance(field, Uint8Array)) {
        bytes += field.length;
      }
    }
    if (bytes < FRAME_TARGET_BYTES) continue;
    yield writer.frame([kind, part]);
    part = [];
    bytes = 0;
  }
  if (part.length > 0) yield writer.frame([kind, part]);
}

/**
 * Reads a section. Afterwards `reader` is at the machine's bytes.
 *
 * @throws {RaftError} `corrupt` if the section is damaged, `unsupportedFormat`
 * if it has another version.
 */
export async function readSessions(
  reader: SnapshotFrameReader,
): Promise<SessionSection> {
  const head = parseHeader(await reader.next());
  const clients: z.infer<typeof clientRow>[] = [];
  const commands: AppliedCommand[] = [];
  const results: [LogIndex, Uint8Array][] = [];
  let fence: Fence | undefined;
  let groupName: string | undefined;
  for (;;) {
    const content = await reader.next();
    const [kind, value] = content;
    const isUnknown = kind === KIND.fence
      ? !FENCE.safeParse(value).success
      : !Object.values<unknown>(KIND).includes(kind);
    if (isUnknown) throw newerFormat(ACTION, `a frame of kind ${kind}`);
    const frame = parse(bodyFrame, content);
    switch (frame[0]) {
      case KIND.clients:
        for (const row of frame[1]) clients.push(row);
        break;
      case KIND.commands:
        for (const [sequence, digest, index] of frame[1]) {
          commands.push({ sequence, digest, index });
        }
        break;
      case KIND.results:
        // A view would keep the whole frame in memory.
        for (const [index, result] of frame[1]) {
          results.push([index, copyBytes(result)]);
        }
        break;
      case KIND.fence:
        fence = frame[1];
        break;
      case KIND.name:
        groupName = frame[1];
        break;
      case KIND.end: {
        const sessions = new Sessions(
          head.limits,
          { index: head.forgottenIndex, sequence: head.forgottenSequence },
          assembleRecords(clients, commands),
        );
        if (frame[1] !== sessions.checksum() || frame[2] !== results.length) {
          throw corrupt(
            "the end of its session section does not match the content",
          );
        }
        return { ...head, fence, groupName, sessions, results };
      }
    }
  }
}

/** Gives each client its commands, and checks their order. */
function* assembleRecords(
  clients: readonly z.infer<typeof clientRow>[],
  allCommands: readonly AppliedCommand[],
): Iterable<ClientRecord> {
  let next = 0;
  for (const [key, lowWaterMark, lastIndex, isCleared, length] of clients) {
    const commands = allCommands.slice(next, next += length);
    const isAscending = commands.every(({ sequence }, at) =>
      sequence > (commands[at - 1]?.sequence ?? lowWaterMark)
    );
    if (commands.length < length || !isAscending) {
      throw corrupt(
        `the commands of client ${JSON.stringify(key)} are invalid`,
      );
    }
    yield { key, lowWaterMark, lastIndex, commands, isCleared };
  }
}

function parseHeader(content: readonly unknown[]): z.infer<typeof header> {
  const [name, version] = content;
  if (name !== NAME) throw corrupt("it does not begin with a session section");
  if (version !== VERSION) {
    throw new RaftError(
      "unsupportedFormat",
      `Cannot restore sessions: their format version is ${version}, expected ${VERSION}`,
    );
  }
  return parse(header, content);
}

function parse<T>(schema: z.ZodMiniType<T>, content: readonly unknown[]): T {
  try {
    return parseWith(schema, content);
  } catch (cause) {
    if (isRaftError(cause, "unsupportedFormat")) throw cause;
    throw corrupt("a frame of its session section has an invalid shape", cause);
  }
}

function corrupt(what: string, cause?: unknown): RaftError {
  return new RaftError("corrupt", `${ACTION}: ${what}`, { cause });
}
