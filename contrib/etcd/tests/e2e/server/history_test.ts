/** Tests `--history manual`, with members as processes. */
import { assertEquals } from "@std/assert";
import { join } from "node:path";
import { afterEach, describe, it } from "node:test";
import { KvClient } from "../../../client/mod.ts";
import { freePorts } from "../../../../../tests/support/ports.ts";
import { temporaryDirectory } from "../../../../../tests/support/temporary_directory.ts";
import { until } from "../../../../../tests/support/waiting.ts";
import type { TestProcess } from "../../../../../tests/e2e/support/process.ts";
import { startKv } from "../../../../../tests/e2e/kv/program.ts";

describe("--history manual", () => {
  let members: TestProcess[] = [];
  afterEach(() => Promise.all(members.map((it) => it.signal("SIGKILL"))));

  /** Starts a member for each value of `--history`. Returns the URL of the first. */
  async function start(...histories: string[]): Promise<string> {
    const directory = temporaryDirectory();
    const ports = await freePorts(histories.length);
    const list = ports.map((port, at) => `${at + 1}=127.0.0.1:${port}`);
    members = histories.map((history, at) =>
      startKv([
        ...["serve", `--id=${at + 1}`, `--members=${list}`, "--timeout=1m"],
        ...["--http=127.0.0.1:0", "--etcd=127.0.0.1:0"],
        ...[`--history=${history}`, "--max-store-bytes=1MiB"],
        `--data=${join(directory, `${at}`)}`,
      ])
    );
    const [, http] = await members[0]?.line(/^ready .*http=(\S+)/) ?? [];
    return `http://${http}`;
  }

  it("does not apply to groups that etcd clients cannot compact", async () => {
    const url = await start("manual");
    const request = { method: "POST", body: '{"group":7}' };
    await (await fetch(`${url}/groups`, request)).text();
    const overwrite = async (group: number) => {
      const kv = new KvClient({ endpoints: [url], group, timeoutMs: 60_000 });
      for (let count = 0; count < 20; count++) {
        await kv.put("a", new Uint8Array(400_000));
      }
    };
    await overwrite(7);
    assertEquals(await overwrite(1).catch(({ code }) => code), "storeFull");
  });

  it("logs a warning on each member whose setting differs from the leader's", async () => {
    const url = await start("manual", "100");
    const lead = async (to: number) => {
      const request = { method: "POST", body: JSON.stringify({ to }) };
      await until(async () => {
        const response = await fetch(`${url}/leader`, request);
        return JSON.parse(await response.text()).leader === to;
      });
    };
    await lead(1);
    await members[1]?.line(/this member will compact the store/, "err");
    await lead(2);
    await members[0]?.line(/the leader lacks --history manual/, "err");
  });
});
