/** A write that resolves is stored, and one that finds no room rejects. */
import { describe, it } from "node:test";
import { assert, assertEquals, assertRejects } from "@std/assert";
import { isRaftError, RaftError } from "../../../../mod.ts";
import { KvMachine, withLock } from "../../../../src/machines/kv/mod.ts";
import { startTestCluster } from "../../../../src/testing/mod.ts";
import { seededRandom } from "../../../support/random.ts";

const limits = { maxStateBytes: 1 << 20 };
const put = (key: string, bytes = 50_000) =>
  ({ type: "put", key, value: new Uint8Array(bytes) }) as const;

describe("a KvMachine that runs out of room", () => {
  for (const seed of [1, 2, 3]) {
    it(`resolves exactly the writes that it stores (seed ${seed})`, async () => {
      const random = seededRandom(seed);
      const pick = <T>(list: readonly T[]) =>
        list[Math.floor(random() * list.length)] as T;
      await using cluster = await startTestCluster(() => new KvMachine(), {
        limits,
      });
      const stored = new Set<string>();
      let refusedCount = 0;
      for (let step = 0; step < 120; step++) {
        const member = pick(cluster.members);
        const key = `${step}`;
        if (random() < 0.15 && stored.size > 0) {
          const old = pick([...stored]);
          await member.propose({ type: "delete", key: old });
          stored.delete(old);
          continue;
        }
        const command = pick([
          put(key),
          { type: "txn", then: [put(key)] } as const,
          { type: "batch", commands: [put(key)] } as const,
        ]);
        try {
          await pick([member, member.session()]).propose(command);
          stored.add(key);
        } catch (error) {
          assert(isRaftError(error, "storeFull"), `${error}`);
          assertEquals(error.outcome, "notAppended");
          refusedCount++;
        }
      }
      const list = await cluster.member(1).read({
        type: "list",
        maxBytes: 8 << 20,
      });
      assert(list.type === "list");
      assertEquals(new Set(list.items.map(({ key }) => key)), stored);
      assert(
        refusedCount > 20 && stored.size >= 15,
        `${refusedCount}, ${stored.size}`,
      );
    });
  }

  it("rejects leases, locks and a batch that ran in part", async () => {
    await using cluster = await startTestCluster(() => new KvMachine(), {
      limits,
      size: 1,
    });
    const member = cluster.member(1);
    await member.propose(put("small", 1));
    await member.propose(put("large", 2 << 20));
    const refusal = async (call: () => Promise<unknown>) => {
      const error = await assertRejects(call, RaftError);
      assertEquals(error.code, "storeFull");
      return error;
    };
    await refusal(() => member.propose({ type: "grant", ttlMs: 1_000 }));
    const lock = { name: "job", owner: "a", ttlMs: 1_000 };
    await refusal(() => withLock(member, new KvMachine(), lock, () => {}));
    const commands = [{ type: "delete", key: "small" }, put("new")] as const;
    const { cause, outcome } = await refusal(() =>
      member.propose({ type: "batch", commands })
    );
    assertEquals(outcome, "unknown");
    assertEquals(cause, {
      type: "batch",
      results: [
        { type: "delete", revision: 3, deleted: true },
        { type: "full" },
      ],
    });
  });
});
