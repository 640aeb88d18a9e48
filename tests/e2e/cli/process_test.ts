/** Runs `balsa` as a process: in a container, or with an output that fails. */
import { assertEquals, assertStringIncludes } from "@std/assert";
import { spawnSync } from "node:child_process";
import { once } from "node:events";
import { createServer } from "node:net";
import { describe, it } from "node:test";
import { withServer } from "../../support/cli/run.ts";
import { freePorts } from "../../support/ports.ts";
import { IN_CONTAINER, requires } from "../../support/requires.ts";
import { TestProcess } from "../../support/e2e/process.ts";
import { commandFor } from "../../support/e2e/runtimes.ts";

function start(script: string, ...args: string[]): TestProcess {
  const command = commandFor("deno", "src/cli/main.ts", ...args);
  return new TestProcess(command, { script });
}

describe("balsa", () => {
  it(
    "does not delete another group if Deno drops a carriage return",
    requires("linux"),
    async () => {
      const deleted: unknown[] = [];
      const group = {
        group: 1,
        leader: 1,
        members: [],
        voters: [],
        bytes: 0,
        writesPerSecond: 0,
        problems: [],
      };
      const groups = ["acm", "acme", "acme\r"].map((selector) => ({
        ...group,
        selector,
      }));
      await withServer(({ method, url }, response) => {
        if (method === "DELETE") deleted.push(url);
        response.end(JSON.stringify({ groups, pending: [] }));
      }, async (address) => {
        for (const name of ["acme\r", "acm"]) {
          await using client = start(
            'exec "$@"',
            "groups",
            "delete",
            name,
            "--yes",
            `--endpoint=${address}`,
          );
          const { err } = await client.end();
          assertEquals(err.includes("carriage return"), name !== "acm", err);
        }
      });
      assertEquals(deleted, ["/groups/acm"]);
    },
  );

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
