/**
 * The session table in snapshots (H70). It is a section of frames before the
 * machine's own bytes.
 *
 * ```text
 * ["balsa.sessions", 3, index, [maxClients, maxRetiredClients,
 *     maxResultsPerClient, maxResults, maxForgottenClients, maxResultBytes],
 *     null | [latest start, digest, [names in filter…]],   forgotten clients
 *     [active feature…],                                   from version 4 on
 *     index of the machine's last change,                  from version 5 on
 *     [member that has computed the state…]]               from version 5 on
 * [4, part of the filters' bits]
 * [1, [[client, floor, [sequence…], [result | null…],
 *     [digest | null…], [origin…], [stored at index…]]…]]  active, in order
 * [2, [[client, floor]…]]                                  retired, in order
 * [3, clients, retired, results, checksum]                 end
 * ```
 *
 * Frames 1, 2 and 4 can be repeated or missing. If the results of a client do
 * not fit in one frame, they continue in the next one. Clients are in order of
 * their last use, so a restored table retires them in the same order as the
 * original. "Stored at" gives the order in which results are removed.
 *
 * Members write version 5. A runner without a member writes the lowest version
 * from 3 on that can hold the content. Versions 1 and 2 can be read but are no
 * longer written. Version 2 has no `maxResultBytes` and no "stored at". Its
 * results are removed in the order of the snapshot. Version 1 also has no
 * forgotten clients, no `maxForgottenClients`, no digests and no origins.
 *
 * @module
 */
import * as z from "zod";
import { RaftError } from "../contracts/errors.ts";
import {
  FRAME_TARGET_BYTES,
  type FrameReader,
  FrameWriter,
} from "../codec/snapshot_frames.ts";
import { isClientId, MAX_CLIENT_LENGTH } from "./session_ref.ts";
import { filterBytes, type ForgottenCapture } from "./forgotten_clients.ts";
import { limitsFromArray, limitsToArray } from "./limits.ts";
import {
  checksumOf,
  type RestoredResult,
  type SessionCapture,
  Sessions,
} from "./sessions.ts";
import type { LogIndex, MemberId } from "../core/types.ts";

const NAME = "balsa.sessions";
const VERSION = 3;
/** The version of a table with active features. */
const FEATURES_VERSION = 4;
/** The version that says when and by whom the machine's state was computed. */
const MACHINE_VERSION = 5;
const KIND = { clients: 1, retired: 2, end: 3, filters: 4 } as const;

/** Estimated encoding overhead of a client or a result, in bytes. */
const ITEM_OVERHEAD_BYTES = 32;

const count = z.int().min(0);
const floor = z.int().min(-1);
const client = z.string().refine(isClientId);

/** More filters would need hashes of more than 32 bits. */
const MAX_FILTERS = 9;
const forgottenClients = z.union([
  z.null(),
  z.tuple([floor, count, z.array(count).max(MAX_FILTERS)]),
]);
const limitCounts = z.tuple([count, count, count, count, count, count]);
const header = z.union([
  z.tuple([
    z.literal(NAME),
    z.literal(MACHINE_VERSION),
    count,
    limitCounts,
    forgottenClients,
    z.array(z.string()),
    count,
    z.array(count),
  ]).refine(([, , index, , , , changedIndex]) => changedIndex <= index),
  z.tuple([
    z.literal(NAME),
    z.literal(FEATURES_VERSION),
    count,
    limitCounts,
    forgottenClients,
    z.array(z.string()),
  ]),
  z.tuple([
    z.literal(NAME),
    z.literal(VERSION),
    count,
    limitCounts,
    forgottenClients,
  ]),
  z.tuple([
    z.literal(NAME),
    z.literal(2),
    count,
    z.tuple([count, count, count, count, count]),
    forgottenClients,
  ]),
  z.tuple([
    z.literal(NAME),
    z.literal(1),
    count,
    z.tuple([count, count, count, count]),
  ]),
]);
const counts = z.array(count);
const results = z.array(z.union([z.instanceof(Uint8Array), z.null()]));
const digests = z.array(z.union([count, z.null()]));
const clientsFrame = z.tuple([
  z.literal(KIND.clients),
  z.array(z.union([
    z.tuple([client, floor, counts, results, digests, counts, counts]),
    z.tuple([client, floor, counts, results, digests, counts]),
    z.tuple([client, floor, counts, results]),
  ])),
]);
const retiredFrame = z.tuple([
  z.literal(KIND.retired),
  z.array(z.tuple([client, floor])),
]);
const filtersFrame = z.tuple([
  z.literal(KIND.filters),
  z.instanceof(Uint8Array),
]);
const endFrame = z.tuple([z.literal(KIND.end), count, count, count, count]);
const bodyFrame = z.union([
  clientsFrame,
  retiredFrame,
  filtersFrame,
  endFrame,
]);

