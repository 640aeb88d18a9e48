/** Peers of the HTTP transport that send raw bytes in single requests. */
import { randomUUID } from "node:crypto";
import type { RawPeer } from "../../../src/testing/suites/transport_host.ts";
import { PATH } from "./http_peer.ts";
import { SecretDialler } from "../link/secret_peer.ts";
import { helloOf } from "../tcp/tcp_peer.ts";

/** The response to a single request. */
export interface PostResponse {
  readonly status: number;
  readonly bytes: Uint8Array;
}

/** A connection of single requests. Sends what the test asks for. */
export class PostPeer {
  readonly id: string;
  readonly #url: string;
  #count = 0;

  constructor(address: string, id: string = randomUUID()) {
    this.id = id;
    this.#url = `http://${address}${PATH}`;
  }

  /** Sends bytes in a request with the next number, or with `request`. */
  async post(
    bytes: Uint8Array,
    request: string = `${this.#count++}`,
  ): Promise<PostResponse> {
    const headers = { "balsa-connection": this.id, "balsa-request": request };
    const body = bytes.slice();
    const init = { method: "POST", headers, body };
    const response = await fetch(this.#url, init);
    const { status } = response;
    return { status, bytes: new Uint8Array(await response.arrayBuffer()) };
  }
}

/** Completes a handshake, sends bytes and waits until the host disconnects. */
export async function actRawByPosts(peer: RawPeer): Promise<void> {
  const connection = new PostPeer(peer.target);
  await expectOk(connection.post(helloOf(peer)));
  await untilClosed(connection, peer.bytes);
}

/** Does the same as {@linkcode actRawByPosts} with a shared secret. */
export async function actRawWithSecretByPosts(peer: RawPeer): Promise<void> {
  const connection = new PostPeer(peer.target);
  const dialler = new SecretDialler();
  dialler.finish(await expectOk(connection.post(dialler.proof)));
  await expectOk(connection.post(dialler.record(helloOf(peer))));
  await untilClosed(connection, dialler.record(peer.bytes));
}

async function expectOk(response: Promise<PostResponse>): Promise<Uint8Array> {
  const { status, bytes } = await response;
  if (status === 200) return bytes;
  throw new Error(`Cannot complete the handshake: the status is ${status}`);
}

async function untilClosed(
  connection: PostPeer,
  bytes: Uint8Array,
): Promise<void> {
  let { status } = await connection.post(bytes);
  while (status === 200) ({ status } = await connection.post(new Uint8Array()));
}
