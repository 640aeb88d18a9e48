import { assert, assertEquals } from "@std/assert";
import { describe, it } from "node:test";
import { listen } from "../../../../contrib/etcd/http/listen.ts";
import { runOn } from "../support/run_client.ts";
import { Trio } from "../support/trio.ts";

describe("kv delete --prefix", () => {
  it("deletes all keys with the prefix, even if the store is full", async () => {
    const trio = await Trio.start({
      timeoutMs: 10_000,
      maxBytes: 50_000,
      realIo: true,
    });
    const [member] = trio.members;
    assert(member !== undefined);
    const server = await listen(
      { host: "127.0.0.1", port: 0 },
      member.app.fetch,
    );
    try {
      await trio.put("/kv/many", "kept");
      let count = 0;
      for (let status = 200; status === 200;) {
        const then = Array.from({ length: 50 }, (_, at) => (
          { put: `many/${count + at}`, value: "" }
        ));
        const body = JSON.stringify({ then });
        ({ status } = await trio.call("/txn", { method: "POST", body }));
        if (status === 200) count += 50;
        else assertEquals(status, 507);
      }
      // The command needs several transactions.
      assert(count > 128, `${count}`);
      const lines: string[] = [];
      const remove = async (...flags: string[]) => {
        const endpoint = `127.0.0.1:${server.address.port}`;
        const args = ["delete", "--prefix", "many/", "--endpoint", endpoint];
        const out = (line: string) => void lines.push(line);
        return (await runOn({ out }, ...args, ...flags)).code;
      };
      assertEquals([await remove(), await remove("--json")], [0, 0]);
      assertEquals(lines, [
        `deleted ${count} keys; keys that were written meanwhile may remain`,
        `{"deleted":0}`,
      ]);
      assertEquals((await trio.call("/kv/many")).text, "kept");
    } finally {
      await server.close(0);
      await trio.stop();
    }
  });
});
