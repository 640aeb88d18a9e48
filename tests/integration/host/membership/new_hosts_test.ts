import { assertEquals } from "@std/assert";
import { describe, it } from "node:test";
import { addressOf, withHosts } from "../../../support/catalog/hosts.ts";
import { sleep } from "../../../support/waiting.ts";

const CASES = [
  { what: "get their share of leaders", added: [4, 5], led: [3, 3, 3, 3, 3] },
  {
    what: "get their share if they replace a host",
    added: [4],
    remove: [3],
    led: [5, 5, 0, 5],
  },
  {
    what: "get no leaders without spreadLeaders",
    added: [4],
    spreadLeaders: false,
    led: [4, 7, 4, 0],
  },
];

describe("new hosts", () => {
  for (const { added, led, remove, spreadLeaders, what } of CASES) {
    it(`${what}, and the leaders then stay`, () =>
      withHosts(3, async (hosts) => {
        const options = { host: { tuning: { spreadLeaders } } };
        const [{ catalog }] = await hosts.startAll(() => options);
        const named = Array.from(
          { length: 14 },
          (_, n) => catalog.create(`${n}`),
        );
        const groups = [catalog.member, ...await Promise.all(named)];
        await Promise.all(
          groups.map((group, n) =>
            group.transferLeadership(n < 12 ? 1 + n % 3 : 2)
          ),
        );
        for (const id of added) {
          await hosts.start(id, options);
          await catalog.member.changeMembership({
            add: [{ id, address: addressOf(id) }],
          });
        }
        if (remove) await catalog.member.changeMembership({ remove });
        await sleep(60_000);
        const before = groups.map((group) => group.status());
        const count = (id: number) =>
          before.filter(({ leader }) => leader === id).length;
        assertEquals(led.map((_, at) => count(at + 1)), led);
        await sleep(60_000);
        assertEquals(
          groups.map((group) => group.status().term),
          before.map(({ term }) => term),
        );
      }));
  }
});
