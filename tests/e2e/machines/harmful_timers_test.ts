import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { bundleOf } from "../../../tools/programs.ts";
import { freePorts } from "../../support/ports.ts";
import { present } from "../../support/present.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";
import { until } from "../../support/waiting.ts";
import { TestProcess } from "../../support/e2e/process.ts";
import { RpcClient } from "../../support/e2e/rpc.ts";
import { commandFor } from "../../support/e2e/runtimes.ts";

describe("a timer that blocks the process, and one that exits it", () => {
  it("stop neither later timers nor writes", async () => {
    const program = commandFor(
      "deno",
      bundleOf("tests/e2e/machines/harmful_service.ts"),
    );
    const members = (await freePorts(3)).map((port) => `127.0.0.1:${port}`);
    const root = temporaryDirectory();
    const launch = (at: number) => {
      const options = { id: at + 1, members, directory: `${root}/${at}` };
      const child = new TestProcess([...program, JSON.stringify(options)]);
      return { child, client: new RpcClient(child) };
    };
    const servers = members.map((_, at) => launch(at));
    let exitCount = 0;
    let isFinished = false;
    try {
      await until(async () => {
        for (const [at, { child }] of servers.entries()) {
          if (child.isRunning) continue;
          const { code, err } = await child.ended;
          assertEquals(code, 7, err);
          exitCount++;
          servers[at] = launch(at);
        }
        // Not awaited, because the write may need the next restart.
        present(servers[0]).client.request("poll", []).then(
          (result) => isFinished ||= result === true,
          () => {},
        );
        return isFinished;
      }, { what: "the last timer", everyMs: 250 });
      assert(exitCount >= 1 && exitCount <= 4, `${exitCount} exits`);
    } finally {
      await Promise.all(servers.map(({ child }) => child.signal("SIGKILL")));
    }
  });
});
