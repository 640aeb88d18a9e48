import { assertEquals, assertRejects } from "@std/assert";
import { describe, it } from "node:test";
import { EtcdServer } from "@balsa/kv/etcd";
import { put, type TestClient } from "./client.ts";
import { onOneMember } from "./cluster.ts";

const KIB = 1024;

/** Sends a request of this length, from 17 KiB to 2 MiB. Returns the outcome. */
function send(client: TestClient, length: number): Promise<string> {
  const request = { key: Uint8Array.of(97), value: new Uint8Array(length - 7) };
  return client.call(put, request).then(
    () => "ok",
    ({ code, message }) => `${code} ${message}`,
  );
}

describe("the limit for the requests of etcd clients", () => {
  it(
    "gives the errors of etcd at the same sizes as etcd",
    onOneMember(async ({ client }) => {
      const sizes = [100 * KIB - 17, 100 * KIB - 16, 612 * KIB, 612 * KIB + 1];
      assertEquals(await Promise.all(sizes.map((it) => send(client, it))), [
        "ok",
        "3 etcdserver: request is too large",
        "3 etcdserver: request is too large",
        "8 grpc: received message larger than max (626689 vs. 626688)",
      ]);
    }, { maxRequestBytes: 100 * KIB }),
  );

  it(
    "cannot be above 10 MiB",
    onOneMember(async ({ group, machine }) => {
      const options = { group, machine, host: "127.0.0.1", port: 0 };
      await assertRejects(
        () => EtcdServer.listen({ ...options, maxRequestBytes: 10_485_761 }),
        RangeError,
        "maxRequestBytes is 10485761, expected a whole number from 1024 to 10485760",
      );
    }),
  );
});
