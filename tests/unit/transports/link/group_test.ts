/** Tests a group whose links damage or silently drop bytes. */
import { Buffer } from "node:buffer";
import { describe, it } from "node:test";
import { assert, assertEquals, assertMatch } from "@std/assert";
import { startCustomMember } from "../../../../src/member/start_member.ts";
import { MemoryStorage } from "../../../../src/testing/mod.ts";
import type { LinkOptions } from "../../../../transports/link/options.ts";
import { systemClock } from "../../../../src/util/clock.ts";
import { withVirtualTime } from "../../../support/host/virtual_time.ts";
import { sleep } from "../../../support/waiting.ts";
import { present } from "../../../support/present.ts";
import { Consumer, newInbox } from "../../../support/rpc/inbox.ts";
import { Network } from "./network.ts";

const ADDRESSES = ["a:1", "b:1", "c:1"];

async function startGroup(options: LinkOptions = {}) {
  const network = new Network();
  const members =
    await (Promise.all(ADDRESSES.map((address, at) =>
      startCustomMember({
        id: at + 1,
        members: ADDRESSES,
        machine: newInbox(),
        storage: new MemoryStorage(),
        transport: network.transport(address, options, systemClock()),
        log: false,
      })
    )));
  await Promise.all(members.map(({ ready }) => ready));
  const find = (role: string) =>
    present(members.find((it) => it.status().role === role));
  const stop = () => (Promise.all(members.map((it) => it.stop())));
  return { find, members, network, stop };
}

function test(name: string, run: () => Promise<void>): void {
  it(name, () => withVirtualTime(run));
}

describe("A group on faulty links", () => {
  test("never applies a forwarded command with a flipped bit", async () => {
    const { find, members, network, stop } = await startGroup();
    let isDamaged = false;
    network.edit = (bytes) => {
      const at = Buffer.from(bytes).indexOf("pay 1000");
      if (at < 0 || isDamaged) return bytes;
      isDamaged = true;
      return bytes.with(at + 4, "9".charCodeAt(0));
    };
    await (find("follower").commands.put([["a"], 0, "pay 1000"]));
    assert(isDamaged);
    for (const { queries } of members) {
      assertEquals(await (queries.inbox("a")), ["pay 1000"]);
    }
    await stop();
  });

  for (const role of ["leader", "follower"]) {
    for (const cut of ["all", "inbound", "outbound"]) {
      test(`ends the live query of an idle ${role} that loses ${cut} connections, with idleMs`, async () => {
        const { find, network, stop } = await startGroup({ idleMs: 2_000 });
        const member = find(role);
        const consumer = new Consumer(member.live.inbox("a"));
        await sleep(10_000);
        assertEquals(consumer.end, undefined);
        const address = ADDRESSES[member.id - 1];
        network.edit = (bytes, dialler, acceptor) => {
          const isCut = cut !== "inbound" && dialler === address ||
            cut !== "outbound" && acceptor === address;
          return isCut ? null : bytes;
        };
        // Up to 5 s to notice, and 10 s to look for a leader.
        await sleep(15_000);
        // Depending on the election, the member may still hear from a leader.
        assertMatch(
          `${consumer.end}`,
          cut === "outbound" ? /^(?:noLeader|timeout)$/ : /^noLeader$/,
        );
        assertEquals(member.status().ready, false);
        await stop();
      });
    }
  }

  test("falls silent once its live query has ended, with idleMs", async () => {
    const { find, network, stop } = await startGroup({ idleMs: 2_000 });
    const consumer = new Consumer(find("follower").live.inbox("a"));
    await sleep(5_000);
    await consumer.stop();
    await sleep(25_000);
    let count = 0;
    network.edit = (bytes) => (count++, bytes);
    await sleep(10_000);
    assertEquals(count, 0);
    await stop();
  });
});
