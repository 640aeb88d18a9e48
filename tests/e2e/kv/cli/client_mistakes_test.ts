/** Tests the client commands with wrong settings and unusual servers. */
import { assertEquals, assertRejects, assertStringIncludes } from "@std/assert";
import { readdirSync } from "node:fs";
import { createServer, type RequestListener, type Server } from "node:http";
import { join } from "node:path";
import { afterEach, describe, it } from "node:test";
import { run } from "../../../examples/kv/support/run_client.ts";
import { until } from "../../../support/waiting.ts";
import { temporaryDirectory } from "../../../support/temporary_directory.ts";
import { startKv } from "../program.ts";

describe("the client commands", () => {
  let servers: Server[] = [];

  /** Starts a server and returns its address. */
  async function listen(response: RequestListener): Promise<string> {
    const server = createServer(response);
    servers.push(server);
    await new Promise<void>((resolve) => {
      server.listen(0, "127.0.0.1", () => resolve());
    });
    const address = server.address();
    const port = typeof address === "object" ? address?.port : undefined;
    return `127.0.0.1:${port}`;
  }

  afterEach(() => {
    for (const server of servers) {
      server.closeAllConnections();
      server.close();
    }
    servers = [];
  });

  it("refuse an empty flag, which a script may pass by mistake", async () => {
    for (const flag of ["endpoint", "token-file", "ca"]) {
      await assertRejects(
        () => run("delete", "--prefix", "a", `--${flag}`, ""),
        Error,
        `Cannot use --${flag}: it is empty`,
      );
    }
  });

  it("skip unresponsive members to find one that is ready", async () => {
    const silent = [await listen(() => {}), await listen(() => {})];
    const ready = await listen((_, response) =>
      void response.end(`{"ready":true}`)
    );
    const endpoint = [...silent, ready].join();
    const { code, out } = await run("ready", "--endpoint", endpoint);
    assertEquals([code, out], [0, "ready"]);
  });

  for (const signal of ["SIGTERM", "SIGHUP"] as const) {
    it(`leave no incomplete file after ${signal} (backup)`, async () => {
      const endpoint = await listen(({ url }, response) => {
        if (url === "/explain") response.end("{}");
        else response.write("B");
      });
      const folder = temporaryDirectory();
      const backup = startKv([
        ...["backup", join(folder, "kv.backup")],
        ...["--endpoint", endpoint],
      ]);
      await until(() => readdirSync(folder).length !== 0, { everyMs: 20 });
      const { code, err } = await backup.signal(signal);
      assertEquals([code, readdirSync(folder)], [1, []]);
      assertStringIncludes(err, "Cannot finish: the command was interrupted");
    });
  }
});
