/**
 * Checks which deployment owns the data, and fences off previous writers.
 *
 * @module
 */
import { randomId } from "../common/options.ts";
import { crc32 } from "../../src/codec/checksum.ts";
import { actionError, RaftError } from "../../src/contracts/errors.ts";
import {
  getSafeU64,
  isSameBytes,
  joinBytes,
  setU64,
  startsWith,
  viewOf,
} from "../../src/util/bytes.ts";
import { corruption, fencedError, nameRow } from "./errors.ts";
import { failed } from "../common/errors.ts";
import {
  EPOCH_KEY,
  FIRST_KEY,
  IDENTITY_KEY,
  LAST_KEY,
  MAX_KEY_BYTES,
  STATE_RANGE,
} from "./keys.ts";
import type { KvGuard, OrderedKv, RowSet } from "./ordered_kv.ts";
import { RowCodec } from "./rows.ts";

/** The version of keys and values that this release writes. */
export const FORMAT_VERSION = 1;

const MAGIC = new TextEncoder().encode("BALSAKVS");
const STORAGE_ID_BYTES = 16;
const HEAD_BYTES = MAGIC.length + 4 + STORAGE_ID_BYTES;

/** The result of taking ownership of the data. */
export interface DataOwnership {
  /** 32 lower-case hexadecimal digits. */
  readonly storageId: string;
  /** The codec for every row except the identity. */
  readonly codec: RowCodec;
  /** How many times the data has been opened, including this time. */
  readonly epoch: number;
  /**
   * Fencing condition of every commit. Fails once another process opens the
   * data.
   */
  readonly guard: KvGuard;
}

/** The expected owner of the data. */
export interface Claim {
  readonly deployment: string;
  /** The storage id for an empty storage; `undefined` for a random one. */
  readonly storageId: string | undefined;
}

/**
 * Checks the identity and increments the epoch, which fences off any previous
 * owner. An empty database gets a new identity. Another deployment's database
 * is taken over if it has no groups. If the call rejects, all groups are
 * unchanged.
 *
 * @throws {RaftError} `identityMismatch`, `corrupt`, `unsupportedFormat`, or
 * `locked` if another process opened the data at the same time.
 */
export async function takeOwnership(
  kv: OrderedKv,
  claim: Claim,
): Promise<DataOwnership> {
  requireLimits(kv);
  const stored = await kv.get(IDENTITY_KEY);
  if (stored === undefined) return await initialize(kv, claim);
  const { deployment, storageId } = decodeIdentity(kv.name, stored);
  const isForeign = deployment !== claim.deployment;
  if (isForeign) await requireUnused(kv, deployment, claim);
  const codec = new RowCodec(kv.name, crc32(storageId));
  const epoch = await kv.get(EPOCH_KEY);
  const before = codec.body(EPOCH_KEY, epoch);
  const number = codec.parse(EPOCH_KEY, () => getSafeU64(viewOf(before), 0));
  const raised = codec.set(EPOCH_KEY, encodeEpoch(number + 1));
  await kv.commit([raised], { key: EPOCH_KEY, value: epoch });
  const guard = { key: EPOCH_KEY, value: raised.value };
  if (isForeign) {
    // Check again: the previous owner may have created a group before it was
    // fenced off.
    await requireUnused(kv, deployment, claim);
    const identity = identityRow(kv, storageId, claim);
    await kv.commit([identity], guard);
  }
  return { storageId: storageId.toHex(), epoch: number + 1, codec, guard };
}

/** Returns the deployment that owns the data, or `undefined` if there is none. */
export async function readDeployment(
  kv: OrderedKv,
): Promise<string | undefined> {
  const stored = await kv.get(IDENTITY_KEY);
  return stored && decodeIdentity(kv.name, stored).deployment;
}

/**
 * Checks that no other process has opened the data after this one.
 *
 * @throws {RaftError} `locked` if one has, or `storageFailed`.
 */
export async function confirmOwnership(
  kv: OrderedKv,
  { guard }: DataOwnership,
): Promise<void> {
  const epoch = await kv.get(guard.key).catch((error) => {
    throw failed(`read "${kv.name}"`, error);
  });
  if (!isSameBytes(epoch, guard.value)) throw fencedError(kv.name);
}

