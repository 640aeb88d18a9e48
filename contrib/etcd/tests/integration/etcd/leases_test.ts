import type { KvLeaseId } from "../../../../../src/machines/kv/mod.ts";
import { assertEquals } from "@std/assert";
import { describe, it } from "node:test";
import { leaseGrant, leaseKeepAlive } from "../../support/etcd/client.ts";
import { onOneMember } from "../../support/etcd/cluster.ts";

describe("new leases of EtcdServer", () => {
  it(
    "do not reuse the IDs of an earlier cluster, whose clients could renew them",
    async () => {
      const ids: KvLeaseId[] = [];
      const grant = onOneMember(async ({ client }) => {
        const { id } = await client.call(leaseGrant, { ttl: 60 });
        assertEquals((await client.call(leaseKeepAlive, { id })).ttl, 60);
        for (const earlier of ids) {
          const { ttl } = await client.call(leaseKeepAlive, { id: earlier });
          assertEquals(ttl, 0);
        }
        ids.push(id);
      });
      await grant();
      await grant();
    },
  );

  it(
    "get a different ID after a collision",
    onOneMember(async ({ client, group, machine }) => {
      const propose = group.propose.bind(group);
      let first: KvLeaseId | undefined;
      group.propose = async (command, options) => {
        if (command.type === "grant" && first === undefined) {
          first = command.lease;
          await propose(command);
        }
        return await propose(command, options);
      };
      const { id } = await client.call(leaseGrant, { ttl: 60 });
      const leases = machine.query({ type: "leaseIds" });
      assertEquals(
        leases,
        {
          type: "leaseIds",
          leases: [first ?? 0, id].sort((a, b) => a < b ? -1 : 1),
        },
      );
    }),
  );
});
