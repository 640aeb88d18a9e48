/**
 * A minimal TLS 1.3 peer (RFC 8446) that presents any bytes as its certificates
 * and signs with any key, which the runtimes refuse to do. It verifies nothing,
 * and supports only X25519, AES-128-GCM and P-256.
 */
import { x25519 } from "@noble/curves/ed25519.js";
import { Buffer } from "node:buffer";
import {
  createCipheriv,
  createDecipheriv,
  createHash,
  createHmac,
  type KeyObject,
  randomBytes,
  sign,
} from "node:crypto";
import type { Socket } from "node:net";

/** Certificates in DER, and the key that signs the handshake. */
export interface Identity {
  readonly chain: readonly Buffer[];
  readonly key: KeyObject;
}

const RECORD = { alert: 21, handshake: 22, data: 23 };
const MESSAGE = {
  clientHello: 1,
  serverHello: 2,
  extensions: 8,
  certificate: 11,
  verify: 15,
  finished: 20,
  hash: 254,
};
const EXTENSION = { groups: 10, schemes: 13, alpn: 16, versions: 43, key: 51 };
const hex = (text: string) => Buffer.from(text, "hex");
const TLS_1_2 = hex("0303");
const TLS_1_3 = hex("0304");
const AES_128_GCM = hex("1301");
const ECDSA_P256 = hex("0403");
const X25519 = hex("001d");
/** The group and length that precede an X25519 key. */
const SHARE_HEAD = hex("001d0020");
const NO_COMPRESSION = hex("00");
const TAG_BYTES = 16;

const join = (...parts: Uint8Array[]) => Buffer.concat(parts);
const hash = (...parts: Uint8Array[]) =>
  createHash("sha256").update(join(...parts)).digest();
const hmac = (key: Uint8Array, ...parts: Uint8Array[]) =>
  createHmac("sha256", key).update(join(...parts)).digest();

function uint(width: number, value: number): Buffer {
  const bytes = Buffer.alloc(width);
  bytes.writeUIntBE(value, 0, width);
  return bytes;
}

function vector(width: number, ...parts: Uint8Array[]): Buffer {
  return join(uint(width, join(...parts).length), ...parts);
}

function extension(type: number, body: Buffer): Buffer {
  return join(uint(2, type), vector(2, body));
}

/** HKDF-Expand-Label, for at most one block. */
function expand(secret: Buffer, label: string, size = 32, context = join()) {
  const name = vector(1, Buffer.from(`tls13 ${label}`));
  return hmac(secret, uint(2, size), name, vector(1, context), uint(1, 1))
    .subarray(0, size);
}

/** The keys of one direction. */
interface Traffic {
  readonly secret: Buffer;
  sequence: number;
}

function nextCipher(traffic: Traffic) {
  const iv = expand(traffic.secret, "iv", 12);
  iv.writeInt32BE(iv.readInt32BE(8) ^ traffic.sequence++, 8);
  return ["aes-128-gcm", expand(traffic.secret, "key", 16), iv] as const;
}

/** One end of a connection. Reads reject once the other end has given up. */
export class TlsPeer {
  readonly #socket: Socket;
  readonly #chunks: AsyncIterator<Buffer>;
  readonly #pair = x25519.keygen();
  readonly #share = join(SHARE_HEAD, this.#pair.publicKey);
  readonly #transcript: Buffer[] = [];
  #secret = hmac(Buffer.alloc(32), Buffer.alloc(32));
  #input = join();
  #messages = join();
  #reading: Traffic | undefined;
  #writing: Traffic | undefined;

  constructor(socket: Socket) {
    this.#socket = socket.setNoDelay(true).on("error", () => {});
    this.#chunks = socket[Symbol.asyncIterator]();
  }

