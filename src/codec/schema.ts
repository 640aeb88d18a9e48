/**
 * Zod schemas for configurations and for data from the network. The module
 * exports only `parse…` functions, never the schemas.
 *
 * @module
 */
import * as z from "zod/mini";
import { $ZodError } from "zod/v4/core";
import type { ConfChange, ConfState } from "../core/types.ts";
import { messageOf } from "../contracts/errors.ts";
import { parseWith } from "./parse.ts";

const MAX_MEMBERS = 1_000;
/** The highest `clusterId` of a configuration. */
const MAX_CLUSTER_ID = 2 ** 32 - 1;

const id = z.int().check(z.minimum(1));
const ids = z.array(id).check(z.maxLength(MAX_MEMBERS));
const address = z.string().check(z.minLength(1), z.maxLength(512));

const storageId = z.string().check(z.minLength(1), z.maxLength(128));

const stepType = z.enum([
  "addVoter",
  "addLearner",
  "addStaging",
  "addWitness",
  "remove",
  "update",
]);

const confStep = z.union([
  z.tuple([stepType, id]),
  z.tuple([stepType, id, address]),
  z.tuple([z.literal("register"), id, storageId]),
]);

const confChange = z.tuple([
  z.enum(["auto", "simple", "implicit", "explicit"]),
  z.array(confStep).check(z.maxLength(MAX_MEMBERS)),
]);

/** 0 means that the cluster id is unknown. */
const clusterId = z.int().check(z.minimum(0), z.maximum(MAX_CLUSTER_ID));

const confState = z.tuple([
  ids,
  ids,
  ids,
  ids,
  ids,
  z.boolean(),
  z.array(id).check(z.maxLength(1_000_000)),
  z.array(z.tuple([id, address])).check(z.maxLength(2 * MAX_MEMBERS)),
  z.int().check(z.minimum(0)),
  ids,
  z.array(z.tuple([id, storageId])).check(z.maxLength(2 * MAX_MEMBERS)),
  z.optional(clusterId),
  // Above 0 only after a restore from a backup.
  z.optional(z.int().check(z.minimum(0))),
  z.optional(z.array(address).check(z.minLength(1), z.maxLength(MAX_MEMBERS))),
]);

/** Validates the id of a data directory. */
export function parseStorageId(input: unknown): string {
  return parseWith(storageId, input);
}

/** Validates a decoded membership change. */
export function parseConfChange(input: unknown): ConfChange {
  const [transition, steps] = parseWith(confChange, input);
  return {
    transition,
    steps: steps.map(([type, member, text]) => {
      if (text === undefined) return { type, id: member };
      return type === "register"
        ? { type, id: member, storageId: text }
        : { type, id: member, address: text };
    }),
  };
}

/**
 * All configurations share one empty list, because a host can have thousands of
 * configurations.
 */
const NO_MEMBERS: readonly number[] = [];

function shared(ids: readonly number[]): readonly number[] {
  return ids.length === 0 ? NO_MEMBERS : ids;
}

/** Validates a decoded configuration. */
export function parseConfState(input: unknown): ConfState {
  const [
    voters,
    votersOutgoing,
    learners,
    learnersNext,
    witnesses,
    autoLeave,
    removed,
    addresses,
    version,
    staging,
    storageIds,
    clusterId = 0,
    restoredThrough = 0,
    removedAddresses,
  ] = parseWith(confState, input);
  return {
    version,
    voters,
    votersOutgoing: shared(votersOutgoing),
    learners: shared(learners),
    learnersNext: shared(learnersNext),
    staging: shared(staging),
    witnesses: shared(witnesses),
    autoLeave,
    removed: shared(removed),
    addresses: addresses.map(([member, at]) => ({ id: member, address: at })),
    storageIds: storageIds.map(([member, text]) => ({
      id: member,
      storageId: text,
    })),
    clusterId,
    ...(restoredThrough === 0 ? {} : { restoredThrough }),
    ...(removedAddresses === undefined ? {} : { removedAddresses }),
  };
}

/** Maximum number of envelopes in a frame. */
export const MAX_FRAME_ENVELOPES = 16_384;
/**
 * Maximum number of entries in one `appendEntries`. An empty entry counts as 32
 * bytes, so this is sufficient for 8 MiB.
 */
export const MAX_MESSAGE_ENTRIES = 262_144;
/** Maximum number of commands in one `propose`. */
export const MAX_MESSAGE_COMMANDS = 65_536;
/** Maximum size of a request between two hosts, and of its response. */
export const MAX_HOST_MESSAGE_BYTES: number = 1 << 20;

/** Type code, term and payload of each entry, in a flat list. */
export type WireEntries = readonly (number | Uint8Array)[];

const natural = z.int().check(z.minimum(0));
const flag = z.boolean();
const bytes = z.instanceof(Uint8Array);
const bytesList = z.array(bytes).check(z.maxLength(MAX_MESSAGE_COMMANDS));

