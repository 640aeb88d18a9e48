/** Tests the client commands with wrong settings and unusual servers. */
import { assertEquals, assertRejects, assertStringIncludes } from "@std/assert";
import { readdirSync, writeFileSync } from "node:fs";
import { createServer, type RequestListener, type Server } from "node:http";
import { join } from "node:path";
import { afterEach, before, describe, it } from "node:test";
import { buffer } from "node:stream/consumers";
import { run } from "../../../examples/kv/support/run_client.ts";
import { ServerProcess } from "../server_process.ts";
import { until } from "../../../support/waiting.ts";
import { temporaryDirectory } from "../../../support/temporary_directory.ts";

describe("the client commands", () => {
  let directory = "";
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

  before(() => {
    directory = temporaryDirectory();
  });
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

  it("fail if a lock is requested from another program", async () => {
    const page = "<html>Log in</html>";
    const endpoint = await listen((_, response) => void response.end(page));
    await assertRejects(
      () => run("lock", "job", "--endpoint", endpoint, "--", "true"),
      Error,
      page,
    );
  });

  it("find a member that is ready behind members that do not respond", async () => {
    const silent = [await listen(() => {}), await listen(() => {})];
    const ready = await listen((_, response) =>
      void response.end(`{"ready":true}`)
    );
    const endpoint = [...silent, ready].join();
    const { code, out } = await run("ready", "--endpoint", endpoint);
    assertEquals([code, out], [0, "ready"]);
  });

  it("delete all keys except those that the server manages", async () => {
    let sent = "";
    const endpoint = await listen(async (request, response) => {
      if (request.method === "GET") {
        const items = ["/app", "/groups/7", "/locks/job", "/users"].map((
          key,
        ) => ({ key, value: "", revision: 1 }));
        response.end(JSON.stringify({ items, next: null }));
        return;
      }
      sent = `${await buffer(request)}`;
      const results = [{ deleted: true }, { deleted: true }];
      response.end(JSON.stringify({ succeeded: true, revision: 2, results }));
    });
    const { out } = await run(
      "delete",
      "--prefix",
      "/",
      "--endpoint",
      endpoint,
    );
    assertEquals(sent, '{"then":[{"delete":"/app"},{"delete":"/users"}]}');
    assertStringIncludes(out, "deleted 2 keys, but not 2 keys that the server");
  });

  it("send the bytes of a file unchanged (txn)", async () => {
    let sent = new Uint8Array();
    const endpoint = await listen(async (request, response) => {
      sent = new Uint8Array(await buffer(request));
      response.writeHead(400).end("{}");
    });
    const file = join(directory, "latin1.json");
    const bytes = new Uint8Array([0x22, 0xf6, 0x22]);
    writeFileSync(file, bytes);
    await run("txn", file, "--endpoint", endpoint);
    assertEquals(sent, bytes);
  });

  for (const signal of ["SIGTERM", "SIGHUP"] as const) {
    it(`leave no incomplete file after ${signal} (backup)`, async () => {
      const endpoint = await listen(({ url }, response) => {
        if (url === "/explain") response.end("{}");
        else response.write("B");
      });
      const folder = temporaryDirectory();
      const backup = new ServerProcess([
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
