/**
 * Tests of runs that connect the hosts with the production connection protocol.
 */
import { describe, it } from "node:test";
import { assertEquals, assertGreater } from "@std/assert";
import { RawNode } from "../../../../src/core/raw_node.ts";
import type { Entry } from "../../../../src/core/types.ts";
import type { Message } from "../../../../src/core/message.ts";
import type { Transport } from "../../../../src/contracts/transport.ts";
import {
  newNetwork,
  newProcess,
  newTime,
} from "../../../support/simulator/fixtures.ts";
import { newRealLinks } from "../../../support/simulator/real_links.ts";
import { REAL_PARTS } from "../../../support/simulator/real_links.ts";
import { addMarks, noMarks } from "../../../support/simulator/marks.ts";
import {
  type BuiltinResult,
  runBuiltin,
} from "../../../support/simulator/run_builtin.ts";

function run(seed: number, realParts = true): Promise<BuiltinResult> {
  const overrides = { ticks: 400, host: { realParts } };
  return runBuiltin({ seed, overrides, parts: REAL_PARTS });
}

describe("Simulated hosts with real connections", () => {
  it("pass all checks while connections break, and give the same run for the same seed (H137)", async () => {
    let marks = noMarks();
    for (const seed of [5, 11, 23]) {
      const result = await run(seed);
      assertEquals(result.failure, undefined, `seed ${seed}`);
      assertEquals((await run(seed)).hash, result.hash, `seed ${seed}`);
      marks = addMarks(marks, result.marks);
    }
    assertGreater(marks.writeAcknowledged, 0);
    assertGreater(marks.frameInPieces, 0);
    assertGreater(marks.silentConnectionEnded, 0);
  });

  it("limit entries to what fits into a frame", async () => {
    const limits = new Set<number | undefined>();
    const { failure } = await runBuiltin({
      seed: 5,
      overrides: {
        ticks: 20,
        core: { maxAppendBytes: 0, maxEntryBytes: 8 << 20 },
        host: { realParts: true },
      },
      parts: {
        newNetwork: (parts) =>
          newRealLinks(parts, { options: { maxFrameBytes: 4_096 } }),
      },
      hooks: {
        createCore(options) {
          limits.add(options.config?.maxEntryBytes);
          return new RawNode(options);
        },
      },
    });
    assertEquals(failure, undefined);
    assertEquals([...limits], [3_072]);
  });

  it("are only used in runs with the option realParts", async () => {
    const modelled = await run(5, false);
    assertEquals(modelled.marks.frameInPieces, 0);
  });
});

const ENTRY: Entry = {
  type: "command",
  index: 1,
  term: 1,
  data: new Uint8Array([7]),
};

const APPEND: Message = {
  type: "appendEntries",
  from: 1,
  to: 2,
  term: 1,
  prevLogIndex: 0,
  prevLogTerm: 0,
  commitIndex: 0,
  entries: [ENTRY],
};

/** Two hosts on a network without faults. */
async function pair() {
  const time = newTime();
  const parts = newNetwork(time, { minDelayMs: 5 });
  const { network } = parts;
  const links = newRealLinks(parts);
  const received: unknown[] = [];
  const start = async (host: number): Promise<Transport> => {
    const process = newProcess(time, { host });
    const transport = links.transport(host, process);
    const identity = { deployment: "d", address: `member-${host}:1` };
    await transport.start(identity, {
      receive: (_, envelopes) => {
        received.push(...envelopes.map(({ message }) => message));
      },
      peerState: () => {},
      refused: () => {},
    });
    return transport;
  };
  const transports = [await start(1), await start(2)] as const;
  return { links, network, received, time, transports };
}

describe("Entries sent over real connections", () => {
  it("count as in transit from the call of send() until they arrive", async () => {
    const { network, received, time, transports: [one] } = await pair();
    const onTheirWay = () => network.inflightEntries(1, 2);
    one.send("member-2:1", [{ group: 1, message: APPEND }]);
    assertEquals(onTheirWay(), [ENTRY], "while it waits for a connection");
    await time.runUntil(22);
    assertEquals(
      [received.length, onTheirWay()],
      [0, [ENTRY]],
      "while it is on its way",
    );
    network.clog({ from: 1, to: 2 }, 100);
    await time.runUntil(99);
    assertEquals(
      [received.length, onTheirWay()],
      [0, [ENTRY]],
      "while the link is clogged",
    );
    await time.runUntil(110);
    assertEquals(
      [received.length, onTheirWay()],
      [1, []],
      "after it has arrived",
    );
  });

  it("are dropped when the sending process is killed", async () => {
    const { links, network, time, transports: [one] } = await pair();
    network.cut([{ from: 1, to: 2 }]);
    one.send("member-2:1", [{ group: 1, message: APPEND }]);
    await time.runUntil(1_000);
    assertEquals(network.inflightEntries(1, 2), [ENTRY]);
    links.crashed(1);
    assertEquals(network.inflightEntries(1, 2), []);
  });
});
