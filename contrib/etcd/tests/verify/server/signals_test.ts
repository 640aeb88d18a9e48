/** Tests signals that behave differently in containers and under `nohup`. */
import { assertEquals } from "@std/assert";
import { spawnSync } from "node:child_process";
import process from "node:process";
import { afterEach, describe, it } from "node:test";
import type { TestProcess } from "../../../../../tests/support/e2e/process.ts";
import { freeAddress } from "../../../../../tests/support/ports.ts";
import {
  IN_CONTAINER,
  requires,
} from "../../../../../tests/support/requires.ts";
import { temporaryDirectory } from "../../../../../tests/support/temporary_directory.ts";
import { put } from "../../support/e2e/gateway.ts";
import { startProgram } from "../../support/e2e/program.ts";

async function serve(script: string) {
  return startProgram([
    ...["serve", "--id=1", `--members=1=${await freeAddress()}`],
    ...["--http=127.0.0.1:0", `--data=${temporaryDirectory()}`],
  ], { script });
}

describe("a server", () => {
  let server: TestProcess | undefined;
  afterEach(() => server?.signal("SIGKILL"));

  it(
    "stops cleanly on SIGTERM as PID 1",
    requires("user namespaces"),
    async () => {
      server = await serve(IN_CONTAINER);
      await server.line(/^ready/);
      // `unshare` does not pass signals on to its child.
      const kill = `kill $(cat /proc/${server.pid}/task/*/children)`;
      spawnSync("sh", ["-c", kill]);
      const { code, err } = await server.end();
      assertEquals(code, 0, err);
    },
  );

  // Node resets the signal when it starts.
  if ("Deno" in globalThis || "Bun" in globalThis) {
    it("keeps ignoring SIGHUP under nohup", requires("linux"), async () => {
      server = await serve(`trap "" HUP; exec "$@"`);
      await server.line(/^ready/);
      process.kill(server.pid, "SIGHUP");
      await put(server, "a", "1");
      assertEquals((await server.signal("SIGTERM")).code, 0);
    });
  }
});
