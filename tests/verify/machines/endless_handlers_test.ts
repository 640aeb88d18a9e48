import { describe, it } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { assert, assertEquals, assertRejects } from "@std/assert";
import { RUNTIMES } from "../../support/e2e/runtimes.ts";
import {
  type Client,
  fill,
  LONG_TIMEOUT,
  Walkers,
  writeDuring,
} from "./walkers.ts";

/** Resolves once all members have responded for ten seconds without a crash. */
async function untilRecovered(cluster: Walkers): Promise<void> {
  const deadline = performance.now() + LONG_TIMEOUT.timeoutMs;
  for (let seconds = 0; seconds < 10; await sleep(1_000)) {
    assert(performance.now() < deadline, `Crashes: ${cluster.crashes}`);
    seconds = await cluster.listProblems() ? seconds + 1 : 0;
  }
}

const FAULTS: [
  string,
  handler: string,
  (client: Client) => Promise<unknown>,
][] = [
  [
    "an endless command",
    "add",
    ({ commands }) => assertRejects(() => commands.add({ step: 0 })),
  ],
  [
    "an endless query",
    "walk",
    ({ queries }) => assertRejects(() => queries.walk({ step: 0 })),
  ],
  [
    "an endless timer",
    "add",
    ({ commands }) => commands.schedule(1, LONG_TIMEOUT),
  ],
  [
    "20 endless timers",
    "add",
    ({ commands }) => commands.schedule(20, LONG_TIMEOUT),
  ],
];

for (const runtime of RUNTIMES) {
  describe(`a supervised group on ${runtime}`, () => {
    for (const [fault, handler, provoke] of FAULTS) {
      it(`recovers from ${fault}`, async (t) => {
        await using cluster = await Walkers.start(runtime);
        const client = cluster.connect();
        await fill(client);
        const { count, outageMs } = await writeDuring(
          client,
          provoke(cluster.connect()).then(() => untilRecovered(cluster)),
        );
        const { crashes } = cluster;
        t.diagnostic(
          `${runtime}, ${fault}: ${crashes.length} restarts, ${outageMs} ms without writes`,
        );
        assertEquals(new Set(crashes), new Set([handler]));
        assertEquals(
          await client.queries.total(undefined, LONG_TIMEOUT),
          100 * (count + 1),
        );
      });
    }
  });
}
