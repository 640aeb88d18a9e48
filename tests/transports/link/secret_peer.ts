/**
 * Peers that know a shared secret and send raw bytes. They follow the
 * description in `transports/link/secret.ts`, and use none of its functions.
 */
import { Buffer } from "node:buffer";
import { createHmac, randomBytes } from "node:crypto";
import type { RawPeer } from "../../../src/testing/suites/transport_host.ts";
import { FRAME_KIND } from "../../../src/codec/wire.ts";
import { leave, openStream } from "../http/http_peer.ts";
import { encodeHello } from "../tcp/tcp_peer.ts";
import { RawSocket } from "../../support/raw_sockets.ts";

/** The secret of all hosts in the tests, unless a test says otherwise. */
export const SECRET = "a shared secret with 32 bytes or more";

/** Length of the acceptor's proof, a frame with 64 bytes. */
const RESPONSE_BYTES = 69;
/** Length of a record without its payload. */
const RECORD_OVERHEAD_BYTES = 37;

/** The dialler's end of a connection with a shared secret. */
export class SecretDialler {
  /** The first frame of the connection. */
  readonly proof: Uint8Array;
  readonly #secret: string;
  readonly #nonce: Uint8Array = randomBytes(32);
  #key: Uint8Array = new Uint8Array(0);
  #sentCount = 0;

  constructor(secret: string = SECRET) {
    this.#secret = secret;
    const proof = mac(secret, "balsa/1 dialler", this.#nonce);
    this.proof = frameOf(4, this.#nonce, proof);
  }

  /** Calculates the key from the frame with the acceptor's proof. */
  finish(response: Uint8Array): void {
    const nonces = Buffer.concat([this.#nonce, response.subarray(5, 37)]);
    const proof = mac(this.#secret, "balsa/1 acceptor", nonces);
    if (!Buffer.from(response.subarray(37)).equals(proof)) {
      throw new Error("Cannot complete the handshake: the proof is wrong");
    }
    this.#key = mac(this.#secret, "balsa/1 to acceptor", nonces);
  }

  /** Returns the next record. */
  record(payload: Uint8Array): Uint8Array {
    const number = Buffer.alloc(8);
    number.writeUInt32BE(this.#sentCount++, 4);
    return frameOf(6, mac(this.#key, number, payload), payload);
  }
}

function mac(
  key: string | Uint8Array,
  label: string | Uint8Array,
  data: Uint8Array,
): Uint8Array {
  return createHmac("sha256", key).update(label).update(data).digest();
}

function frameOf(
  kind: number,
  head: Uint8Array,
  rest: Uint8Array,
): Uint8Array {
  const header = Buffer.alloc(5);
  header.writeUInt32BE(1 + head.length + rest.length);
  header[4] = kind;
  return Buffer.concat([header, head, rest]);
}

/** Connects over TCP, and proves that the peer knows the secret. */
export async function connectWithSecret(
  target: string,
): Promise<{ socket: RawSocket; dialler: SecretDialler }> {
  const socket = await RawSocket.open(target);
  const dialler = new SecretDialler();
  socket.write(dialler.proof);
  dialler.finish(await socket.read(RESPONSE_BYTES));
  return { socket, dialler };
}

/**
 * Completes a handshake over TCP, sends bytes in a record and waits until the
 * host disconnects.
 */
export async function actRawWithSecret(peer: RawPeer): Promise<void> {
  const { socket, dialler } = await connectWithSecret(peer.target);
  socket.write(dialler.record(encodeHello(peer)));
  const kindAt = RESPONSE_BYTES + RECORD_OVERHEAD_BYTES + 4;
  const answer = await socket.read(kindAt + 1);
  if (answer[kindAt] !== FRAME_KIND.accept) {
    await socket.destroy();
    throw new Error("Cannot complete the handshake: it was refused");
  }
  socket.write(dialler.record(peer.bytes));
  await socket.closed();
}

/** Does the same as {@linkcode actRawWithSecret} over HTTP/2. */
export async function actRawWithSecretOverHttp(peer: RawPeer): Promise<void> {
  const { session, stream, closed } = openStream(peer.target);
  const dialler = new SecretDialler();
  let received = Buffer.alloc(0);
  stream.on("data", (chunk: Uint8Array) => {
    const isProven = received.length >= RESPONSE_BYTES;
    received = Buffer.concat([received, chunk]);
    if (isProven || received.length < RESPONSE_BYTES) return;
    dialler.finish(received.subarray(0, RESPONSE_BYTES));
    stream.write(dialler.record(encodeHello(peer)));
    stream.write(dialler.record(peer.bytes));
  });
  stream.write(dialler.proof);
  await closed;
  await leave(session);
}
