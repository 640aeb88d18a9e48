/** The recipe in docs/guides/kv-machine.md#fencing. */
import { it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { KvMachine, lockKey } from "@balsa/raft/machines/kv";
import { startTestCluster } from "@balsa/raft/testing";

it("a condition on lockKey rejects the write of a former holder", async () => {
  await using cluster = await startTestCluster(() => new KvMachine(), {
    size: 1,
  });
  const group = cluster.member(1);
  async function save(token: number): Promise<boolean> {
    const { result } = await group.propose({
      type: "txn",
      if: [{ key: lockKey("report"), revision: token }],
      then: [{ type: "put", key: "report", value: new Uint8Array() }],
    });
    assert(result.type === "txn");
    return result.succeeded;
  }

  const take = { type: "lock", name: "report", ttlMs: 10_000 } as const;
  const { result: lock } = await group.propose({ ...take, owner: "A" });
  assert(lock.type === "lock" && lock.token !== null);
  assertEquals(await save(lock.token), true);

  await group.propose({ type: "revoke", lease: lock.lease });
  await group.propose({ ...take, owner: "B" });
  assertEquals(await save(lock.token), false);
});
