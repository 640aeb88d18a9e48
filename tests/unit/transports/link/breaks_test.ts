/** Tests which ends of inbound connections make the problem `linkStalled`. */
import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { SAMPLES } from "../../../../src/testing/suites/transport_samples.ts";
import { Network } from "./network.ts";

const BEAT = [{ group: 1, message: SAMPLES.heartbeat }];

describe("A receiver", () => {
  it("lists connections that end right after the handshake, until a frame arrives", async () => {
    const network = new Network();
    const from = await network.host("a:1");
    const to = await network.host("b:1");
    const listed = () => to.transport.problems?.().map((one) => one.subject);
    const send = () => from.transport.send(to.address, BEAT);
    await network.run(50, send);
    await network.run(
      3_000,
      () => network.dials.forEach((end) => end.destroy()),
    );
    assertEquals(listed(), ["from a:1"]);
    await network.run(500, send);
    assertEquals(listed(), []);
  });

  it("does not list idle links that close", async () => {
    const network = new Network();
    const from = await network.host("a:1", { idleMs: 100 });
    const to = await network.host("b:1", { idleMs: 100 });
    for (let round = 0; round < 8; round++) {
      from.transport.send(to.address, []);
      await network.run(600, () => assertEquals(to.transport.problems?.(), []));
    }
    assert(network.dials.length >= 8);
  });
});