/**
 * Checks the whole list at once, which takes 0.03 µs per entry. A schema for
 * each entry would take 0.3 µs, more than all other processing of an entry.
 */
const entryList = z.custom<WireEntries>(isEntryList, "not a list of entries");

/** An encoded membership change, the expected version, and the `force` flag. */
export type WireChange = readonly [Uint8Array, number | null, boolean];

const proposedChange: z.ZodMiniType<WireChange | null> = z.nullable(z.tuple([
  bytes,
  z.nullable(natural),
  flag,
]));

/**
 * Validates an id in a message. Like the other parsers on the hot path, it
 * checks by hand, which is ten times faster, and uses the schema only to build
 * the error.
 */
export function parseId(input: unknown): number {
  return isNatural(input) && input > 0 ? input : parseWith(id, input);
}

/** Validates an item of a message: a whole number of at least 0. */
export function parseNatural(input: unknown): number {
  return isNatural(input) ? input : parseWith(natural, input);
}

function isNatural(input: unknown): input is number {
  return Number.isSafeInteger(input) && Number(input) >= 0;
}

/** Validates an item of a message: a boolean. */
export function parseFlag(input: unknown): boolean {
  return typeof input === "boolean" ? input : parseWith(flag, input);
}

/** Validates an item of a message: a list of commands. */
export function parseBytesList(input: unknown): readonly Uint8Array[] {
  return parseWith(bytesList, input);
}

/** Validates an item of a message: the entries of an `appendEntries`. */
export function parseEntryList(input: unknown): WireEntries {
  return isEntryList(input) ? input : parseWith(entryList, input);
}

/** Validates an item of a message: a proposed membership change. */
export function parseProposedChange(input: unknown): WireChange | null {
  return input === null ? null : parseWith(proposedChange, input);
}

/** Validates an item of a message: the cluster id, or 0. */
export function parseClusterId(input: unknown): number {
  return isNatural(input) && input <= MAX_CLUSTER_ID
    ? input
    : parseWith(clusterId, input);
}

const frameItems = z.custom<readonly unknown[][]>(
  isFrameItems,
  "not a list of messages",
);

/** Validates the outermost array of a frame of messages. */
export function parseFrameItems(input: unknown): readonly unknown[][] {
  return isFrameItems(input) ? input : parseWith(frameItems, input);
}

/** Checks only the outermost array. Its items are checked separately. */
function isFrameItems(value: unknown): value is readonly unknown[][] {
  return Array.isArray(value) && value.length <= MAX_FRAME_ENVELOPES &&
    value.every(Array.isArray);
}

function isEntryList(value: unknown): value is WireEntries {
  if (!Array.isArray(value) || value.length % 3 !== 0) return false;
  if (value.length > 3 * MAX_MESSAGE_ENTRIES) return false;
  let previousTerm = 1;
  for (let i = 0; i < value.length; i += 3) {
    const term: unknown = value[i + 1];
    if (typeof value[i] !== "number") return false;
    // Terms never decrease along a log (thesis §3.5).
    if (!Number.isSafeInteger(term) || Number(term) < previousTerm) {
      return false;
    }
    previousTerm = Number(term);
    if (!(value[i + 2] instanceof Uint8Array)) return false;
  }
  return true;
}

/**
 * The first frame of the host that opens a connection. Its format is the same
 * in all versions.
 */
export interface Hello {
  /** Protocol versions that the dialler supports, both ends inclusive. */
  readonly versions: ProtocolRange;
  readonly deployment: string;
  /** The address at which other hosts reach the dialler. */
  readonly address: string;
  /** The address at which clients reach the dialler, or `null` if unknown. */
  readonly clientAddress: string | null;
  /** The address that the dialler wants to reach. */
  readonly target: string;
  /**
   * Purpose of the connection. With `address`, the dialler asks which host
   * listens at `target`, which is an IP address with a port.
   */
  readonly purpose: "messages" | "snapshot" | "address";
  /** Id of the dialler's data directory, or `null` if unknown. */
  readonly storageId: string | null;
}

/** A range of protocol versions, both ends inclusive. */
export interface ProtocolRange {
  readonly min: number;
  readonly max: number;
}

/** The response of a host that accepts a connection. */
export interface Accept {
  /** The protocol version of this connection. */
  readonly version: number;
  readonly clientAddress: string | null;
  /** Id of the acceptor's data directory, or `null` if unknown. */
  readonly storageId: string | null;
}

/** The response of a host that refuses a connection. */
export interface HelloRefusal {
  readonly code: string;
  readonly message: string;
}

/** The first frame of a snapshot transfer. */
export interface SnapshotStart {
  readonly group: number;
  /** The leader that sends the snapshot. */
  readonly from: number;
  readonly to: number;
  /** The leader's term. */
  readonly term: number;
  readonly meta: {
    readonly index: number;
    readonly term: number;
    readonly conf: ConfState;
  };
  /**
   * Identifies the exact bytes of the snapshot. `undefined` if the sender
   * provides no token.
   */
  readonly token: string | undefined;
  /** Size of the data in bytes. `undefined` if the sender did not send it. */
  readonly bytes: number | undefined;
}

