/** Tests damage to the handshakes, messages, pings and pongs of a link. */
import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { SAMPLES } from "../../../../src/testing/suites/transport_samples.ts";
import { Network } from "./network.ts";

const BEAT = [{ group: 1, message: SAMPLES.heartbeat }];

/** Damages the byte at `position`. Returns the length of the first round of traffic. */
async function runWithDamage(position: number): Promise<number> {
  const network = new Network();
  const tuning = { keepaliveMs: 20, minBackoffMs: 5, maxBackoffMs: 10 };
  const from = await network.host("a:1", { tuning });
  const to = await network.host("b:1", { tuning });
  let count = 0;
  network.edit = (bytes) => {
    const at = position - count;
    count += bytes.length;
    const byte = bytes[at];
    return byte === undefined ? bytes : bytes.with(at, byte ^ (1 << at % 8));
  };
  from.transport.send(to.address, BEAT);
  await network.run(30);
  const length = count;
  const refusals = [...from.refusals, ...to.refusals];
  assertEquals(refusals.length, position < 0 ? 0 : 1, `byte ${position}`);
  const before = to.received.length;
  await network.run(50, () => from.transport.send(to.address, BEAT));
  assert(to.received.length > before, `no recovery from byte ${position}`);
  for (const envelope of to.received.flatMap((it) => it.envelopes)) {
    assertEquals(envelope, BEAT[0]);
  }
  return length;
}

describe("A link without a secret", () => {
  it("reports damage to any byte in either direction, and recovers", async () => {
    const length = await runWithDamage(-1);
    assert(length > 0);
    for (let at = 0; at < length; at++) await runWithDamage(at);
  });
});
