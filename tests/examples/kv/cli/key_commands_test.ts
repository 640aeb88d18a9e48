/** Tests the commands for keys, leases and locks against members in memory. */
import { assertEquals, assertExists, assertMatch } from "@std/assert";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { after, before, describe, it } from "node:test";
import { keyFromBytes, type KvCommand } from "@balsa/raft/machines/kv";
import { KV } from "../../../../contrib/etcd/cli/commands.ts";
import { listen } from "../../../../contrib/etcd/http/listen.ts";
import type { CommandIo } from "../../../../src/cli/process_io.ts";
import { type Ran, runAs } from "../../../cli/run.ts";
import { temporaryDirectory } from "../../../support/temporary_directory.ts";
import { Trio } from "../support/trio.ts";

const BINARY_KEY = keyFromBytes(new Uint8Array([0x65, 0x2f, 0xff]));
const BROKEN_PIPE = Object.assign(new Error("Broken pipe"), { code: "EPIPE" });

describe("The commands of kv", () => {
  let trio: Trio;
  let server: Awaited<ReturnType<typeof listen>>;

  before(async () => {
    trio = await Trio.start({ timeoutMs: 10_000, history: 100, realIo: true });
    const [member] = trio.members;
    assertExists(member);
    server = await listen({ host: "127.0.0.1", port: 0 }, member.app.fetch);
  });
  after(async () => {
    await server.close(0);
    await trio.stop();
  });

  function kv(words: string, io?: Partial<CommandIo>): Promise<Ran> {
    const endpoint = `127.0.0.1:${server.address.port}`;
    return runAs(KV, ["--endpoint", endpoint, ...words.split(" ")], io);
  }

  /** Returns the output of a command that must succeed. */
  async function text(words: string, io?: Partial<CommandIo>): Promise<string> {
    const { code, err, out } = await kv(words, io);
    assertEquals([code, err], [0, ""]);
    return out;
  }

  async function json(words: string) {
    return JSON.parse(await text(`--json ${words}`));
  }

  /** Returns the code of the error of a command that must exit with 1. */
  async function failure(words: string): Promise<string> {
    const { code, err, out } = await kv(`--json ${words}`);
    assertEquals([code, out], [1, ""]);
    return JSON.parse(err).error.code;
  }

  /** Writes what only etcd clients can write. */
  async function propose(command: KvCommand): Promise<void> {
    await trio.members[0]?.group.propose(command);
  }

  function fileWith(content: string | Uint8Array): string {
    const path = join(temporaryDirectory(), "txn.json");
    writeFileSync(path, content);
    return path;
  }

  it("write, read and delete a key", async () => {
    const { revision } = await json("put a/b old");
    assertEquals(
      await text("put a/b hi"),
      `written at revision ${revision + 1}`,
    );
    assertEquals(await text("get a/b --consistency lease"), "hi");
    assertEquals(await text(`get a/b --revision ${revision}`), "old");
    assertEquals(
      await json("get a/b"),
      { key: "a/b", value: "aGk=", revision: revision + 1 },
    );
    assertEquals(
      await text("delete a/b"),
      `deleted at revision ${revision + 2}`,
    );
    assertEquals(await text("delete a/b"), "the key did not exist");
    assertEquals(await json("delete a/b"), {
      revision: revision + 2,
      deleted: false,
    });
    assertEquals(await failure("get a/b"), "noSuchKey");
    assertEquals(await failure("get a/b --group 7"), "noSuchGroup");
  });

  it("write only if the key has the given revision", async () => {
    const { revision } = await json("put c x --if-revision 0");
    assertEquals(
      await failure("put c y --if-revision 0"),
      "preconditionFailed",
    );
    const wrong = `--if-revision ${revision + 1}`;
    assertEquals(await failure(`delete c ${wrong}`), "preconditionFailed");
    assertEquals(
      (await json(`delete c --if-revision ${revision}`)).deleted,
      true,
    );
  });

  it("apply a write with an idempotency key once", async () => {
    const once = "--idempotency-key till-4/17";
    const first = await json(`put paid 100 ${once}`);
    await text("put paid 0");
    assertEquals(await json(`put paid 100 ${once}`), first);
    assertEquals(await failure(`put paid 200 ${once}`), "sequenceReused");
    assertEquals((await kv("put paid 300 --idempotency-key 17")).code, 1);
    assertEquals(await text("get paid"), "0");
  });

  it("run a transaction, and describe each result", async () => {
    const { revision } = await json("put t hi");
    const otherwise = [{ get: "t" }, { get: "u" }, { delete: "u" }];
    const txn = { if: [{ key: "t", exists: false }], else: otherwise };
    const file = fileWith(JSON.stringify(txn));
    assertEquals((await text(`txn ${file}`)).split("\n"), [
      `the conditions did not hold: ran else, at revision ${revision}`,
      "1. t is hi",
      "2. u does not exist",
      "3. not deleted: the key did not exist",
    ]);
    const body = JSON.stringify(txn);
    const response = await trio.call("/txn", { method: "POST", body });
    assertEquals(await json(`txn ${file}`), response.json);
  });

  it("refuse a malformed transaction, and name the wrong field", async () => {
    const latin1 = Array.from(
      '{"then":[{"delete":"ö"}]}',
      (it) => it.charCodeAt(0),
    );
    const file = fileWith(new Uint8Array(latin1));
    assertEquals(await failure(`txn ${file}`), "badRequest");
    assertMatch((await kv(`txn ${fileWith('{"than":[]}')}`)).err, /"than"/);
  });

  it("list keys in pages, up to --limit, and stop when the output is closed", async () => {
    for (let first = 1_000; first < 3_100; first += 100) {
      const then = Array.from({ length: 100 }, (_, at) => (
        {
          type: "put",
          key: `p/${first + at}`,
          value: new Uint8Array(),
        } as const
      ));
      await propose({ type: "txn", then });
    }
    const { items, next } = await json("list p/ --limit 2000");
    assertEquals([items.length, next], [2_000, "p/2999"]);
    const rest = await json(`list p/ --after ${next} --limit 100`);
    assertEquals([rest.items[0].key, rest.next], ["p/3000", null]);
    assertEquals((await text("list p/")).split("\n").length, 2_100);
    let writes = 0;
    const write = () => (writes++, Promise.reject(BROKEN_PIPE));
    assertEquals([await text("list p/", { write }), writes], ["", 1]);
    assertMatch((await kv("list p/ --revision 1")).err, /--history/);
    assertEquals(await json("delete --prefix p/"), { deleted: 2_100 });
  });

  it("escape keys and values, and align lists only on a terminal", async () => {
    const { revision } = await json("put e/\t \t\\\u0090");
    const value = new Uint8Array([0x61, 0x5c, 0x80]);
    await propose({ type: "put", key: BINARY_KEY, value });
    const binary = ["e/\\xff", "a\\\\\\x80"].join("\t");
    assertEquals((await text("list e/")).split("\n"), [
      `${revision}\te/\\t\t\\t\\\\\\u0090`,
      `${revision + 1}\t${binary}`,
    ]);
    assertMatch(
      await text("list e/", { isTerminal: true }),
      /^REVISION +KEY +VALUE\n/,
    );
    assertEquals((await json("list e/")).items[1].key, BINARY_KEY);
    assertEquals(
      await firstChange(`e/ --from ${revision}`),
      `${revision + 1}\tput\t${binary}\n`,
    );
    assertEquals(await json("delete --prefix e/"), { deleted: 2 });
  });

  it("accept escaped keys and values with --escaped", async () => {
    await text("put --escaped x/\\t\\\\\\u0090é \\x00\\xff");
    const { key, value } = await json("get x/\t\\\u0090é");
    assertEquals([key, value], ["x/\t\\\u0090é", "AP8="]);
    const { revision } = await json("put --escaped x/\\xef\\xbf\\xbd other");
    await propose({
      type: "put",
      key: "x/\udcff",
      value: new Uint8Array([49]),
    });
    assertEquals(await text("get --escaped x/\\xff"), "1");
    const line = "x/\\xff\t1";
    assertEquals(
      await text("list --escaped x/ --after x/\\xfe"),
      `${revision + 1}\t${line}`,
    );
    assertEquals(
      await firstChange(`--escaped --key x/\\xff --from ${revision}`),
      `${revision + 1}\tput\t${line}\n`,
    );
    // The first one is what a runtime makes of the byte 0xff in an argument.
    for (
      const key of [
        "x/\ufffd",
        "--escaped x/\\",
        "--escaped x/\\xf",
        "--escaped x/\\U0041",
      ]
    ) {
      assertEquals((await kv(`delete ${key}`)).code, 2, key);
    }
    assertEquals((await json("delete --escaped x/\\xff")).deleted, true);
    assertEquals(await json("delete --prefix x/"), { deleted: 2 });
  });

  it("grant, renew, list and revoke a lease", async () => {
    assertEquals(await text("lease list"), "no leases");
    const { lease, ttlMs } = await json("lease grant 10m");
    assertEquals(ttlMs, 600_000);
    await text(`put l x --lease ${lease}`);
    assertEquals(
      await text(`lease keepalive ${lease}`),
      `lease ${lease} ends in 10 min unless it is renewed`,
    );
    assertEquals(await json("lease list"), { leases: [lease] });
    assertMatch(
      await text(`lease list ${lease}`),
      /^lease \d+ ends in \d+ min .*\nl$/,
    );
    assertMatch(
      await text(`lease revoke ${lease}`),
      /^deleted at revision \d+: l$/,
    );
    for (const command of ["list", "keepalive", "revoke"]) {
      assertEquals(await failure(`lease ${command} ${lease}`), "noSuchLease");
    }
    assertEquals((await kv(`lease revoke ${2n ** 63n}`)).code, 2);
  });

  for (const lease of [2n ** 63n - 1n, -(2n ** 53n) - 1n, -1, 2 ** 40]) {
    it(`use the lease ${lease} of an etcd client`, async () => {
      await propose({ type: "grant", lease, ttlMs: 600_000 });
      await text(`put l x --lease=${lease}`);
      assertEquals(await text("get l"), "x");
      assertEquals(await text("lease list"), `${lease}`);
      const inJson = typeof lease === "bigint" ? `${lease}` : lease;
      assertEquals((await json(`lease list -- ${lease}`)).lease, inJson);
      assertEquals((await json(`lease keepalive -- ${lease}`)).lease, inJson);
      assertEquals((await json(`lease revoke -- ${lease}`)).deleted, ["l"]);
    });
  }

  it("show, watch and release a lock", async () => {
    assertEquals(await text("locks"), "no locks");
    await propose({ type: "lock", name: "a/b", owner: "me", ttlMs: 600_000 });
    const { token } = await json("locks a/b");
    assertEquals(await json("locks"), {
      locks: [{ name: "a/b", owner: "me", token }],
    });
    assertMatch(await text("locks a/b"), /\na\/b +\d+ +\d+ min +me$/);
    assertEquals(
      await firstChange(`--lock a/b --from ${token - 1}`),
      `${token}\tput\ta/b\tme\n`,
    );
    assertEquals(await failure(`unlock a/b ${token + 1}`), "lockLost");
    assertEquals(await text(`unlock a/b ${token}`), "released a/b");
    assertEquals(await failure("locks a/b"), "noSuchLock");
  });

  /** Returns the first output of `kv watch`, and then closes its pipe. */
  async function firstChange(words: string): Promise<string> {
    let line = "";
    await text(`watch ${words}`, {
      write(bytes) {
        line = new TextDecoder().decode(bytes);
        return Promise.reject(BROKEN_PIPE);
      },
    });
    return line;
  }
});
