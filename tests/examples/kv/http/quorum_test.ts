import { assertEquals, assertMatch, assertStringIncludes } from "@std/assert";
import { after, before, describe, it } from "node:test";
import { assertError, Trio } from "../support/trio.ts";

describe("without a quorum", () => {
  let trio: Trio;
  before(async () => {
    trio = await Trio.start({ timeoutMs: 300 });
  });
  after(() => trio.stop());

  /** Returns the ID of the member that still runs. */
  const running = () =>
    trio.members.find(({ group }) => group.status().stopped === null)?.id ?? 0;

  it("writes and reads get 503 with Retry-After, and stale reads still work", async () => {
    const survivor = trio.follower;
    const write = { method: "PUT", body: "kept", member: survivor };
    assertEquals((await trio.call("/kv/a", write)).status, 200);
    assertEquals((await trio.call("/kv/a", { member: survivor })).status, 200);
    await trio.stop([1, 2, 3].filter((id) => id !== survivor));

    const stale = await trio.call("/kv/a?consistency=stale", {
      member: survivor,
    });
    assertEquals(stale.text, "kept");
    const read = await trio.call("/kv/a", { member: survivor });
    assertEquals(read.status, 503);
    assertEquals(read.headers.get("retry-after"), "1");
    for (const method of ["PUT", "DELETE"]) {
      const response = await trio.call("/kv/a", {
        method,
        body: method === "PUT" ? "x" : undefined,
        member: survivor,
      });
      assertEquals(response.status, 503);
      assertEquals(response.headers.get("retry-after"), "1");
      assertMatch(response.text, /"outcome":"(notAppended|unknown)"/);
    }
  });

  it("the error of a write contains an outcome even if the write needs a read first", async () => {
    const writes = [
      ["POST", "/locks/l/keepalive", "notAppended"],
      ["DELETE", "/locks/l?token=1", "notAppended"],
      ["PUT", "/groups/9/kv/a", "unknown"],
    ] as const;
    for (const [method, path, outcome] of writes) {
      const body = method === "DELETE" ? undefined : '{"token":1}';
      const member = running();
      const response = await trio.call(path, { method, body, member });
      assertEquals(response.status, 503);
      assertStringIncludes(response.text, `"outcome":"${outcome}"`);
    }
  });

  it("a membership change fails after the same timeout as other requests", async () => {
    const response = await trio.call("/members", {
      method: "POST",
      body: '{"remove":[9]}',
      member: running(),
    });
    assertEquals(response.status, 503);
    assertEquals(response.headers.get("retry-after"), "1");
    assertMatch(
      response.text,
      /"Cannot change the members: .*"outcome":"notAppended"/,
    );
  });

  it("a member is alive but not ready", async () => {
    const survivor = running();
    assertEquals(
      (await trio.call("/healthz", { member: survivor })).status,
      200,
    );
    const ready = await trio.call("/readyz", { member: survivor });
    assertError(ready, 503, "notReady");
    const none = await trio.call("/kv/a?forward=no", { member: survivor });
    assertEquals(none.status, 503);
  });
});
