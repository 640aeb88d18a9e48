/**
 * Tests attacks on connections that consist of single requests. Other peers are
 * not affected.
 */
import { after, before, describe, it } from "node:test";
import { crc32 } from "node:zlib";
import { assert, assertEquals } from "@std/assert";
import { confStateToArray } from "../../../src/codec/cbor.ts";
import { helloToArray } from "../../../src/codec/schema.ts";
import { Host } from "../../../src/testing/suites/transport_host.ts";
import { sampleSnapshot } from "../../../src/testing/suites/transport_samples.ts";
import {
  encodeControlFrame,
  encodeFrame,
  FRAME_KIND,
  PROTOCOL_VERSIONS,
} from "../../../src/codec/wire.ts";
import { SAMPLES } from "../../../src/testing/suites/transport_samples.ts";
import { http1Serve, Mounted } from "./mounted.ts";
import { freeAddress } from "../../support/ports.ts";
import { PostPeer } from "./post_peer.ts";
import { SECRET, SecretDialler } from "../link/secret_peer.ts";
import { helloOf } from "../tcp/tcp_peer.ts";

const DEPLOYMENT = "d";
const FROM = "attacker:1";
const BEAT = encodeFrame([{ group: 1, message: SAMPLES.heartbeat }]);
const NOTHING = new Uint8Array(0);

async function host(options: object = {}): Promise<Host> {
  const identity = {
    deployment: DEPLOYMENT,
    address: await freeAddress(),
    clientAddress: undefined,
  };
  const transport = new Mounted(http1Serve, { fetch, ...options });
  const made = new Host(transport, identity);
  await made.start();
  return made;
}

function helloTo({ address: target }: Host, from = FROM): Uint8Array {
  return helloOf({ target, from, deployment: DEPLOYMENT });
}

