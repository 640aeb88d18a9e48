import { describe, it } from "node:test";
import { assertEquals, assertRejects } from "@std/assert";
import { KvBatcher } from "../../../util/batcher.ts";
import { RaftError } from "../../../../../src/contracts/errors.ts";
import {
  type KvCommand,
  KvMachine,
  type KvResult,
  type KvSingleCommand,
} from "../../../../../src/machines/kv/mod.ts";
import type { KvListAnswer } from "../../../../../src/machines/kv/queries.ts";
import type { KvPut } from "../../../../../src/machines/kv/types.ts";
import { startTestCluster } from "../../../../../src/testing/mod.ts";

/** A group of one member that applies each command at once. */
class Group {
  readonly machine = new KvMachine();
  /** All proposed commands. */
  readonly log: KvCommand[] = [];
  /** Called before a command is applied. */
  check: (command: KvCommand) => void = () => {};

  async propose(
    input: KvCommand,
  ): Promise<{ readonly result: KvResult }> {
    await Promise.resolve();
    this.check(input);
    let command: KvCommand;
    try {
      command = this.machine.command.parse(input);
    } catch (cause) {
      const options = { outcome: "notAppended", cause } as const;
      throw new RaftError("invalidCommand", "The command is invalid", options);
    }
    const index = this.log.push(command);
    const [result] = this.machine.apply([{ index, term: 1, command }]);
    if (result === undefined) throw new Error("no result");
    return { result };
  }
}

function put(key: string, length = 1): KvSingleCommand {
  return { type: "put", key, value: new Uint8Array(length) };
}

const keysOf = (command: KvCommand): string[] =>
  command.type === "batch"
    ? command.commands.flatMap(keysOf)
    : "key" in command
    ? [command.key]
    : [command.type];

describe("KvBatcher", () => {
  it("combines small writes that begin in the same turn", async () => {
    const group = new Group();
    const batcher = new KvBatcher(group);
    const absent = { type: "absent" } as const;
    const results = await Promise.all([
      batcher.propose(put("a")),
      Promise.resolve().then(() => batcher.propose(put("b"))),
      batcher.propose({ ...put("a"), expect: absent } as KvSingleCommand),
      batcher.propose({ type: "delete", key: "a" }),
    ]);
    assertEquals(results, [
      { type: "put", revision: 1 },
      { type: "put", revision: 3 },
      { type: "conflict", revision: 1 },
      { type: "delete", revision: 2, deleted: true },
    ]);
    assertEquals(group.log.map(({ type }) => type), ["batch"]);
    await batcher.propose(put("c"));
    assertEquals(group.log.map(({ type }) => type), ["batch", "put"]);
  });

  it("combines renewals of leases with other writes", async () => {
    const group = new Group();
    const batcher = new KvBatcher(group);
    const { lease } = await batcher.propose({ type: "grant", ttlMs: 1_000 }) as
      & KvResult
      & { readonly type: "lease" };
    const results = await Promise.all([
      batcher.propose(put("a")),
      batcher.propose({ type: "renew", lease }),
      batcher.propose({ type: "renew", lease: Number(lease) + 1 }),
      batcher.propose(put("b")),
    ]);
    assertEquals(results, [
      { type: "put", revision: 1 },
      { type: "lease", lease, ttlMs: 1_000 },
      { type: "noSuchLease", lease: Number(lease) + 1 },
      { type: "put", revision: 2 },
    ]);
    assertEquals(group.log.map(({ type }) => type), ["grant", "batch"]);
  });

  it("proposes other commands alone, and keeps the order of the calls", async () => {
    const group = new Group();
    const batcher = new KvBatcher(group);
    const read = [{ type: "get", key: "a" }] as const;
    await Promise.all([
      batcher.propose(put("a")),
      batcher.propose(put("b")),
      batcher.propose({ type: "txn", then: read }),
      batcher.propose(put("large", 100_000)),
      batcher.propose(put("c")),
    ]);
    assertEquals(group.log.map(keysOf), [
      ["a", "b"],
      ["txn"],
      ["large"],
      ["c"],
    ]);
  });

  it("lets the caller mutate a command after proposing it", async () => {
    const group = new Group();
    const batcher = new KvBatcher(group);
    const value = new Uint8Array([1]);
    const first = batcher.propose({ type: "put", key: "a", value });
    value[0] = 2;
    await Promise.all([
      first,
      batcher.propose({ type: "put", key: "b", value }),
    ]);
    const { items } = group.machine.query({ type: "list" }) as KvListAnswer;
    assertEquals(items.map(({ value }) => [...value]), [[1], [2]]);
  });

  it("limits the length of a batch", async () => {
    const group = new Group();
    const batcher = new KvBatcher(group);
    const writes = Array.from({ length: 300 }, (_, at) => put(`${at}`));
    await Promise.all(writes.map((write) => batcher.propose(write)));
    assertEquals(group.log.map((batch) => keysOf(batch).length), [256, 44]);
  });

  it("rejects only the invalid commands of a batch", async () => {
    const group = new Group();
    const batcher = new KvBatcher(group);
    const settled = await Promise.allSettled([
      batcher.propose(put("a")),
      batcher.propose(put("")),
      batcher.propose({ ...put("c"), value: "16" } as unknown as KvPut),
      batcher.propose(put("b")),
    ]);
    assertEquals(settled.map(({ status }) => status), [
      "fulfilled",
      "rejected",
      "rejected",
      "fulfilled",
    ]);
    assertEquals(group.log.map(keysOf), [["a"], ["b"]]);
  });

  it("deletes in a full store, and refuses only the puts", async () => {
    const limits = { maxStateBytes: 1 << 20 };
    await using cluster = await startTestCluster(() => new KvMachine(), {
      limits,
      size: 1,
    });
    const member = cluster.member(1);
    await member.propose(put("small"));
    await member.propose(put("large", 2 << 20));
    const batcher = new KvBatcher(member);
    const deletion = batcher.propose({ type: "delete", key: "small" });
    const error = await assertRejects(
      () => batcher.propose(put("new")),
      RaftError,
    );
    assertEquals(error.code, "storeFull");
    assertEquals(await deletion, {
      type: "delete",
      revision: 3,
      deleted: true,
    });
  });

  it("does not retry a batch whose outcome is unknown (H104)", async () => {
    const group = new Group();
    group.check = () => {
      throw new RaftError("timeout", "No leader", { outcome: "unknown" });
    };
    const batcher = new KvBatcher(group);
    const calls = ["a", "b"].map((key) => batcher.propose(put(key)));
    for (const call of calls) {
      const { outcome } = await assertRejects(() => call, RaftError);
      assertEquals(outcome, "unknown");
    }
    assertEquals(group.log, []);
  });
});
