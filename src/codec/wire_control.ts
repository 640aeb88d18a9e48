/**
 * The schemas of the frames that manage a connection: its handshake, its pings,
 * and the transfer of a snapshot.
 *
 * @module
 */
import * as z from "zod/mini";
import { address, id, natural, storageId } from "./schema.ts";
import { struct } from "./struct.ts";
import { bytes, snapshotMeta } from "./wire_messages.ts";

const text = z.string().check(z.maxLength(512));
const name = text.check(z.minLength(1));
const version = id.check(z.maximum(0xffff));

/** The content of each kind of frame. Fields must not be reordered. */
export const CONTROL_FRAMES = {
  /** The first frame of the host that opens a connection. */
  hello: struct({
    protocol: z.literal("balsa"),
    /** The versions that the dialler supports, both ends inclusive. */
    versions: struct({ min: version, max: version })
      .check(z.refine(({ min, max }) => min <= max, "Expected a version")),
    deployment: name,
    /** The address at which other hosts reach the dialler. */
    address,
    /** The address at which clients reach the dialler, or `null` if unknown. */
    clientAddress: z.nullable(address),
    /** The address that the dialler wants to reach. */
    target: address,
    /** If this is "address", `target` is an IP address and a port. */
    purpose: z.enum(["messages", "snapshot", "address", "probe"]),
    /** Id of the dialler's data directory, or `null` if unknown. */
    storageId: z.nullable(storageId),
  }),
  /** Accepts a hello, and chooses the version of the connection. */
  accept: struct({
    version,
    clientAddress: z.nullable(address),
    storageId: z.nullable(storageId),
  }),
  refusal: struct({ code: text, message: text }),
  /** Replaces `accept` if the dialler only asks for the acceptor's address. */
  address: struct({ address }),

  /** The number of bytes in the dialler's earlier messages and padding. */
  ping: natural,
  /** Echoes the latest ping, and so confirms that these bytes have arrived. */
  pong: natural,

  /** Announces a snapshot. `SnapshotTransfer` explains the fields. */
  snapshotStart: struct({
    group: id,
    from: id,
    to: id,
    term: id,
    meta: snapshotMeta.check(z.refine(
      ({ index, term }) => index > 0 && term > 0,
      "Expected a snapshot of at least one entry",
    )),
    token: z.optional(name),
    bytes: z.optional(natural),
  }),
  /** Asks for the data from this offset on. */
  snapshotWanted: struct({ offset: natural }),
  snapshotChunk: struct({ offset: natural, bytes }),
  snapshotEnd: struct({ length: natural }),
  /** `reason` explains why the snapshot was not accepted. */
  snapshotAck: struct({ isAccepted: z.boolean(), reason: text }),
};

export type ControlKind = keyof typeof CONTROL_FRAMES;

/** The content of a frame of this kind. */
export type Control<Kind extends ControlKind> = Readonly<
  z.output<typeof CONTROL_FRAMES[Kind]>
>;

export type Hello = Control<"hello">;
export type Accept = Control<"accept">;