/**
 * Another deployment's data may be taken over only if it has no groups, as
 * after a failed start.
 */
async function requireUnused(
  kv: OrderedKv,
  owner: string,
  { deployment }: Claim,
): Promise<void> {
  const range = { start: STATE_RANGE.start, end: LAST_KEY, limit: 1 };
  for await (const _ of kv.list(range)) {
    throw actionError(
      "identityMismatch",
      `Cannot open "${kv.name}"`,
      `it belongs to deployment "${owner}", expected "${deployment}"`,
      { file: kv.name },
    );
  }
}

/** Writes an identity and epoch 1 to an empty engine. */
async function initialize(kv: OrderedKv, claim: Claim): Promise<DataOwnership> {
  const range = { start: FIRST_KEY, end: LAST_KEY, limit: 1 };
  for await (const [key] of kv.list(range)) {
    const row = nameRow(kv.name, key);
    throw corruption(
      kv.name,
      IDENTITY_KEY,
      `it is missing, but there is a row "${row}"`,
    );
  }
  const storageId = Uint8Array.fromHex(claim.storageId ?? randomId());
  const identity = identityRow(kv, storageId, claim);
  const codec = new RowCodec(kv.name, crc32(storageId));
  const epoch = codec.set(EPOCH_KEY, encodeEpoch(1));
  await kv.commit([identity, epoch], { key: IDENTITY_KEY, value: undefined });
  const guard = { key: EPOCH_KEY, value: epoch.value };
  return { storageId: storageId.toHex(), epoch: 1, codec, guard };
}

function encodeEpoch(number: number): Uint8Array {
  const body = new Uint8Array(8);
  setU64(viewOf(body), 0, number);
  return body;
}

function identityRow(
  { name }: OrderedKv,
  storageId: Uint8Array,
  { deployment }: Claim,
): RowSet {
  const version = new Uint8Array(4);
  viewOf(version).setUint32(0, FORMAT_VERSION, true);
  const text = new TextEncoder().encode(deployment);
  const body = joinBytes([MAGIC, version, storageId, text]);
  return new RowCodec(name, 0).set(IDENTITY_KEY, body);
}

function decodeIdentity(
  name: string,
  value: Uint8Array,
): { readonly storageId: Uint8Array; readonly deployment: string } {
  const body = new RowCodec(name, 0).body(IDENTITY_KEY, value);
  if (
    body.length < MAGIC.length + 4 ||
    !startsWith(body, MAGIC)
  ) {
    throw corruption(name, IDENTITY_KEY, "it is not the identity of a storage");
  }
  const version = viewOf(body).getUint32(MAGIC.length, true);
  if (version !== FORMAT_VERSION) {
    throw new RaftError(
      "unsupportedFormat",
      `Cannot read "${name}": its version is ${version}, expected ${FORMAT_VERSION}`,
      { file: nameRow(name, IDENTITY_KEY), offset: MAGIC.length },
    );
  }
  if (body.length < HEAD_BYTES) {
    throw corruption(
      name,
      IDENTITY_KEY,
      `it has ${body.length} bytes, expected at least ${HEAD_BYTES}`,
    );
  }
  return {
    storageId: body.slice(MAGIC.length + 4, HEAD_BYTES),
    deployment: new TextDecoder().decode(body.subarray(HEAD_BYTES)),
  };
}

/** Checks that the limits of the engine are large enough for the format. */
function requireLimits({ name, limits }: OrderedKv): void {
  const wanted: readonly (readonly [string, number, number])[] = [
    ["keyBytes", limits.keyBytes, MAX_KEY_BYTES],
    ["valueBytes", limits.valueBytes, 256],
    ["batchBytes", limits.batchBytes, 4 * limits.valueBytes],
    ["batchOps", limits.batchOps, 8],
  ];
  for (const [what, value, least] of wanted) {
    if (value >= least) continue;
    throw new RangeError(
      `Cannot use "${name}" for a storage: its limit ${what} is ${value}, expected at least ${least}`,
    );
  }
}
