import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import { Outbox } from "../../../../src/host/engine/outbox.ts";
import type { Envelope } from "../../../../src/contracts/transport.ts";
import { FakeNetwork } from "../../../support/host/fake_network.ts";

describe("Outbox", () => {
  function append(bytes: number, round: number): Envelope {
    return {
      group: 1,
      message: {
        type: "appendEntries",
        from: 1,
        to: 2,
        term: 1,
        prevLogIndex: round,
        prevLogTerm: 1,
        commitIndex: 0,
        entries: [{
          type: "command",
          term: 1,
          index: round + 1,
          data: new Uint8Array(bytes),
        }],
      },
    };
  }

  it("starts a new frame after 4 MiB, keeps the order, and reports dropped frames (H110)", () => {
    const network = new FakeNetwork();
    const dropped: number[] = [];
    const outbox = new Outbox(
      network.transport(),
      (envelopes) => dropped.push(envelopes.length),
    );
    const all = [1, 2, 3, 4, 5].map((round) => append(1_500_000, round));
    for (const envelope of all) outbox.add("a:1", envelope);
    outbox.add("b:1", append(10, 1));
    outbox.flush();
    outbox.flush();
    assertEquals(
      network.sent.map(({ to, envelopes }) => [to, envelopes.length]),
      [["a:1", 2], ["a:1", 2], ["a:1", 1], ["b:1", 1]],
    );
    assertEquals(
      network.sent.filter(({ to }) => to === "a:1")
        .flatMap(({ envelopes }) => envelopes),
      all,
    );
    network.full.add("b:1");
    outbox.add("b:1", append(10, 1));
    outbox.flush();
    assertEquals(dropped, [1]);
  });
});