/** The content of a session section. */
export interface RestoredSessions {
  readonly sessions: Sessions;
  /** Index at which the snapshot was taken. */
  readonly index: LogIndex;
  /**
   * No later entry of the snapshot has changed the machine. Equals `index` if
   * the section does not say more.
   */
  readonly changedIndex: LogIndex;
  /** See `computedBy` of `MachineRunner`. */
  readonly computedBy: readonly MemberId[];
}

/**
 * Checks that a session section is from the snapshot at `index`, and that this
 * release knows all features of the group.
 *
 * @throws {RaftError} `corrupt` or `unsupportedFormat`.
 */
export function assertRestorable(
  { index: found, sessions }: RestoredSessions,
  index: LogIndex,
  known: readonly string[] | undefined,
): void {
  assertKnown(sessions.features, known);
  if (found === index) return;
  throw new RaftError(
    "corrupt",
    `Cannot restore a snapshot at index ${index}: its content is from ` +
      `index ${found}`,
  );
}

/**
 * Checks that this program knows the features that a group uses.
 *
 * @param known The option `features`, or `undefined` if the features do not
 * matter, for example in tools.
 * @throws {RaftError} `unsupportedFormat` if a feature is not in `known`.
 */
export function assertKnown(
  features: readonly string[],
  known: readonly string[] | undefined,
): void {
  const unknown = features.filter((name) => known?.includes(name) === false);
  if (unknown.length === 0) return;
  throw new RaftError(
    "unsupportedFormat",
    `The group uses ${unknown.join(", ")}, which the option \`features\` ` +
      "does not contain. Add the name to the option if this program knows " +
      "the feature. Otherwise, start a later release",
  );
}

/** Yields the frames of the session section of a snapshot at `index`. */
export function* sessionFrames(
  capture: SessionCapture,
  index: LogIndex,
  { changedIndex, computedBy }: {
    /** For a machine with its own disk: the last entry that has changed it. */
    readonly changedIndex: LogIndex | undefined;
    readonly computedBy: readonly MemberId[];
  },
): Generator<Uint8Array, void, undefined> {
  const { limits, clients, retired, features, forgotten } = capture;
  const describesMachine = changedIndex !== undefined || computedBy.length > 0;
  const [version, ...optional] = describesMachine
    ? [MACHINE_VERSION, features, changedIndex ?? index, computedBy]
    : features.length > 0
    ? [FEATURES_VERSION, features]
    : [VERSION];
  const writer = new FrameWriter();
  yield writer.frame([
    NAME,
    version,
    index,
    limitsToArray(limits),
    forgotten === undefined ? null : [
      forgotten.latestStart,
      forgotten.digest,
      forgotten.filters.map(({ names }) => names),
    ],
    ...optional,
  ]);
  for (const { bits } of forgotten?.filters ?? []) {
    for (let from = 0; from < bits.length; from += FRAME_TARGET_BYTES) {
      const part = bits.subarray(from, from + FRAME_TARGET_BYTES);
      yield writer.frame([KIND.filters, part]);
    }
  }
  for (const part of clientParts(capture)) {
    yield writer.frame([KIND.clients, part]);
  }
  const perFrame = Math.floor(
    FRAME_TARGET_BYTES / (MAX_CLIENT_LENGTH + ITEM_OVERHEAD_BYTES),
  );
  for (let from = 0; from < retired.length; from += perFrame) {
    yield writer.frame([KIND.retired, retired.slice(from, from + perFrame)]);
  }
  yield writer.frame([
    KIND.end,
    clients.length,
    retired.length,
    capture.results.length,
    checksumOf(capture),
  ]);
}

