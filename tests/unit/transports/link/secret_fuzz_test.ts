/**
 * Fuzz test of connections with a shared secret (H130-H132, H136). Each
 * attacker damages one frame: its proof, its record with the hello, or its
 * record with a message.
 */
import { it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { Host } from "../../../../src/testing/suites/transport_host.ts";
import { encodeFrame } from "../../../../src/codec/wire.ts";
import { TcpTransport } from "../../../../transports/tcp/mod.ts";
import { tamper, usedBytes } from "../../../support/codec/wire_fuzz.ts";
import { SAMPLES } from "../../../../src/testing/suites/transport_samples.ts";
import { freeAddress } from "../../../support/ports.ts";
import {
  connectWithSecret,
  SECRET,
  SecretDialler,
} from "../../../support/transports/link/secret_peer.ts";
import { encodeHello } from "../../../support/transports/tcp/tcp_peer.ts";
import type { Draw } from "../../../support/random.ts";
import { drawFrom } from "../../../support/random.ts";
import { scaled } from "../../../support/effort.ts";
import { RawSocket } from "../../../support/raw_sockets.ts";

const ATTACKERS = scaled(3_000);
const PARALLEL = 20;
/**
 * Deno frees the buffers of closed connections late, up to 250 MiB at once. The
 * growth does not depend on the number of attackers.
 */
const MAX_GROWTH_BYTES = 512 << 20;
const DEPLOYMENT = "d";
const FROM = "attacker:1";
const MESSAGE = { group: 1, message: SAMPLES.appendEntries } as const;

/**
 * Completes a frame that declares more bytes than it has, so that the host does
 * not wait for the rest.
 */
const FILLER = new Uint8Array(40 << 10);

/** Sends one damaged frame and waits until the host disconnects. */
async function attack(target: string, draw: Draw): Promise<void> {
  const stage = draw(3);
  if (stage === 0) {
    const socket = await RawSocket.open(target);
    socket.write(tamper(draw, new SecretDialler().proof));
    socket.write(FILLER);
    return await socket.closed();
  }
  const { socket, dialler } = await connectWithSecret(target);
  const hello = encodeHello({ target, from: FROM, deployment: DEPLOYMENT });
  const first = dialler.record(hello);
  if (stage === 1) {
    socket.write(tamper(draw, first));
  } else {
    socket.write(first);
    socket.write(tamper(draw, dialler.record(encodeFrame([MESSAGE]))));
  }
  socket.write(FILLER);
  await socket.closed();
}

it(`a host with a shared secret refuses ${ATTACKERS} damaged frames, with limited memory`, async () => {
  const draw = drawFrom(13);
  const address = await freeAddress();
  const identity = { deployment: DEPLOYMENT, address };
  const secret = [SECRET];
  const target = new Host(new TcpTransport({ secret }), identity);
  await target.start();
  const before = usedBytes();
  for (let sent = 0; sent < ATTACKERS; sent += PARALLEL) {
    const attacks = Array.from(
      { length: PARALLEL },
      () => attack(address, draw),
    );
    await Promise.all(attacks);
  }
  const growth = usedBytes() - before;
  assert(growth < MAX_GROWTH_BYTES, `the memory grew by ${growth} bytes`);
  // The host refuses every attacker, at the latest because of the filler. It
  // receives a message only if the damage comes after the record.
  assert(target.refusals.length >= ATTACKERS);
  assert(target.received.length > 0);
  for (const { envelopes } of target.received) {
    assertEquals(envelopes, [MESSAGE]);
  }
  const codes = new Set(target.refusals.map(({ code }) => code));
  assertEquals(
    codes,
    new Set(["wrongSecret", "malformedFrame", "frameTooLarge"]),
  );
  await target.transport.close();
});
