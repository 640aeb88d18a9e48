/** The failover reports a connection only if an attempt has waited on it in vain. */
import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import { Failover } from "../../../src/rpc/client/failover.ts";
import { systemClock } from "../../../src/util/clock.ts";
import { noop } from "../../../src/util/tasks.ts";
import { withVirtualTime } from "../../support/host/virtual_time.ts";
import { sleep } from "../../support/waiting.ts";

/**
 * Returns the positions of the attempts that were reported.
 *
 * @param delays Of each attempt's response. A negative one is a network error.
 */
async function report(delays: number[], timeoutMs: number, abortMs?: number) {
  const reported = new Set<number>();
  await withVirtualTime(async () => {
    const clock = systemClock();
    let count = 0;
    const trackConnection = () => {
      const at = count++;
      return () => reported.add(at);
    };
    const failover = new Failover({ addresses: ["a"], clock, trackConnection });
    const caller = new AbortController();
    if (abortMs !== undefined) sleep(abortMs).then(() => caller.abort());
    await failover.run({
      kind: "read",
      deadline: clock.now() + timeoutMs,
      signal: caller.signal,
      async send() {
        const ms = delays[count - 1] ?? 60_000;
        await sleep(Math.abs(ms));
        if (ms < 0) throw new TypeError("Connection refused");
        return { value: 0 };
      },
    }).catch(noop);
    await sleep(70_000);
  });
  return [...reported];
}

describe("A connection counts as silent", () => {
  it("when its attempt is overdue, even with a short timeout", async () => {
    assertEquals(await report([60_000, 5], 10_000), [0]);
    assertEquals(await report([60_000, 5], 1_000), [0]);
  });

  it("when its attempt has expired", async () => {
    assertEquals(await report([], 10_000), [0, 1, 2]);
  });

  it("not after a response, a network error or an abort", async () => {
    assertEquals(await report([2_900], 10_000), []);
    assertEquals(await report([-5, 5], 10_000), []);
    assertEquals(await report([], 10_000, 2_900), []);
  });

  it("not if its attempt has only lost a race", async () => {
    assertEquals(await report([4_000], 10_000), [0]);
  });
});