type ClientPart = [
  client: string,
  floor: number,
  sequences: number[],
  results: (Uint8Array | null)[],
  digests: (number | null)[],
  origins: number[],
  storedAt: LogIndex[],
];

/** Splits the clients into lists that fill one frame each. */
function* clientParts(
  { clients, results, storedAt }: SessionCapture,
): Generator<ClientPart[], void, undefined> {
  let parts: ClientPart[] = [];
  let bytes = 0;
  let next = 0;
  for (const { client, floor, sequences, slots } of clients) {
    if (bytes >= FRAME_TARGET_BYTES) {
      yield parts;
      parts = [];
      bytes = 0;
    }
    let part: ClientPart = [client, floor, [], [], [], [], []];
    parts.push(part);
    bytes += client.length + ITEM_OVERHEAD_BYTES;
    for (const [at, sequence] of sequences.entries()) {
      if (bytes >= FRAME_TARGET_BYTES && at > 0) {
        yield parts;
        part = [client, floor, [], [], [], [], []];
        parts = [part];
        bytes = client.length + ITEM_OVERHEAD_BYTES;
      }
      const slot = slots[at];
      const result = results[next] ?? null;
      part[2].push(sequence);
      part[3].push(result);
      part[4].push(slot?.digest ?? null);
      part[5].push(slot?.origin ?? 0);
      part[6].push(storedAt[next] ?? 0);
      next += 1;
      bytes += ITEM_OVERHEAD_BYTES + (result?.length ?? 0);
    }
  }
  if (parts.length > 0) {
    yield parts;
  }
}

/**
 * Reads a session section. Afterwards `reader` is at the machine's bytes.
 *
 * @throws {RaftError} `corrupt` if the section is damaged, `unsupportedFormat`
 * if a later version wrote it.
 */
export async function readSessions(
  reader: FrameReader,
): Promise<RestoredSessions> {
  const section = new SectionReader(await reader.next());
  while (!section.take(await reader.next()));
  return section;
}

/** Builds a session table from the frames of a section. */
class SectionReader implements RestoredSessions {
  readonly index: LogIndex;
  readonly changedIndex: LogIndex;
  readonly computedBy: readonly MemberId[];
  readonly sessions: Sessions;
  /** The part of each filter that no frame has provided yet. */
  readonly #missingBits: Uint8Array[] = [];
  /** True if an earlier version wrote the section. */
  readonly #isEarlier: boolean;
  /**
   * Number of results without "stored at" so far. The reader numbers these
   * results and uses the number of a result as its "stored at". No number
   * exceeds `index`, because each result comes from a different log entry.
   */
  #unorderedCount = 0;

  /** Reads the first frame. */
  constructor(content: readonly unknown[]) {
    if (content[0] !== NAME) {
      throw corrupt("it does not begin with a session section");
    }
    const version = Number(content[1]);
    if (
      !Number.isInteger(version) || version < 1 || version > MACHINE_VERSION
    ) {
      throw new RaftError(
        "unsupportedFormat",
        `Cannot restore sessions: their format version is ${version}, ` +
          `expected 1 to ${MACHINE_VERSION}`,
      );
    }
    const [, , index, limits, forgotten = null, features = [], ...machine] =
      parse(header, content);
    const [changedIndex, computedBy = []] = machine;
    this.computedBy = computedBy;
    this.index = index;
    this.changedIndex = changedIndex ?? index;
    this.#isEarlier = version < VERSION;
    this.sessions = restored(() =>
      new Sessions(
        limitsFromArray(limits),
        forgotten === null ? undefined : this.#forgotten(forgotten),
      )
    );
    this.sessions.features = features;
  }

