/** Tests an operator's writes against upgrades, migrations and timers. */
import { assertEquals, assertThrows } from "@std/assert";
import { describe, it } from "node:test";
import { defineMachine, Table } from "../../../../../mod.ts";
import {
  SCAN_TABLE,
  type StoredPage,
} from "../../../../../src/machines/define/browse.ts";
import { REPAIR } from "../../../../../src/machines/define/calls.ts";
import { computeEtag } from "../../../../../src/machines/define/releases/repair.ts";
import {
  ALL,
  decodeKey,
} from "../../../../../src/machines/define/store/keys.ts";
import { defineLinks } from "../../../../support/machines/define/links.ts";
import {
  assertCode,
  hooksOf,
  Leader,
  withTrio,
  withWallClock,
} from "../../../../support/machines/define/support.ts";
import { assertMentions } from "../../../../support/messages.ts";
import { present } from "../../../../support/present.ts";

const GOOD = { url: "https://good.example" };
const MIGRATED = { ...GOOD, host: "good.example" };

/** Returns the repair that sets the first row of a table. */
function setFirst(leader: Leader, value: unknown, table = "links") {
  const page = leader.ask(SCAN_TABLE, { table, ...ALL, limit: 1 });
  const { key, row } = present((page as StoredPage).rows[0]);
  const etag = computeEtag(row);
  return { action: "set", table, key: decodeKey(key), etag, value };
}

async function startWithBadRow(next: () => unknown = defineLinks(2)) {
  const leader = new Leader(defineLinks(1));
  leader.call("add", { a: "bad" });
  await leader.restart(next);
  return leader;
}

function assertRefused(leader: Leader, repair: object, code: string): void {
  const checksum = leader.machine.checksum();
  assertCode(assertThrows(() => leader.call(REPAIR, repair)), code);
  assertEquals(leader.machine.checksum(), checksum);
}

describe("a repair", () => {
  it("lets a refused release pass, without raising the version", async () => {
    const leader = await startWithBadRow();
    assertMentions(present(leader.check()), `balsa data links '--key="a"'`);
    assertRefused(leader, setFirst(leader, { url: "worse" }), "invalidRepair");
    leader.call(REPAIR, setFirst(leader, GOOD));
    assertEquals(
      [leader.check(), hooksOf(leader.machine).versions().stored],
      [undefined, 1],
    );
    leader.runAllDue();
    assertEquals(leader.ask("get", "a"), MIGRATED);
  });

  it("is the only request that a refused leader executes", () =>
    withTrio(defineLinks(1), async ({ leader, trio, world }) => {
      await world.value(leader.commands.add({ a: "bad" }));
      for (const id of [1, 2, 3]) await trio.restart(id, defineLinks(2));
      await world.advance(5_000);
      const member = present(trio.members[0]);
      const refusal = member.commands.connect().catch((error) => error);
      assertCode(await world.value(refusal), "releaseRefused");
      const input = setFirst(await startWithBadRow(), GOOD);
      await world.value(member.propose({ name: REPAIR, input } as never));
      await world.advance(1_000);
      assertEquals(member.status().versions, { own: 2, stored: 2, oldest: 2 });
    }));

  it("resumes a stuck migration at once, which converts the corrected row", async () => {
    const leader = await startWithBadRow();
    assertThrows(() => leader.runAllDue());
    assertMentions(leader.problems.join(), "stuck", "balsa data links");
    leader.call(REPAIR, setFirst(leader, GOOD));
    leader.runAllDue();
    assertEquals(
      [leader.problems, hooksOf(leader.machine).versions().oldest],
      [[], 2],
    );
    assertEquals(leader.ask("get", "a"), MIGRATED);
  });

  it("fails after a write that is not applied yet", async () => {
    const leader = await startWithBadRow(defineLinks(1));
    const repair = setFirst(leader, GOOD);
    const { value: _, ...target } = repair;
    leader.execute({ name: REPAIR, input: repair });
    leader.execute({ name: REPAIR, input: { ...target, action: "delete" } });
    assertEquals(leader.apply()[1]?.error?.code, "rowChanged");
    const stale = setFirst(leader, GOOD);
    leader.execute({ name: "add", input: { a: "newer" } });
    assertCode(assertThrows(() => leader.call(REPAIR, stale)), "rowChanged");
  });

  it("refuses invalid rows and the library's own tables", async () => {
    const leader = await startWithBadRow(defineLinks(1));
    assertRefused(leader, setFirst(leader, { url: 1 }), "invalidRepair");
    const meta = { ...setFirst(leader, 0, "$meta"), action: "delete" };
    assertRefused(leader, meta, "invalidRepair");
  });

  it("is seen by an upgrade that follows before it is applied", async () => {
    const leader = await startWithBadRow(defineMachine({
      state: { urls: new Table<string, unknown>(), copy: null as unknown },
      version: 2,
      migrations: {
        2: {
          $rename: { links: "urls" },
          $fields: (_, { urls }) => ({ copy: urls.get("a") }),
        },
      },
      commands: { both: { run: ({ copy, urls }) => [copy, urls.get("a")] } },
    }));
    // This prepares an upgrade without committing it.
    assertThrows(() => leader.call("unknown"));
    leader.execute({ name: REPAIR, input: setFirst(leader, GOOD) });
    assertEquals(leader.call("both"), [GOOD, GOOD]);
  });

  it("retries only a failed timer, whose error survives a restart", () =>
    withWallClock(async () => {
      const leader = new Leader(defineLinks(1));
      const retry = { action: "retry", id: leader.call("schedule", 0) };
      assertRefused(leader, retry, "noSuchTimer");
      leader.runAllDue();
      await leader.restart(defineLinks(1));
      assertMentions(leader.problems.join(), "server is offline");
      leader.call("connect");
      leader.call(REPAIR, retry);
      leader.runAllDue();
      assertEquals(leader.problems, []);
      assertRefused(leader, { ...retry, action: "cancel" }, "noSuchTimer");
    }));
});