describe("a connection of single requests", () => {
  let target: Host;
  let good: Host;
  before(async () => {
    target = await host({ maxHalfOpen: 8, maxInbound: 16 });
    // On a busy host, responses to pings can be late.
    good = await host({ keepaliveMs: 2_000 });
    await good.connect(target);
  });
  after(() => Promise.all([target.transport.close(), good.transport.close()]));

  async function unharmed(): Promise<void> {
    await good.connect(target);
    const states = good.statesSinceConnected(target.address);
    assertEquals(states.map(({ type }) => type), ["connected"]);
  }

  async function statusOf(
    peer: PostPeer,
    bytes: Uint8Array,
    request?: string,
  ): Promise<number> {
    return (await peer.post(bytes, request)).status;
  }

  function beats(): number {
    return target.received.filter(({ address }) => address === FROM).length;
  }

  it("refuses repeated, late and missing requests, and continues", async () => {
    const peer = new PostPeer(target.address);
    assertEquals(await statusOf(peer, helloTo(target)), 200);
    assertEquals(await statusOf(peer, BEAT), 200);
    for (const request of ["0", "1", "3", "-1", "2.0", "x", ""]) {
      assertEquals([request, await statusOf(peer, BEAT, request)], [
        request,
        409,
      ]);
    }
    assertEquals(beats(), 1);
    assertEquals(await statusOf(peer, BEAT), 200);
    assertEquals(beats(), 2);
    assertEquals(await statusOf(peer, NOTHING, "end"), 200);
    assertEquals(await statusOf(peer, BEAT), 404);
    assertEquals(beats(), 2);
    await unharmed();
  });

  it("refuses requests of unknown connections and invalid ids", async () => {
    const unknownPeer = new PostPeer(target.address);
    assertEquals(await statusOf(unknownPeer, BEAT, "1"), 404);
    assertEquals(await statusOf(unknownPeer, BEAT, "end"), 200);
    for (const id of ["", "1", "x".repeat(36), "0".repeat(5_000)]) {
      const peer = new PostPeer(target.address, id);
      assertEquals(await statusOf(peer, helloTo(target)), 404);
    }
    await unharmed();
  });

  it("ends if an attacker who knows its id inserts a request, and does not deliver the content of this request", async () => {
    const secured = await host({ secret: [SECRET] });
    const peer = new PostPeer(secured.address);
    const dialler = new SecretDialler();
    dialler.finish((await peer.post(dialler.proof)).bytes);
    const hello = dialler.record(helloTo(secured));
    assertEquals(await statusOf(peer, hello), 200);
    const recorded = dialler.record(BEAT);
    assertEquals(await statusOf(peer, recorded), 200);
    const attacker = new PostPeer(secured.address, peer.id);
    // The record is valid, but the server has already received it.
    assertEquals(await statusOf(attacker, recorded, "3"), 503);
    assertEquals(await statusOf(peer, dialler.record(BEAT)), 404);
    assertEquals(secured.received.length, 1);
    assertEquals(secured.refusals.map(({ code }) => code), ["wrongSecret"]);
    await secured.transport.close();
  });

  it("responds to a refused hello with a status that shows the reason", async () => {
    const peer = new PostPeer(target.address);
    const hello = helloOf({
      target: "b:1",
      from: FROM,
      deployment: DEPLOYMENT,
    });
    const { status, bytes } = await peer.post(hello);
    assertEquals([status, bytes[4]], [421, FRAME_KIND.refusal]);
    assertEquals(await statusOf(peer, NOTHING), 404);
    await unharmed();
  });

  it("can be opened by a correct peer while a client holds many connections without a complete hello", async () => {
    const hello = helloTo(target);
    for (let i = 0; i < 50; i++) {
      const silent = new PostPeer(target.address);
      assertEquals(await statusOf(silent, hello.subarray(0, 9)), 200);
    }
    const late = await host();
    await late.connect(target);
    await late.transport.close();
    await unharmed();
  });

  it("is refused if a client has already opened too many connections with a correct hello", async () => {
    const statuses = new Set<number>();
    for (let i = 0; i < 30; i++) {
      const peer = new PostPeer(target.address);
      statuses.add(await statusOf(peer, helloTo(target, `attacker:${i + 1}`)));
    }
    assertEquals(statuses, new Set([200, 503]));
    const codes = target.refusals.map(({ code }) => code);
    assert(codes.includes("tooManyConnections"));
    await unharmed();
  });

  it("ends if the client does not continue", async () => {
    const impatient = await host({
      handshakeTimeoutMs: 500,
      keepaliveMs: 300,
      maxMissedPings: 5,
    });
    impatient.snapshotFailure = new Error("The host accepts no snapshot");
    const half = new PostPeer(impatient.address);
    await half.post(helloTo(impatient).subarray(0, 9));
    let lateCount = 0;
    /** Opens a connection. If the machine pauses, the time limit can end it. */
    const open = async (hello: Uint8Array): Promise<PostPeer> => {
      for (;; lateCount++) {
        const peer = new PostPeer(impatient.address);
        const status = await statusOf(peer, hello);
        if (status === 200) return peer;
        assertEquals([status, lateCount < 10], [503, true]);
      }
    };
    const silent = await open(helloTo(impatient));
    const hello = {
      versions: PROTOCOL_VERSIONS,
      deployment: DEPLOYMENT,
      address: FROM,
      clientAddress: null,
      storageId: null,
      target: impatient.address,
      purpose: "snapshot",
    } as const;
    const frame = encodeControlFrame(FRAME_KIND.hello, helloToArray(hello));
    const sender = await open(frame);
    // The host responds with a request for the snapshot data. It could send its
    // refusal of the snapshot only in the response to another request, but the
    // test sends none.
    let response = await sender.post(startOfSnapshot());
    while (response.bytes[4] === FRAME_KIND.pong) {
      response = await sender.post(NOTHING);
    }
    assertEquals(response.bytes[4], FRAME_KIND.snapshotWanted);
    for (const peer of [half, silent, sender]) {
      // Refused requests do not keep the connection open.
      let status = 409;
      while (status === 409) status = await statusOf(peer, NOTHING, "x");
      assertEquals(status, 404);
    }
    const codes = impatient.refusals.map(({ code }) => code);
    assertEquals(codes, Array(1 + lateCount).fill("handshakeTimeout"));
    await impatient.transport.close();
  });
});

/** Returns the first frame of a snapshot, and a frame with some data. */
function startOfSnapshot(): Uint8Array {
  const { group, from, to, term, meta } = sampleSnapshot().transfer;
  const conf = confStateToArray(meta.conf);
  const start = [
    group,
    from,
    to,
    term,
    meta.index,
    meta.term,
    conf,
    null,
    null,
    null,
  ];
  const data = new Uint8Array([1, 2, 3]);
  return new Uint8Array([
    ...encodeControlFrame(FRAME_KIND.snapshotStart, start),
    ...encodeControlFrame(FRAME_KIND.snapshotChunk, [0, data, crc32(data)]),
  ]);
}