  /** Reads the next frame. Returns true if it is the last one. */
  take(content: readonly unknown[]): boolean {
    const frame = parse(bodyFrame, content);
    switch (frame[0]) {
      case KIND.clients:
        restored(() => frame[1].forEach((part) => this.#addClient(part)));
        return false;
      case KIND.retired:
        restored(() =>
          frame[1].forEach(([client, floor]) =>
            this.sessions.addRetired(client, floor)
          )
        );
        return false;
      case KIND.filters:
        this.#takeBits(frame[1]);
        return false;
      case KIND.end:
        this.#assertEnd(frame);
        return true;
    }
  }

  /**
   * Returns the forgotten clients. Their filters are still empty, because later
   * frames contain the bits.
   */
  #forgotten(
    [latestStart, digest, names]: readonly [number, number, readonly number[]],
  ): ForgottenCapture {
    const filters = names.map((names, position) => {
      const bits = new Uint8Array(filterBytes(position));
      this.#missingBits.push(bits);
      return { names, bits };
    });
    return { latestStart, digest, filters };
  }

  #takeBits(part: Uint8Array): void {
    const missing = this.#missingBits.shift();
    if (missing === undefined || part.length > missing.length) {
      throw corrupt("its filters are longer than the first frame declares");
    }
    missing.set(part);
    if (part.length < missing.length) {
      this.#missingBits.unshift(missing.subarray(part.length));
    }
  }

  #addClient(
    [client, floor, sequences, results, digests, origins, storedAt]: z.infer<
      typeof clientsFrame
    >[1][number],
  ): void {
    this.sessions.addClient(
      client,
      floor,
      sequences.map((sequence, at): RestoredResult => {
        const bytes = ownResult(results[at]);
        return {
          sequence,
          bytes,
          storedAt: bytes === null
            ? 0
            : storedAt?.[at] ?? ++this.#unorderedCount,
          digest: digests?.[at] ?? undefined,
          origin: origins?.[at] ?? 0,
        };
      }),
    );
  }

  #assertEnd(frame: z.infer<typeof endFrame>): void {
    this.sessions.restoreResults();
    const found = [
      KIND.end,
      this.sessions.clientCount,
      this.sessions.retiredCount,
      this.sessions.resultCount,
      this.sessions.checksum({ isEarlier: this.#isEarlier }),
    ];
    if (
      this.#missingBits.length > 0 ||
      found.some((value, at) => value !== frame[at])
    ) throw corrupt(`its end declares ${frame}, but its content is ${found}`);
  }
}

/** Runs a part of the restore. Converts its errors to `corrupt`. */
function restored<T>(work: () => T): T {
  try {
    return work();
  } catch (cause) {
    throw corrupt(cause instanceof Error ? cause.message : "", cause);
  }
}

/**
 * Copies a result. A view of the frame would keep the whole frame in memory.
 */
function ownResult(result: Uint8Array | null | undefined): Uint8Array | null {
  if (result === undefined) {
    throw new Error("Cannot restore a client: a sequence number has no result");
  }
  return result === null ? null : new Uint8Array(result);
}

function parse<T>(schema: z.ZodType<T>, content: readonly unknown[]): T {
  try {
    return schema.parse(content);
  } catch (cause) {
    throw corrupt("a frame of its session section has an invalid shape", cause);
  }
}

function corrupt(what: string, cause?: unknown): RaftError {
  return new RaftError(
    "corrupt",
    `Cannot restore a snapshot: ${what}`,
    cause === undefined ? {} : { cause },
  );
}
