/** Runs examples/kv with the storages and transports that are not its default. */
import { describe, it } from "node:test";
import { assertEquals, assertMatch } from "@std/assert";
import { freeRange } from "../../../support/ports.ts";
import { temporaryDirectory } from "../../../support/temporary_directory.ts";
import { Launcher } from "../../../support/e2e/examples/kv/launcher.ts";
import { buildProgram } from "../../../support/e2e/examples/kv/program.ts";

describe("The example", () => {
  for (
    const [storage, transport] of [["sqlite", "http"], ["deno-kv", "websocket"]]
  ) {
    it(`keeps its data in ${storage}, with the ${transport} transport`, async () => {
      const port = await freeRange(6);
      const flags = [
        `--storage=${storage}`,
        `--transport=${transport}`,
        `--data=${temporaryDirectory()}`,
      ];
      {
        await using first = Launcher.start(buildProgram(), port, flags);
        await first.request(1, "/kv/a", { method: "PUT", body: "kept" });
        // The members hold the launcher's output open, so this waits for them.
        await first.signal("SIGKILL");
      }
      await using second = Launcher.start(buildProgram(), port, flags);
      assertEquals(await second.request(3, "/kv/a"), "kept");
      await second.signal("SIGTERM");

      const switched = [...flags, "--storage=wal"];
      const { code, err } = await Launcher.start(buildProgram(), port, switched)
        .end();
      assertMatch(err, RegExp(`needs --storage ${storage}`));
      assertEquals(code, 2);
    });
  }
});
