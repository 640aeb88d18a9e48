/** Tests `--history manual`, with members as processes. */
import { assertEquals } from "@std/assert";
import { join } from "node:path";
import { afterEach, describe, it } from "node:test";
import { present } from "../../../../../tests/support/present.ts";
import { freePorts } from "../../../../../tests/support/ports.ts";
import { temporaryDirectory } from "../../../../../tests/support/temporary_directory.ts";
import { until } from "../../../../../tests/support/waiting.ts";
import type { TestProcess } from "../../../../../tests/support/e2e/process.ts";
import { call, put } from "../../support/e2e/gateway.ts";
import { startProgram } from "../../support/e2e/program.ts";

describe("--history", () => {
  let members: TestProcess[] = [];
  afterEach(() => Promise.all(members.map((it) => it.signal("SIGKILL"))));

  /** Starts a member for each value of `--history`. Returns the URL of the first. */
  async function start(...histories: string[]): Promise<string> {
    const directory = temporaryDirectory();
    const ports = await freePorts(histories.length);
    const list = ports.map((port, at) => `${at + 1}=127.0.0.1:${port}`);
    members = histories.map((history, at) =>
      startProgram([
        ...["serve", `--id=${at + 1}`, `--members=${list}`, "--timeout=1m"],
        ...["--http=127.0.0.1:0"],
        ...[`--history=${history}`],
        `--data=${join(directory, `${at}`)}`,
      ])
    );
    const [, http] = await members[0]?.line(/^ready .*http=(\S+)/) ?? [];
    return `http://${http}`;
  }

  for (const [history, expected] of [["manual", 200], ["2", 400]] as const) {
    it(`makes a read of an old revision end with ${expected} if it is ${history}`, async () => {
      await start(history);
      const member = present(members[0]);
      for (let count = 0; count < 20; count++) await put(member, "a", "1");
      const request = { key: btoa("a"), revision: 2 };
      const { status, text } = await call(member, "kv/range", request);
      assertEquals(status, expected, text);
    });
  }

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
    await members[0]?.line(/the leader runs without --history manual/, "err");
  });
});
