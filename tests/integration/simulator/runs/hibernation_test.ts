import { describe, it } from "node:test";
import { assertEquals, assertRejects } from "@std/assert";
import { RETURN_MS } from "../../../../src/host/membership/leader_balance.ts";
import { Violation } from "../../../../src/simulator/base/violation.ts";
import { runLiveness } from "../../../../src/simulator/liveness/run_liveness.ts";
import { CALM_NETWORK } from "../../../../src/simulator/platform/network.ts";
import { Simulation } from "../../../../src/simulator/simulation.ts";
import { checkProtocol } from "../../../support/simulator/checks/protocol.ts";
import { Adder, adding } from "../../../support/simulator/adder.ts";
import { resolveOptions } from "../../../support/simulator/run_builtin.ts";

const LOST = { type: "unreachable", refused: true, reason: "refused" } as const;
const CONNECTED = {
  type: "connected",
  clientAddress: null,
  storageId: null,
} as const;

/** The times at which the transport reports a peer as lost and as connected. */
type Outage = readonly [lostAt: number, connectedAt: number];

/** Runs one host with two groups until it has hibernated and serves again. */
async function hibernateAfter(outages: readonly Outage[], rate = 1) {
  const options = resolveOptions({
    seed: 1,
    overrides: {
      members: 1,
      groups: 2,
      ticks: 20,
      flags: [],
      core: { electionTicks: 10, heartbeatTicks: 1, quiesceTicks: 20 },
      host: { idleMs: 400, hibernateMs: 1_000, witnessCount: 0 },
      clock: { rates: [rate] },
      network: CALM_NETWORK,
      faults: { kinds: [] },
      protocol: { kinds: [], leaseReads: false },
      tail: "all",
    },
  });
  const world = new Simulation(options, adding(() => new Adder()), {});
  checkProtocol(world);
  reportOutages(world, outages);
  await world.runFaults();
  await runLiveness(world, world.random);
  assertEquals(world.marks.counts().tailHibernated, 1);
}

function reportOutages(
  { time, wiring }: Simulation,
  outages: readonly Outage[],
): void {
  const createTransport = wiring.transport.bind(wiring);
  wiring.transport = (host, process) => {
    const transport = createTransport(host, process);
    return {
      ...transport,
      start(identity, handler) {
        const event = { type: "timer", host } as const;
        for (const [lostAt, connectedAt] of outages) {
          time.later(lostAt, event, () => handler.peerState("peer:1", LOST));
          time.later(connectedAt, event, () => {
            handler.peerState("peer:1", CONNECTED);
          });
        }
        return transport.start(identity, handler);
      },
    };
  };
}

describe("The hibernation check for multi-group hosts", () => {
  it("measures the leader balancing period on the host's slow clock", () =>
    hibernateAfter([[500, 600]], 0.9));

  it("waits one more balancing period if a peer reconnects late", () =>
    hibernateAfter([[500, 600], [700, RETURN_MS / 2]]));

  it("fails if the host loses a peer again after the faults", async () => {
    const lostAt = RETURN_MS / 2;
    await assertRejects(
      () => hibernateAfter([[500, 600], [lostAt, lostAt + 10_000]]),
      Violation,
      "hosts 1 do not hibernate",
    );
  });
});
