/**
 * The handshake at the start of every connection. The dialler sends a hello,
 * and the acceptor accepts or refuses it. If the hosts use a shared secret, its
 * messages come first, see `secret.ts`.
 *
 * A hello can also just ask for the address of the acceptor, see `resolve.ts`.
 *
 * @module
 */
import { adviseOnQuotes } from "../../src/codec/kinds/secret.ts";
import type { ProtocolRange } from "../../src/codec/minor_release.ts";
import type { Accept, Control, Hello } from "../../src/codec/wire_control.ts";
import {
  decodeControl,
  encodeControlFrame,
  FRAME_KIND,
} from "../../src/codec/wire.ts";
import {
  type ByteChannel,
  checkPeerAddress,
  DialError,
  HandshakeError,
  type RefusalCode,
  type SocketFactory,
} from "./channel.ts";
import { type ByteBudget, type Frame, FrameReader } from "./frame_reader.ts";
import {
  exchangeKeys,
  RecordChannel,
  type SecretChannels,
  WrongSecretError,
} from "./secret.ts";
import { withDeadline } from "./timing.ts";
import { isRaftError } from "../../src/contracts/errors.ts";
import type { TransportIdentity } from "../../src/contracts/transport.ts";
import type { LinkConfig } from "./options.ts";
import { toUtf8Text } from "../../src/util/utf8_text.ts";

/** A connection after a successful handshake. */
export interface OpenedChannel<Response = Accept> {
  readonly channel: ByteChannel;
  readonly reader: FrameReader;
  readonly accept: Response;
}

export interface Dialler {
  readonly sockets: SocketFactory;
  readonly identity: TransportIdentity;
  readonly config: LinkConfig;
  readonly budget: ByteBudget;
  readonly secretChannels: SecretChannels;
}

/** Options of {@linkcode openChannel}. */
export interface OpenOptions {
  readonly purpose: Hello["purpose"];
  readonly signal: AbortSignal;
  /** Called when the connection is open, before the handshake starts. */
  readonly onResponse?: () => void;
}

/**
 * Connects to `address` and completes the handshake within the dial timeout.
 *
 * @throws {DialError} If the peer does not respond.
 * @throws {HandshakeError} If the peer refuses the connection.
 */
export function openChannel(
  dialler: Dialler,
  address: string,
  options: OpenOptions & {
    readonly purpose: "messages" | "snapshot" | "probe";
  },
): Promise<OpenedChannel> {
  const read = (frame: Frame) => readAccept(frame, dialler.config.protocol);
  return dialAndHandshake(dialler, address, { ...options, read });
}

/**
 * Asks the host at `target` for its advertised address. Fails like
 * {@linkcode openChannel}.
 */
export async function askAddress(
  dialler: Dialler,
  target: string,
  signal: AbortSignal,
): Promise<string> {
  const options = { purpose: "address", signal, read: readOwnAddress } as const;
  const { accept, channel, reader } = await dialAndHandshake(
    dialler,
    target,
    options,
  );
  reader.dispose();
  channel.destroy();
  return accept;
}

/** `read` checks the response to the hello, given the underlying channel. */
function dialAndHandshake<Response>(
  dialler: Dialler,
  address: string,
  { onResponse, purpose, read, signal }: OpenOptions & {
    readonly read: (frame: Frame, channel: ByteChannel) => Response;
  },
): Promise<OpenedChannel<Response>> {
  const { sockets, config } = dialler;
  const { clock, dialTimeoutMs: ms } = config;
  const deadline = { clock, ms, outer: signal };
  return withDeadline(deadline, async (limit) => {
    const channel = await sockets.dial(address, limit, purpose === "address");
    onResponse?.();
    const giveUp = () => channel.destroy();
    limit.addEventListener("abort", giveUp);
    try {
      if (limit.aborted) throw limit.reason;
      const [secret] = config.secrets?.() ?? [];
      const proven = secret === undefined
        ? channel
        : await proveSecret(dialler, channel, secret);
      return await greet(dialler, proven, {
        target: address,
        purpose,
        read: (frame) => read(frame, channel),
      });
    } catch (error) {
      channel.destroy();
      throw error;
    } finally {
      limit.removeEventListener("abort", giveUp);
    }
  });
}

/**
 * Proves to the acceptor that this host knows the shared secret. Returns the
 * channel for the hello.
 */
async function proveSecret(
  { budget, secretChannels }: Dialler,
  channel: ByteChannel,
  secret: string,
): Promise<ByteChannel> {
  const reader = new FrameReader(channel, budget);
  try {
    const readResponse = () => nextResponse(reader);
    const ciphers = await exchangeKeys(channel, secret, readResponse);
    const records = new RecordChannel(channel, reader, ciphers);
    return secretChannels.add(records, secret);
  } catch (error) {
    reader.dispose();
    if (!(error instanceof WrongSecretError)) throw error;
    throw new WrongSecretError(error.message + adviseOnQuotes([secret]));
  }
}

async function greet<Response>(
  { identity, config, budget }: Dialler,
  channel: ByteChannel,
  { purpose, read, target }: Pick<Hello, "target" | "purpose"> & {
    readonly read: (frame: Frame) => Response;
  },
): Promise<OpenedChannel<Response>> {
  const hello = encodeControlFrame("hello", {
    protocol: "balsa",
    versions: config.protocol,
    deployment: identity.deployment,
    address: identity.address,
    clientAddress: identity.clientAddress ?? null,
    target,
    purpose,
    storageId: identity.storageId ?? null,
  });
  const reader = new FrameReader(channel, budget);
  try {
    await channel.write(hello);
    const accept = read(await nextResponse(reader));
    reader.maxBytes = config.maxFrameBytes;
    return { channel, reader, accept };
  } catch (error) {
    reader.dispose();
    channel.destroy();
    throw error;
  }
}

