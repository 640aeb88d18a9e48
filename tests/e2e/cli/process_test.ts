/** Runs `balsa` in a container, and with an output that fails. */
import { assertEquals, assertStringIncludes } from "@std/assert";
import { spawnSync } from "node:child_process";
import { once } from "node:events";
import { createServer } from "node:net";
import { describe, it } from "node:test";
import { freePorts } from "../../support/ports.ts";
import { IN_CONTAINER, requires } from "../../support/requires.ts";
import { TestProcess } from "../../support/e2e/process.ts";
import { commandFor } from "../../support/e2e/runtimes.ts";

function start(script: string, ...args: string[]): TestProcess {
  const command = commandFor("deno", "src/cli/main.ts", ...args);
  return new TestProcess(command, { script });
}

describe("balsa", () => {
  for (const [signal, code] of [["INT", 130], ["TERM", 143]] as const) {
    it(
      `exits on SIG${signal} as PID 1`,
      requires("user namespaces"),
      async () => {
        const [port = 0] = await freePorts(1);
        const silent = createServer((socket) =>
          socket.on("error", () => {}).resume()
        );
        silent.listen(port, "127.0.0.1");
        const endpoint = `--endpoint=127.0.0.1:${port}`;
        await using client = start(
          IN_CONTAINER,
          "ready",
          "--wait=5m",
          endpoint,
        );
        await once(silent, "connection");
        // `unshare` does not pass signals on to its child.
        const kill =
          `kill -s ${signal} $(cat /proc/${client.pid}/task/*/children)`;
        spawnSync("sh", ["-c", kill]);
        const ended = await client.end().finally(() => silent.close());
        assertEquals(ended.code, code);
      },
    );
  }

  it(
    "exits with 1 if it cannot write its output",
    requires("linux"),
    async () => {
      const { code, err } = await start(`exec "$@" >/dev/full`, "help").end();
      assertEquals(code, 1);
      assertStringIncludes(err, "Cannot write to standard output");
    },
  );
});
