import { assert, assertEquals } from "@std/assert";
import { describe, it } from "node:test";
import { until } from "../../../../../tests/support/waiting.ts";
import {
  alarm,
  compact,
  deleteRange,
  describeOutcome,
  hashKv,
  put,
  rpc,
  Status,
  txn,
} from "../../support/etcd/client.ts";
import { onOneMember, withMembers } from "../../support/etcd/cluster.ts";

const bytes = (text: string) => new TextEncoder().encode(text);
const moveLeader = rpc("Maintenance/MoveLeader", "MoveLeaderRequest", "Empty");
const authStatus = rpc("Auth/AuthStatus", "Empty", "AuthStatusResponse");

describe("the hash of the keys", () => {
  it("differs between revisions, but not between members", () =>
    withMembers(2, async (...members) => {
      assert(members[0] !== undefined);
      const { client } = members[0];
      const [a, b] = [bytes("a"), bytes("b")];
      const success = [a, b].map((key) => ({ requestPut: { key, value: a } }));
      const writes = [
        () => client.call(put, { key: a, value: a }),
        () => client.call(put, { key: a, value: a }),
        () => client.call(txn, { success }),
        () => client.call(deleteRange, { key: a }),
        () => client.call(put, { key: a, value: b }),
        // Only an open-ended deletion may follow a write of the same key.
        () =>
          client.call(txn, {
            success: [
              { requestPut: { key: b } },
              { requestDeleteRange: { key: b, rangeEnd: Uint8Array.of(0) } },
            ],
          }),
      ];
      const hashes = new Map<number, number>();
      for (const write of writes) {
        await write();
        const { hash, header } = await client.call(hashKv, {});
        hashes.set(header?.revision ?? 0, hash);
      }
      assertEquals(new Set(hashes.values()).size, writes.length);
      await client.call(compact, { revision: 3 });
      for (const { client, group } of members) {
        await group.barrier();
        const outcomes = [2, 8].map((revision) =>
          describeOutcome(client.call(hashKv, { revision }))
        );
        assertEquals(await Promise.all(outcomes), [
          `${Status.OutOfRange} etcdserver: mvcc: required revision has been compacted`,
          `${Status.OutOfRange} etcdserver: mvcc: required revision is a future revision`,
        ]);
        for (const revision of [3, 4, 5, 6, 7]) {
          const { compactRevision, hash } = await client.call(hashKv, {
            revision,
          });
          assertEquals([hash, compactRevision], [hashes.get(revision), 3]);
        }
      }
    }));

  it(
    "yields to the event loop, and ignores concurrent writes",
    onOneMember(async ({ client, group, machine }) => {
      const value = new Uint8Array(1_000_000);
      for (let at = 0; at < 12; at++) {
        await group.propose({ type: "put", key: `k${at}`, value });
      }
      const { hash } = await client.call(hashKv, {});
      const entries = machine.entries.bind(machine);
      let hasChanged = false;
      machine.entries = () => {
        setTimeout(() => {
          const command = { type: "delete", key: "k9" } as const;
          machine.apply([{ index: 1, term: 1, command }]);
          hasChanged = true;
        });
        const items = entries();
        return (function* () {
          yield* items;
          assert(hasChanged);
        })();
      };
      assertEquals((await client.call(hashKv, {})).hash, hash);
    }),
  );
});

describe("the maintenance calls of etcd clients", () => {
  it("transfer leadership only from the leader and to a member", () =>
    withMembers(2, async (...members) => {
      const leader = await until(() =>
        members.find(({ group }) => group.status().role === "leader")
      );
      const other = members.find((it) => it !== leader);
      assert(other !== undefined);
      const targetId = other.group.id;
      assertEquals([
        await describeOutcome(other.client.call(moveLeader, { targetId })),
        await describeOutcome(leader.client.call(moveLeader, { targetId: 0 })),
        await describeOutcome(leader.client.call(moveLeader, { targetId })),
      ], [
        `${Status.FailedPrecondition} etcdserver: not leader`,
        `${Status.FailedPrecondition} etcdserver: bad leader transferee`,
        "ok",
      ]);
      assertEquals(leader.group.status().leader, targetId);
    }));

  it(
    "cannot raise an alarm",
    onOneMember(async ({ client }) => {
      const call = client.call(alarm, { action: "ACTIVATE", alarm: "CORRUPT" });
      assert(
        (await describeOutcome(call)).startsWith(`${Status.Unimplemented} `),
      );
    }),
  );

  it(
    "require the admin token to change the cluster or read the whole store",
    onOneMember(async ({ client }) => {
      const names = [
        ...["Defragment", "Hash", "HashKV", "MoveLeader"].map((it) =>
          `Maintenance/${it}`
        ),
        ...["Add", "Remove", "Update", "Promote"].map((it) =>
          `Cluster/Member${it}`
        ),
      ];
      for (const name of names) {
        const call = client.call(
          rpc(name, "Empty", "Empty"),
          {},
          { token: "a" },
        );
        assertEquals(
          await describeOutcome(call),
          `${Status.PermissionDenied} etcdserver: permission denied`,
        );
      }
      assertEquals((await client.call(authStatus, {})).enabled, true);
    }, { authenticateAdmin: (password) => password === "admin" }),
  );
});
