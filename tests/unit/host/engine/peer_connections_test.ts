import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import type { Transport } from "../../../../src/contracts/transport.ts";
import { PeerConnections } from "../../../../src/host/engine/peer_connections.ts";
import { SAMPLES } from "../../../../src/testing/suites/transport_samples.ts";
import { ManualClock } from "../../../support/host/manual_clock.ts";

describe("PeerConnections", () => {
  const frame = [{ group: 1, message: SAMPLES.timeoutNow }];

  function newConnections(send: Transport["send"]) {
    const clock = new ManualClock();
    const connections = new PeerConnections({
      address: "a:1",
      clock,
      transport: { send },
      clientAddress: null,
      peersOf: () => undefined,
    });
    return { clock, connections };
  }

  it("drops proposals to slow and unreachable peers, but reports only unreachable ones", () => {
    const sent: string[] = [];
    const { connections } = newConnections((_, envelopes) => {
      sent.push(...envelopes.map(({ message }) => message.type));
      return true;
    });
    const proposal = { group: 1, isOrdered: true, message: SAMPLES.propose };
    const connected = {
      type: "connected",
      clientAddress: null,
      storageId: null,
    } as const;
    const lost = { type: "unreachable", reason: "", refused: false } as const;
    const steps = [
      [connected, "changed"],
      [{ ...lost, isOpen: true }, "late"],
      [connected, "unchanged"],
      [lost, "changed"],
    ] as const;
    for (const [state, change] of steps) {
      const isUp = state === connected;
      assertEquals(connections.update("c:1", state), change);
      assertEquals(connections.send("c:1", [...frame, proposal]), isUp);
      assertEquals(sent.splice(0), ["timeoutNow", ...isUp ? ["propose"] : []]);
    }
  });

  it("reconnects to a host that returns after the transport gave up", () => {
    const sent: string[] = [];
    const { clock, connections } = newConnections((address, envelopes) => {
      sent.push(`${address} ${envelopes.length}`);
      return true;
    });
    connections.heard("c:1");
    const reason = "timed out";
    connections.update("c:1", { type: "unreachable", reason, refused: false });
    connections.heard("c:1");
    assertEquals(sent, []);
    clock.skip(60_000);
    connections.heard("c:1");
    connections.heard("c:1");
    assertEquals(sent, ["c:1 0"]);
  });

  it("reports a peer's changing rejection reasons at most once a minute", () => {
    const { clock, connections } = newConnections(() => true);
    const reject = (reason: string) =>
      connections.update("c:1", { type: "handshakeRefused", reason });
    assertEquals(reject("one"), "changed");
    assertEquals(reject("two"), "unchanged");
    assertEquals(connections.states.get("c:1"), {
      type: "handshakeRefused",
      reason: "one",
    });
    clock.skip(60_000);
    assertEquals(reject("two"), "changed");
  });

  it("treats a frame as dropped if the transport throws", () => {
    const { connections } = newConnections(() => {
      throw new Error("against the contract");
    });
    assertEquals(connections.send("b:1", frame), false);
  });
});
