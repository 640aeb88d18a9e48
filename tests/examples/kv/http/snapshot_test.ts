import { after, before, describe, it } from "node:test";
import { assert, assertEquals, assertMatch } from "@std/assert";
import { RaftError } from "@balsa/raft";
import { KvApp, type KvGroup } from "../../../../examples/kv/server/app.ts";
import { assertError, Trio } from "../support/trio.ts";

describe("POST /snapshot", () => {
  let trio: Trio;
  before(async () => {
    trio = await Trio.start({ timeoutMs: 10_000 });
  });
  after(() => trio.stop());

  it("returns the index and the size of the snapshot, on every member", async () => {
    const body = "x".repeat(50_000);
    await trio.call("/kv/a", { method: "PUT", body });
    for (const { group, id } of trio.members) {
      // A follower applies the write a moment after the leader.
      assertEquals((await trio.call("/kv/a", { member: id })).text, body);
      const response = await trio.call("/snapshot", {
        method: "POST",
        member: id,
      });
      const { snapshotBytes: bytes, snapshotIndex: index } = group.status();
      assertEquals(response.status, 200);
      assertEquals(response.json, { index, bytes });
      assert(index > 0 && bytes > body.length);
    }
  });

  it("refuses to ask a member that does not exist or does not respond", async () => {
    const take = (id: string) =>
      trio.call(`/snapshot?member=${id}`, { method: "POST" });
    assertError(await take("9"), 400, "unknownMember");
    assertError(await take("2"), 503, "unreachable");
    assertEquals((await take("1")).status, 200);
  });

  it("waits longer than other requests, and then says that the snapshot continues", async () => {
    const [{ group, machine } = {}] = trio.members;
    assert(group !== undefined && machine !== undefined);
    const waits: unknown[] = [];
    const slow: KvGroup = new Proxy(group, {
      get(target, name) {
        if (name === "snapshot") {
          return ({ timeoutMs }: { timeoutMs: number }) => {
            waits.push(timeoutMs);
            return Promise.reject(new RaftError("timeout", "Too late"));
          };
        }
        const value: unknown = Reflect.get(target, name, target);
        return typeof value === "function" ? value.bind(target) : value;
      },
    });
    const app = new KvApp({ timeoutMs: 1_000 });
    app.attach(slow, machine);
    const url = "http://127.0.0.1/snapshot";
    const response = await app.fetch(new Request(url, { method: "POST" }));
    assertEquals(response.status, 503);
    assertMatch(await response.text(), /longer than 60 s.*continues/);
    assertEquals(waits, [60_000]);
    app.close();
  });

  it("returns the same values again if nothing was written", async () => {
    const take = () => trio.call("/snapshot", { method: "POST" });
    const { json } = await take();
    assertEquals((await take()).json, json);
  });

  it("changes the size in the metrics", async () => {
    const { text } = await trio.call("/metrics");
    const { snapshotBytes } = trio.members[0]?.group.status() ?? {};
    assertMatch(
      text,
      new RegExp(
        `^balsa_raft_snapshot_bytes\\{group="1"\\} ${snapshotBytes}$`,
        "m",
      ),
    );
    assertMatch(text, /^balsa_raft_log_bytes\{group="1"\} [1-9][0-9]*$/m);
  });
});