/** First item of a hello. Shows that the dialler uses Balsa's protocol. */
const HELLO_MAGIC = "balsa";

const PURPOSES = ["messages", "snapshot", "address"] as const;
const shortText = z.string().check(z.maxLength(512));
const version = z.int().check(z.minimum(1), z.maximum(0xffff));

// Later versions may append items to these arrays. Additional items are ignored
// (H136).
const hello = z.tuple([
  z.literal(HELLO_MAGIC),
  version,
  version,
  z.string().check(z.minLength(1), z.maxLength(512)),
  address,
  z.nullable(address),
  address,
  z.int().check(z.minimum(0), z.maximum(PURPOSES.length - 1)),
  z.nullable(storageId),
], z.unknown());
const accept = z.tuple([
  version,
  z.nullable(address),
  z.nullable(storageId),
], z.unknown());
const ownAddress = z.tuple([address], z.unknown());
const refusal = z.tuple([shortText, shortText], z.unknown());
const crc = z.int().check(z.minimum(0), z.maximum(0xffff_ffff));
const snapshotToken = z.string().check(z.minLength(1), z.maxLength(512));
const snapshotStart = z.tuple([
  ...[id, id, id, id, id, id] as const,
  z.unknown(),
  z.nullable(snapshotToken),
  z.nullable(natural),
]);
const snapshotChunk = z.tuple([natural, bytes, crc]);
const snapshotEnd = z.tuple([natural, crc]);
const snapshotAck = z.tuple([z.boolean(), shortText]);

/** Converts a hello to an array. The inverse of {@linkcode parseHello}. */
export function helloToArray(value: Hello): unknown[] {
  return [
    HELLO_MAGIC,
    value.versions.min,
    value.versions.max,
    value.deployment,
    value.address,
    value.clientAddress,
    value.target,
    PURPOSES.indexOf(value.purpose),
    value.storageId,
  ];
}

/** Validates a decoded hello. */
export function parseHello(input: unknown): Hello {
  const [
    ,
    min,
    max,
    deployment,
    from,
    clientAddress,
    target,
    purpose,
    disk,
  ] = parseWith(hello, input);
  if (min > max) throw new Error("Cannot decode a hello: empty version range");
  return {
    versions: { min, max },
    deployment,
    address: from,
    clientAddress,
    target,
    purpose: PURPOSES[purpose] ?? "messages",
    storageId: disk,
  };
}

/** The inverse of {@linkcode parseAccept}. */
export function acceptToArray(value: Accept): unknown[] {
  const { clientAddress, storageId, version } = value;
  return [version, clientAddress, storageId];
}

/** Validates a decoded {@linkcode Accept}. */
export function parseAccept(input: unknown): Accept {
  const [chosen, clientAddress, disk] = parseWith(accept, input);
  return {
    version: chosen,
    clientAddress,
    storageId: disk,
  };
}

/** Validates the response to a hello with the purpose `address`. */
export function parseOwnAddress(input: unknown): string {
  return parseWith(ownAddress, input)[0];
}

/** Validates a decoded {@linkcode HelloRefusal}. */
export function parseRefusal(input: unknown): HelloRefusal {
  const [code, message] = parseWith(refusal, input);
  return { code, message };
}

/** Validates the start of a snapshot transfer. */
export function parseSnapshotStart(input: unknown): SnapshotStart {
  const [group, from, to, term, index, snapshotTerm, conf, token, bytes] =
    parseWith(snapshotStart, input);
  const meta = { index, term: snapshotTerm, conf: parseConfState(conf) };
  const data = { token: token ?? undefined, bytes: bytes ?? undefined };
  return { group, from, to, term, meta, ...data };
}

/** Validates the offset from which a receiver wants to get a snapshot. */
export function parseSnapshotWanted(input: unknown): number {
  return parseWith(natural, input);
}

/**
 * Validates a chunk of a snapshot: offset, bytes, and the CRC-32 of everything
 * sent in this transfer, including this chunk.
 */
export function parseSnapshotChunk(
  input: unknown,
): readonly [number, Uint8Array, number] {
  return parseWith(snapshotChunk, input);
}

/** Validates the end of a snapshot: length and CRC-32 of the transfer. */
export function parseSnapshotEnd(input: unknown): readonly [number, number] {
  return parseWith(snapshotEnd, input);
}

/**
 * Validates the response to a snapshot: whether it was accepted, and the reason
 * if not.
 */
export function parseSnapshotAck(input: unknown): readonly [boolean, string] {
  return parseWith(snapshotAck, input);
}

/** Describes a failed check in one short line. */
export function describeSchemaError(error: unknown): string {
  if (error instanceof $ZodError) {
    const issue = error.issues[0];
    if (issue !== undefined) {
      return `${issue.message} at [${issue.path.join(".")}]`;
    }
  }
  return messageOf(error);
}