  /** Runs the handshake as the server. */
  async accept(identity: Identity): Promise<void> {
    let hello = await this.#receive(MESSAGE.clientHello);
    const sessionId = hello.subarray(34, 35 + hello.readUInt8(34));
    const respond = (random: Buffer, share: Buffer) =>
      this.#send(
        MESSAGE.serverHello,
        join(TLS_1_2, random, sessionId, AES_128_GCM, NO_COMPRESSION),
        vector(
          2,
          extension(EXTENSION.versions, TLS_1_3),
          extension(EXTENSION.key, share),
        ),
      );
    if (!hello.includes(SHARE_HEAD)) {
      const digest = hash(...this.#transcript.splice(0));
      this.#transcript.push(uint(1, MESSAGE.hash), vector(3, digest));
      respond(hash(Buffer.from("HelloRetryRequest")), X25519);
      hello = await this.#receive(MESSAGE.clientHello);
    }
    respond(randomBytes(32), this.#share);
    const [client, server] = this.#derive("hs", this.#agree(hello));
    [this.#reading, this.#writing] = [client, server];
    // Bun's client of HTTP/2 requires that the server confirms the protocol.
    const h2 = extension(
      EXTENSION.alpn,
      vector(2, vector(1, Buffer.from("h2"))),
    );
    this.#send(
      MESSAGE.extensions,
      vector(2, ...hello.includes(h2) ? [h2] : []),
    );
    this.#authenticate("server", identity, server);
    const next = this.#derive("ap");
    await this.#receive(MESSAGE.finished);
    [this.#reading, this.#writing] = next;
  }

  /** Runs the handshake with a server that requests a certificate. */
  async connect(identity: Identity, alpn: string): Promise<void> {
    this.#send(
      MESSAGE.clientHello,
      join(TLS_1_2, randomBytes(32), vector(1)),
      join(vector(2, AES_128_GCM), vector(1, NO_COMPRESSION)),
      vector(
        2,
        extension(EXTENSION.versions, vector(1, TLS_1_3)),
        extension(EXTENSION.groups, vector(2, X25519)),
        extension(EXTENSION.schemes, vector(2, ECDSA_P256)),
        extension(EXTENSION.alpn, vector(2, vector(1, Buffer.from(alpn)))),
        extension(EXTENSION.key, vector(2, this.#share)),
      ),
    );
    const hello = await this.#receive(MESSAGE.serverHello);
    const [client, server] = this.#derive("hs", this.#agree(hello));
    [this.#writing, this.#reading] = [client, server];
    await this.#receive(MESSAGE.finished);
    const next = this.#derive("ap");
    this.#authenticate("client", identity, client);
    [this.#writing, this.#reading] = next;
  }

  /** Sends one record of at most 16 KiB. */
  write(bytes: Uint8Array, type: number = RECORD.data): void {
    if (this.#writing === undefined) {
      this.#socket.write(join(uint(1, type), TLS_1_2, vector(2, bytes)));
      return;
    }
    const size = uint(2, bytes.length + 1 + TAG_BYTES);
    const head = join(uint(1, RECORD.data), TLS_1_2, size);
    const cipher = createCipheriv(...nextCipher(this.#writing)).setAAD(head);
    const body = cipher.update(join(bytes, uint(1, type)));
    this.#socket.write(join(head, body, cipher.final(), cipher.getAuthTag()));
  }

  /** Returns the next record of a type. */
  async read(wanted: number = RECORD.data): Promise<Buffer> {
    for (;;) {
      const head = await this.#take(5);
      let body = await this.#take(head.readUInt16BE(3));
      let type = head.at(0);
      if (type === RECORD.data && this.#reading !== undefined) {
        const cipher = createDecipheriv(...nextCipher(this.#reading));
        cipher.setAAD(head).setAuthTag(body.subarray(-TAG_BYTES));
        body = cipher.update(body.subarray(0, -TAG_BYTES));
        body = join(body, cipher.final());
        [type, body] = [body.at(-1), body.subarray(0, -1)];
      }
      if (type === wanted) return body;
      if (type === RECORD.alert) throw new Error(`TLS alert ${body[1]}`);
    }
  }

  async #take(size: number): Promise<Buffer> {
    while (this.#input.length < size) {
      const { done, value } = await this.#chunks.next();
      if (done) throw new Error("The connection was closed");
      this.#input = join(this.#input, value);
    }
    const bytes = this.#input.subarray(0, size);
    this.#input = this.#input.subarray(size);
    return bytes;
  }

  #send(type: number, ...parts: Buffer[]): void {
    const message = join(uint(1, type), vector(3, ...parts));
    this.#transcript.push(message);
    this.write(message, RECORD.handshake);
  }

  /** Skips to a handshake message, and returns its body. */
  async #receive(type: number): Promise<Buffer> {
    for (;;) {
      const bytes = this.#messages;
      const size = bytes.length < 4 ? Infinity : 4 + bytes.readUIntBE(1, 3);
      if (bytes.length < size) {
        this.#messages = join(bytes, await this.read(RECORD.handshake));
        continue;
      }
      this.#transcript.push(bytes.subarray(0, size));
      this.#messages = bytes.subarray(size);
      if (bytes[0] === type) return bytes.subarray(4, size);
    }
  }

  #agree(hello: Buffer): Uint8Array {
    const at = hello.lastIndexOf(SHARE_HEAD) + SHARE_HEAD.length;
    const theirs = hello.subarray(at, at + 32);
    return x25519.getSharedSecret(this.#pair.secretKey, theirs);
  }

  /** Advances the key schedule. Returns the client's and the server's keys. */
  #derive(phase: "hs" | "ap", input: Uint8Array = Buffer.alloc(32)) {
    this.#secret = hmac(expand(this.#secret, "derived", 32, hash()), input);
    const context = hash(...this.#transcript);
    const traffic = (side: string): Traffic => ({
      secret: expand(this.#secret, `${side} ${phase} traffic`, 32, context),
      sequence: 0,
    });
    return [traffic("c"), traffic("s")] as const;
  }

  #authenticate(role: string, { chain, key }: Identity, own: Traffic): void {
    const entries = chain.map((der) => join(vector(3, der), vector(2)));
    this.#send(MESSAGE.certificate, vector(1), vector(3, ...entries));
    if (chain.length > 0) {
      const label = `${" ".repeat(64)}TLS 1.3, ${role} CertificateVerify\0`;
      const content = join(Buffer.from(label), hash(...this.#transcript));
      const signature = sign("sha256", content, key);
      this.#send(MESSAGE.verify, ECDSA_P256, vector(2, signature));
    }
    const secret = expand(own.secret, "finished");
    this.#send(MESSAGE.finished, hmac(secret, hash(...this.#transcript)));
  }
}
