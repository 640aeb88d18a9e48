/** Runs programs that use the API of etcd. */
import type { KvLeaseId } from "../../../../../src/machines/kv/mod.ts";
import { assert, assertEquals } from "@std/assert";
import { execFile } from "node:child_process";
import { describe, it } from "node:test";
import { promisify } from "node:util";
import {
  deleteRange,
  leaseGrant,
  put,
  range,
} from "../../support/etcd/client.ts";
import {
  type EtcdMember,
  onOneMember,
  withMembers,
} from "../../support/etcd/cluster.ts";
import { requires } from "../../../../../tests/support/requires.ts";
import { temporaryDirectory } from "../../../../../tests/support/temporary_directory.ts";
import { TestProcess } from "../../../../../tests/support/e2e/process.ts";

/** A program for Node with the npm package `etcd3`. */
const PROGRAM = `
import { once } from "node:events";
import { Etcd3 } from "etcd3";
const client = new Etcd3({ hosts: process.argv.slice(2) });
const lines = [];

await client.put("config/a").value("1");
await client.put("config/b").value("2");
lines.push(await client.getAll().prefix("config/").strings());

const swap = () =>
  client.if("config/a", "Value", "==", "1")
    .then(client.put("config/a").value("3")).commit();
lines.push((await swap()).succeeded, (await swap()).succeeded);

const lock = await client.lock("job").ttl(10).acquire();
const second = client.lock("job").ttl(10).acquire();
lines.push(await second.then(() => "two locks", () => "locked"));
await lock.release();

const seen = [];
const watcher = await client.watch().prefix("log/").create();
watcher.on("put", ({ value }) => seen.push(Number(value.toString())));
for (let at = 0; at < 20; at++) {
  if (at === 10) {
    // The test now stops the first member.
    console.log("half");
    await once(process.stdin, "data");
  }
  await client.put("log/" + at).value(at);
}
while (seen.length < 20) await new Promise((done) => watcher.once("put", done));
lines.push(seen);
console.log(JSON.stringify(lines));
process.exit();
`;

