import { assert, assertEquals, assertRejects } from "@std/assert";
import { describe, it } from "node:test";
import { EtcdError, etcdError } from "../../../etcd/errors.ts";
import { JSON_FORMAT } from "../../../etcd/json.ts";
import { lockServices } from "../../../etcd/locks.ts";
import { EtcdStore } from "../../../etcd/store.ts";
import {
  deleteRange,
  leaseGrant,
  put,
  range,
  type Rpc,
  Status,
} from "../../support/etcd/client.ts";
import { onOneMember } from "../../support/etcd/cluster.ts";

const encoder = new TextEncoder();
const bytes = (text: string) => encoder.encode(text);
const name = bytes("a");
/** The keys of the clients that hold the lock or wait for it. */
const keys = { key: bytes("a/"), rangeEnd: bytes("a0") };

const lock: Rpc<"LockRequest", "LockResponse"> = {
  path: "/v3lockpb.Lock/Lock",
  request: "LockRequest",
  response: "LockResponse",
};
const observe: Rpc<"LeaderRequest", "LeaderResponse"> = {
  path: "/v3electionpb.Election/Observe",
  request: "LeaderRequest",
  response: "LeaderResponse",
};

/**
 * Queues lease 2 behind lease 1, then ends lease 1. The returned function gives
 * the waiter's response.
 */
async function nextHolder(store: EtcdStore): Promise<() => Promise<unknown>> {
  const { group, machine } = store;
  const method = lockServices(store)["v3lockpb.Lock"]?.Lock;
  assert(method?.type === "unary");
  const { signal } = new AbortController();
  const acquire = async (lease: number) => {
    await group.propose({ type: "grant", ttlMs: 60_000, lease });
    const request = { name: btoa("a"), lease: `${lease}` };
    return method.respond(JSON_FORMAT, request, { signal });
  };
  await acquire(1);
  const second = acquire(2);
  // The caller handles the error.
  second.catch(() => {});
  while ([...machine.entries()].length < 2) await machine.changed();
  await group.propose({ type: "revoke", lease: 1 });
  return () => second;
}

describe("locks of EtcdServer", () => {
  const passwords = new Set(["kept", "removed"]);
  it(
    "serve no call that is pending when its password is removed",
    onOneMember(async ({ client, machine }) => {
      const headers = { token: "removed" };
      await client.call(lock, { name }, { token: "kept" });
      const heldBack = client.stream(put, headers);
      heldBack.send({ key: bytes("b") });
      const waiting = client.call(lock, { name }, headers);
      while ([...machine.entries()].length < 2) await machine.changed();
      passwords.delete("removed");
      heldBack.endRequests();
      await assertRejects(() => waiting);
      assertEquals((await heldBack.ended)?.code, Status.Unauthenticated);
      assertEquals([...machine.entries()].length, 1);
    }, { authenticate: (password) => passwords.has(password) }),
  );

  it(
    "keep a client's queue position when it retries",
    onOneMember(async ({ client }) => {
      const { id: lease } = await client.call(leaseGrant, { ttl: 60 });
      const { key } = await client.call(lock, { name });
      const [first, second] = [client.stream(lock), client.stream(lock)];
      for (const [at, call] of [first, second].entries()) {
        call.send({ name, lease });
        call.endRequests();
        const isWaiting = async () => {
          const { kvs } = await client.call(range, keys);
          const own = kvs.find((kv) => kv.lease === lease);
          return own?.version === at + 1;
        };
        while (!await isWaiting());
      }
      first.close();
      // The server handles the end of the first call before the last write.
      await client.call(range, keys);
      await client.call(put, { key: bytes("b") });
      await client.call(deleteRange, { key });
      assertEquals(await second.ended, undefined);
    }),
  );

  it(
    "pass to the next client in the queue, even if a client before it has left",
    onOneMember(async ({ client }) => {
      const { key } = await client.call(lock, { name });
      const countIs = async (wanted: number) => {
        while ((await client.call(range, keys)).count !== wanted);
      };
      const [second, third] = [client.stream(lock), client.stream(lock)];
      for (const [at, call] of [second, third].entries()) {
        call.send({ name });
        call.endRequests();
        await countIs(at + 2);
      }
      second.close();
      await countIs(2);
      assertEquals(third.responses, []);
      await client.call(deleteRange, { key });
      assertEquals(await third.ended, undefined);
    }),
  );

  it(
    "do not wake their waiters on a write to an unrelated key",
    onOneMember(async ({ client, machine }) => {
      await client.call(lock, { name });
      const observer = client.stream(observe);
      observer.send({ name });
      await observer.until((responses) => responses.length === 1);
      const waiting = Array.from({ length: 20 }, () => client.stream(lock));
      for (const call of waiting) {
        call.send({ name });
        call.endRequests();
      }
      while ((await client.call(range, keys)).count !== 21);
      await client.call(put, { key: bytes("b") });
      let read = 0;
      const query = machine.query.bind(machine);
      machine.query = (one) => {
        const response = query(one);
        if (response.type === "range") read += response.items.length;
        return response;
      };
      await client.call(put, { key: bytes("b") });
      assertEquals(read, 0);
      for (const call of [observer, ...waiting]) call.close();
    }),
  );

  it(
    "stay with their holder if it cancels a retried request",
    onOneMember(async ({ group, machine }) => {
      const services = lockServices(new EtcdStore({ group, machine }));
      const method = services["v3lockpb.Lock"]?.Lock;
      assert(method?.type === "unary");
      await group.propose({ type: "grant", ttlMs: 60_000, lease: 7 });
      const acquire = (name: string, { signal }: AbortController) =>
        method.respond(
          JSON_FORMAT,
          { name: btoa(name), lease: "7" },
          { signal },
        );
      await acquire("held", new AbortController());
      for (const name of ["held", "new"]) {
        const closing = new AbortController();
        const call = acquire(name, closing);
        closing.abort();
        await call.catch(() => {});
      }
      const left = [...machine.entries()].map(({ key }) => key);
      assertEquals(left, ["held/7"]);
    }),
  );

  it(
    "refuse a client whose lease has ended, even if its member does not know this yet",
    onOneMember(async ({ group, machine }) => {
      /** Applies the end of lease 2 only when it catches up with the group. */
      class LateStore extends EtcdStore {
        override async catchUp(): Promise<void> {
          await this.propose({ type: "revoke", lease: 2 });
          await super.catchUp();
        }
      }
      const second = await nextHolder(new LateStore({ group, machine }));
      const error = await assertRejects(second, EtcdError);
      assertEquals(error.message, etcdError("leaseNotFound").message);
    }),
  );

  it(
    "do not pass to a client that got an error while it waited",
    onOneMember(async ({ group, machine }) => {
      class SeparatedStore extends EtcdStore {
        override catchUp(): Promise<void> {
          return Promise.reject(new Error("no leader"));
        }
      }
      const second = await nextHolder(new SeparatedStore({ group, machine }));
      await assertRejects(second, Error, "no leader");
      while ([...machine.entries()].length > 0) await machine.changed();
    }),
  );
});