/**
 * Reads the next frame from the acceptor.
 *
 * @throws {HandshakeError} If it is a refusal.
 */
async function nextResponse(reader: FrameReader): Promise<Frame> {
  const frame = await reader.next();
  if (frame === null) {
    throw new DialError("the peer closed the connection", {
      refused: false,
    });
  }
  if (frame.kind !== FRAME_KIND.refusal) return frame;
  const { code, message } = decodeControl("refusal", frame.body);
  const Refused = code === "wrongSecret" ? WrongSecretError : HandshakeError;
  throw new Refused(`${code}: ${message}`);
}

function expectResponse<Kind extends "accept" | "address">(
  expected: Kind,
  { kind, body }: Frame,
): Control<Kind> {
  if (kind === FRAME_KIND[expected]) return decodeControl(expected, body);
  throw new HandshakeError(
    `the peer responded with a frame of kind ${kind}`,
  );
}

function readOwnAddress(frame: Frame, channel: ByteChannel): string {
  const { address } = expectResponse("address", frame);
  checkPeerAddress(address);
  const distrust = channel.checkPeer?.(address) ?? null;
  if (distrust === null) return address;
  throw new HandshakeError(distrust);
}

function readAccept(frame: Frame, versions: ProtocolRange): Accept {
  const accept = expectResponse("accept", frame);
  const { version } = accept;
  if (version >= versions.min && version <= versions.max) return accept;
  throw new HandshakeError(
    `wrongVersion: the peer chose version ${version}, expected ${versions.min} to ${versions.max}`,
  );
}

/** The reason for refusing a hello. */
export interface Refusal {
  readonly code: RefusalCode;
  readonly message: string;
}

/**
 * The acceptor's response to a hello. `refusal` is `null` if the hello is
 * accepted.
 */
export interface HandshakeResult {
  readonly frame: Uint8Array;
  readonly refusal: Refusal | null;
}

/** Checks a hello and returns the response. */
export function checkHello(
  hello: Hello,
  identity: TransportIdentity,
  versions: ProtocolRange,
): HandshakeResult {
  const refusal = findRefusal(hello, identity, versions);
  if (refusal !== null) return refuse(refusal);
  if (hello.purpose === "address") {
    const frame = encodeControlFrame("address", { address: identity.address });
    return { frame, refusal: null };
  }
  const version = Math.min(hello.versions.max, versions.max);
  const { clientAddress = null, storageId = null } = identity;
  const accept = { version, clientAddress, storageId };
  return { frame: encodeControlFrame("accept", accept), refusal: null };
}

/** Returns a response that refuses the hello. */
export function refuse(refusal: Refusal): HandshakeResult {
  const frame = encodeControlFrame("refusal", {
    code: refusal.code,
    message: toUtf8Text(refusal.message, 500),
  });
  return { frame, refusal };
}

/**
 * Reads a hello from the first frame.
 *
 * @throws {WrongSecretError} If the dialler uses a shared secret.
 */
export function readHello({ kind, body }: Frame): Hello {
  if (kind === FRAME_KIND.diallerProof) {
    throw new WrongSecretError(
      "The connecting host uses a shared secret, but the accepting host has none",
    );
  }
  // A frame of another kind means that the peer uses another protocol. Replace
  // its body by an empty one, which the parser rejects as malformed.
  return decodeControl(
    "hello",
    kind === FRAME_KIND.hello ? body : body.subarray(0, 0),
  );
}

function findRefusal(
  hello: Hello,
  identity: TransportIdentity,
  versions: ProtocolRange,
): Refusal | null {
  if (
    hello.versions.max < versions.min || hello.versions.min > versions.max
  ) {
    return {
      code: "wrongVersion",
      message:
        `${hello.address} supports versions ${hello.versions.min} to ${hello.versions.max}, ${identity.address} supports ${versions.min} to ${versions.max}. Upgrade all members by one minor release of Balsa at a time`,
    };
  }
  if (hello.deployment !== identity.deployment) {
    return {
      code: "wrongDeployment",
      message:
        `${hello.address} belongs to "${hello.deployment}", ${identity.address} to "${identity.deployment}"`,
    };
  }
  // An address query may reach any host, including the dialler itself.
  if (hello.purpose === "address") return null;
  if (hello.target !== identity.address) {
    return {
      code: "wrongTarget",
      message:
        `${hello.address} tried to connect to ${hello.target}, but this host is ${identity.address}`,
    };
  }
  if (hello.address === identity.address) {
    return {
      code: "wrongTarget",
      message: `Both ends have the address ${identity.address}`,
    };
  }
  return null;
}

/** Returns the refusal for an error that the peer has caused. */
export function toRefusal(error: unknown): Refusal | undefined {
  if (error instanceof WrongSecretError) return error;
  if (!isRaftError(error)) return undefined;
  const { code, message } = error;
  if (code === "unsupportedFormat") return { code: "wrongVersion", message };
  const isViolation = code === "malformedFrame" || code === "frameTooLarge";
  return isViolation ? { code, message } : undefined;
}