describe("the client etcd3 from npm", () => {
  it("reads, writes, locks, and watches while a member stops", async () => {
    const folder = temporaryDirectory();
    const file = `${folder}/program.mjs`;
    await Deno.writeTextFile(file, PROGRAM);
    const installed = await new Deno.Command("npm", {
      args: ["install", "--silent", "--prefix", folder, "etcd3@1.1.2"],
    }).output();
    assert(installed.success, new TextDecoder().decode(installed.stderr));
    await withMembers(3, async (...members) => {
      const [first] = members;
      assert(first !== undefined);
      const hosts = members.map(({ server }) => `127.0.0.1:${server.port}`);
      await using program = new TestProcess(["node", file, ...hosts]);
      await program.line(/^half$/);
      await first.server.close();
      program.write("\n");
      const [result] = await program.line(/^\[.*/);
      assertEquals(JSON.parse(result), [
        { "config/a": "1", "config/b": "2" },
        ...[true, false, "locked"],
        Array.from({ length: 20 }, (_, at) => at),
      ]);
    });
  });
});

/** Takes a lock twice with each of two clients for Python. */
const PYTHON = `
import sys, etcd3, etcd3gw
port = int(sys.argv[1])
for client in (etcd3.client(port=port), etcd3gw.client(port=port)):
    first, second = client.lock("job", ttl=600), client.lock("job", ttl=600)
    print(first.acquire(), first.is_acquired(), second.is_acquired())
    first.release()
    print(second.acquire(), first.is_acquired(), second.is_acquired())
    second.release()
`;

describe("the clients etcd3 and etcd3gw for Python", () => {
  const run = promisify(execFile);
  // Debian's packages are visible only to the system Python.
  const python = "/usr/bin/python3";
  it(
    "take and release locks",
    requires("python clients"),
    onOneMember(async ({ server }) => {
      const { stdout } = await run(python, ["-c", PYTHON, `${server.port}`]);
      assertEquals(stdout, "True True False\nTrue False True\n".repeat(2));
    }),
  );
});

describe("examples/etcd_copy.ts", () => {
  /** Runs the script. Returns its output. */
  const run = async (...members: readonly EtcdMember[]) => {
    const urls = members.map(({ server }) => `http://127.0.0.1:${server.port}`);
    const [config = "", script = ""] = [
      "../../../../../deno.json",
      "../../../../../examples/etcd_copy.ts",
    ].map((path) => new URL(path, import.meta.url).pathname);
    const { stderr, stdout } = await new Deno.Command(Deno.execPath(), {
      args: ["run", "-A", "--config", config, script, ...urls],
    }).output();
    const text = new TextDecoder();
    return text.decode(stdout) + text.decode(stderr);
  };

  it("copies keys of all sizes with their leases", () =>
    withMembers(1, async (from) => {
      assert(from !== undefined);
      const key = (text: string) => new TextEncoder().encode(text);
      await from.client.call(leaseGrant, { ttl: 600, id: -(2n ** 62n) - 1n });
      const large = new Uint8Array(1_500_000).fill(7);
      // A large request must arrive whole.
      for (let at = 0; at < 20; at++) {
        await from.client.call(put, { key: key(`large ${at}`), value: large });
      }
      await Promise.all(
        Array.from(
          { length: 1_200 },
          (_, at) =>
            from.client.call(put, { key: key(`é${at}`), value: key(`${at}`) }),
        ),
      );
      await from.client.call(put, {
        key: Uint8Array.of(0xff),
        lease: -(2n ** 62n) - 1n,
      });
      await from.client.call(put, { key: key("/locks/a") });
      await withMembers(1, async (to) => {
        assert(to !== undefined);
        assertEquals(await run(from, to), "1222 keys copied\n");
        const all = { key: Uint8Array.of(0), rangeEnd: Uint8Array.of(0) };
        const [source, copy] = await Promise.all([from, to].map(async (one) => {
          const { kvs } = await one.client.call(range, all);
          return kvs.map((
            { key, lease, value },
          ) => [key, value.length, lease !== 0]);
        }));
        assertEquals(copy, source);
        const removed = await to.client.call(deleteRange, all);
        assertEquals(removed.deleted, 1_222);
      });
    }));

  it("continues if leases expire during the copy", () =>
    withMembers(1, async (from) => {
      assert(from !== undefined);
      const value = new Uint8Array();
      const put = (key: string, lease?: number) =>
        ({ type: "put", key, value, lease }) as const;
      const keys = Array.from({ length: 600 }, (_, at) => `k${1_000 + at}`);
      const commands = [
        { type: "grant", lease: 1, ttlMs: 600_000 } as const,
        { type: "grant", lease: 2, ttlMs: 600_000 } as const,
        ...[put("a", 1), ...keys.map((key) => put(key)), put("y", 2)],
        put("z", 1),
      ];
      await from.group.propose({ type: "batch", commands });
      await withMembers(1, async (to) => {
        assert(to !== undefined);
        const apply = to.machine.apply.bind(to.machine);
        const revoke = (lease: KvLeaseId) =>
          [{ index: 1, term: 1, command: { type: "revoke", lease } }] as const;
        to.machine.apply = (entries) => {
          const results = apply(entries);
          if ([...to.machine.entries()].length === 0) return results;
          // The target has the first keys. Now the copy of lease 1 ends on the
          // target, and lease 2 ends on the source.
          to.machine.apply = apply;
          const [first] = to.machine.entries();
          apply(revoke(first?.lease ?? 0));
          from.machine.apply(revoke(2));
          return results;
        };
        assertEquals(await run(from, to), "602 keys copied\n");
        const copied = [...to.machine.entries()].map(({ key }) => key);
        assertEquals(copied, [...keys, "z"]);
      });
    }));
});
