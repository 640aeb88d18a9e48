/** Tests the host's quota beside the quotas of its groups. */
import { assert, assertEquals, assertRejects } from "@std/assert";
import { describe, it } from "node:test";
import { RaftError } from "@balsa/raft";
import { KvMachine } from "@balsa/raft/machines/kv";
import { MemoryNetwork, MemoryStorage } from "@balsa/raft/testing";
import { startCustomMember } from "../../../src/member/start_member.ts";
import { type KvGroup, withHosts } from "../../support/catalog/hosts.ts";
import { startTenants } from "../../support/catalog/tenants.ts";
import { assertMentions } from "../../support/messages.ts";
import { present } from "../../support/present.ts";
import { drawFrom } from "../../support/random.ts";

const ROW = 10_000;
const host = { limits: { maxStateBytes: 42 * ROW } };
const groupOptions = { limits: { maxStateBytes: 8 * ROW } };

describe("an oversubscribed host", () => {
  it("refuses rows at either quota, says which, and can still delete a group", () =>
    withHosts(3, async (hosts) => {
      const { catalog, tenants } = await startTenants(hosts, 8, {
        host: () => host,
        groupOptions,
      });
      const errors: string[] = [];
      for (const [at, tenant] of tenants.entries()) {
        await tenant.transferLeadership(at % 3 + 1);
        const error = await assertRejects(async () => {
          for (let key = 0; key < 10; key++) {
            await tenant.commands.save({ key, bytes: ROW });
          }
        }, RaftError);
        assertEquals(error.code, "storeFull");
        errors.push(error.message);
      }
      assertMentions(`${errors[0]}`, "group's quota");
      assertMentions(`${errors[7]}`, "host's quota");
      const total = tenants.reduce(
        (sum, it) => sum + Number(it.status().stateBytes),
        0,
      );
      assert(total > 40 * ROW && total < 45 * ROW, `${total}`);
      const problems = JSON.stringify(tenants[7]?.problems());
      assertMentions(problems, "stateNearQuota", "storeFull", "host's quota");
      await catalog.delete("tenant-0");
      await tenants[7]?.commands.save({ key: 10, bytes: ROW });
    }));

  it("lets concurrent replacements use the room of the groups that they replace", () =>
    withHosts(3, async (hosts) => {
      const host = () => ({ limits: { maxStateBytes: 9.5 * ROW } });
      const { servers, tenants } = await startTenants(hosts, 2, { host });
      const backups = [];
      for (const tenant of tenants) {
        await tenant.commands.save({ key: 1, bytes: 4 * ROW });
        backups.push(await tenant.backup());
        await tenant.commands.save({ key: 1, bytes: 3 * ROW });
      }
      const restored = await Promise.all(
        backups.map((backup, at) =>
          present(servers[at]).catalog
            .create(`tenant-${at}`, { backup, replace: true, timers: "keep" })
        ),
      );
      for (const member of restored) {
        assert(present(member.status().stateBytes) >= 4 * ROW);
      }
    }));

  for (const hostCount of [1, 3]) {
    it(`lets as many concurrent restores succeed as fit on ${hostCount} hosts`, async () => {
      const draw = drawFrom(hostCount);
      for (let round = 0; round < 6; round++) {
        // Together with the originals, there is room for 12 rows.
        const sizes = [0, 1, 2].map(() =>
          round === 0 ? 10 : [3, 7, 10, 14][draw(4)] ?? 0
        );
        const rows = sizes.reduce((sum, size) => sum + size, 12.5);
        const host = () => ({ limits: { maxStateBytes: rows * ROW } });
        await withHosts(hostCount, async (hosts) => {
          const { servers, tenants } = await startTenants(hosts, 3, { host });
          const backups = await Promise.all(tenants.map(async (tenant, at) => {
            await tenant.commands.save({
              key: 1,
              bytes: present(sizes[at]) * ROW,
            });
            return await tenant.backup();
          }));
          const refused: number[] = [];
          let left = 12;
          await Promise.all(
            backups.map((backup, at) =>
              present(servers[at % hostCount]).catalog.create(`clone-${at}`, {
                backup,
                from: `tenant-${at}`,
                timers: "keep",
              }).then(() => left -= present(sizes[at]), (error) => {
                assertEquals(error.code, "storeFull");
                refused.push(present(sizes[at]));
              })
            ),
          );
          const isRight = left >= 0 && refused.every((size) => size > left);
          assert(isRight, `Refused ${refused} of ${sizes}`);
        });
      }
    });
  }

  it("decides the first write to an idle key-value store by the current room", () =>
    withHosts(1, async (hosts) => {
      const { catalog } = await hosts.start(1, { host });
      const [idle, large] = [
        await catalog.create("a"),
        await catalog.create("b"),
      ];
      const put = async (group: KvGroup, key: string, rows: number) => {
        const value = new Uint8Array(rows * ROW);
        return (await group.propose({ type: "put", key, value })).result.type;
      };
      await put(idle, "a", 5);
      await put(large, "a", 40);
      const error = await assertRejects(() => put(idle, "b", 1), RaftError);
      assertEquals(error.code, "storeFull");
      await catalog.delete("b");
      assertEquals(await put(idle, "b", 1), "put");
    }));
});

describe("a lone member", () => {
  it("raises the host's quota with its own", async () => {
    await using member = await startCustomMember({
      ...{ id: 1, members: ["host:1"], machine: new KvMachine() },
      storage: new MemoryStorage(),
      transport: new MemoryNetwork().transport(),
      limits: { maxStateBytes: 2 ** 50 },
    });
    assertEquals(member.status().maxStateBytes, 2 ** 50);
  });
});
