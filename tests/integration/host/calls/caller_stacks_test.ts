/** Tests that the stack of a `RaftError` names the function that awaits the call. */
import { assert, assertEquals, assertStrictEquals } from "@std/assert";
import { describe, it } from "node:test";
import { RaftError } from "@balsa/raft";
import { connect } from "@balsa/raft/client";
import { KvMachine } from "@balsa/raft/machines/kv";
import { rpcApp } from "@balsa/raft/rpc";
import { startTestCluster } from "@balsa/raft/testing";
import { traceCall } from "../../../../src/contracts/errors.ts";
import { assertStacksNameCallers } from "../../../support/caller_stacks.ts";
import { newCounter, OPTIONS } from "../../../support/rpc/machine.ts";

const WAIT = { timeoutMs: 300 };

/** Returns a leader whose calls will wait in vain for a quorum. */
async function isolateLeader(cluster) {
  const leader = await cluster.leader();
  for (const { id } of cluster.members) {
    if (id !== leader.id) await cluster.crash(id);
  }
  return leader;
}

describe("the stack of a RaftError", () => {
  it("names the caller of a member's method", async () => {
    await using cluster = await startTestCluster(newCounter);
    const member = await isolateLeader(cluster);
    const add = { name: "add", input: 1 };
    await assertStacksNameCallers({
      command: () => member.commands.add(1, WAIT),
      query: () => member.queries.total(undefined, WAIT),
      queryAs: () => member.queries.total(undefined, { ...WAIT, caller: "a" }),
      propose: () => member.propose(add, WAIT),
      session: () => member.session().propose(add, WAIT),
      sequence: () =>
        member.session("a").propose(add, { ...WAIT, sequence: 0 }),
      read: () => member.read({ name: "total" }, WAIT),
      barrier: () => member.barrier(WAIT),
      backup: () => member.backup(WAIT),
      clearClient: () => member.clearClient("a", WAIT),
      change: () => member.changeMembership({ remove: [member.id] }, WAIT),
      admit: () => member.admit({ address: "new:1" }, WAIT),
      leaveJoint: () => member.leaveJoint(WAIT),
      transfer: () => member.transferLeadership(undefined, WAIT),
    });
  });

  it("names the caller if the leader refuses the call", async () => {
    await using cluster = await startTestCluster(newCounter);
    const member = cluster.member(1);
    await assertStacksNameCallers({
      command: () => member.commands.add("text"),
      query: () => member.queries.page("text"),
      change: () => member.changeMembership({ remove: [9] }),
    });
  });

  it("names the caller of a key-value machine", async () => {
    await using cluster = await startTestCluster(() => new KvMachine());
    const member = await isolateLeader(cluster);
    const value = new Uint8Array(1);
    await assertStacksNameCallers({
      put: () => member.propose({ type: "put", key: "a", value }, WAIT),
      get: () => member.read({ type: "get", key: "a" }, WAIT),
    });
  });

  it("names the caller of a client's method", async () => {
    await using cluster = await startTestCluster(newCounter, { size: 1 });
    const app = rpcApp(cluster.member(1), OPTIONS);
    const headers = { user: "ada" };
    const fetches = [
      async (url, init) => await app.request(url, init),
      () => Promise.reject(new Error("The connection was refused")),
    ];
    for (const fetch of fetches) {
      const { commands, queries } = connect("http://a", { fetch, headers });
      const { signal } = new AbortController();
      await assertStacksNameCallers({
        command: () => commands.add("text", WAIT),
        query: () => queries.page("text", { ...WAIT, signal }),
      });
    }
  });

  it("differs for calls that have failed with the same error", async () => {
    const shared = new RaftError("timeout", "No quorum", { cause: 1 });
    const { stack } = shared;
    const call = Promise.reject(shared);
    async function first() {
      await traceCall(call, {});
    }
    async function second() {
      await traceCall(call, {});
    }
    const [a, b] = await Promise.allSettled([first(), second()]);
    assertEquals([{ ...a.reason }, a.reason.cause], [{ ...shared }, 1]);
    assertEquals(shared.stack, stack);
    assert(/first/.test(a.reason.stack) && !/second/.test(a.reason.stack));
    assert(/second/.test(b.reason.stack) && !/first/.test(b.reason.stack));
  });

  it("is left alone if the error is the reason of the caller's signal", async () => {
    await using cluster = await startTestCluster(newCounter);
    const member = await isolateLeader(cluster);
    const controller = new AbortController();
    const { signal } = controller;
    const calls = Promise.allSettled([
      member.commands.add(1, { signal }),
      member.queries.total(undefined, { signal }),
      member.propose({ name: "add", input: 1 }, { signal }),
      member.read({ name: "total" }, { signal }),
    ]);
    controller.abort(new RaftError("stopped", "The job has ended"));
    for (const { reason } of await calls) {
      assertStrictEquals(reason, signal.reason);
    }
  });
});
