/** Operates a group of Durable Objects as the guide describes, with `nodejs_compat`. */
import { describe, it } from "node:test";
import { assertEquals, assertMatch, assertStringIncludes } from "@std/assert";
import { startMember } from "../../../src/member/mod.ts";
import { verifyBackup } from "../../../src/recovery/mod.ts";
import { bundleOf, run } from "../../../tools/programs.ts";
import { WebSocketTransport } from "../../../transports/websocket/mod.ts";
import { bundleWorker } from "../../support/e2e/bundle_worker.ts";
import { freePorts } from "../../support/ports.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";
import { until } from "../../support/waiting.ts";
import { newStore } from "./operations_machine.ts";
import { WITH_NODE, Workerd } from "./workerd.ts";

const OPTIONS = { ...WITH_NODE, r2Buckets: ["BACKUPS"] };
const LONG_TIMEOUT = { timeoutMs: 60_000 };
const script = await bundleWorker(
  new URL("./operations_worker.ts", import.meta.url),
);

/** Returns the number of rows, or the error. */
const store = (edge: Workerd, bytes = 1, options = LONG_TIMEOUT) =>
  edge.json<unknown>("/store", [bytes, options]);

async function download(edge: Workerd, name: string): Promise<string> {
  const file = `${temporaryDirectory()}/downloaded.backup`;
  const response = await edge.fetch(`/bucket/${name}`);
  await Deno.writeFile(file, await response.bytes());
  return file;
}

describe("a group of Durable Objects with nodejs_compat", () => {
  it("serves adminApp", async () => {
    await using edge = new Workerd(script, {}, OPTIONS);
    await store(edge);
    const headers = { authorization: `Bearer ${"t".repeat(32)}` };
    for (const path of ["/", "/status", "/metrics", "/readyz", "/backup"]) {
      const response = await edge.fetch(path, { headers });
      assertEquals(response.status, 200, await response.text());
      // This request gets an app without a token.
      const closed = await edge.fetch(path);
      const status = path === "/readyz" ? 200 : 403;
      assertEquals(closed.status, status, await closed.text());
    }
  });

  it("logs to the console, preserving the log level", async () => {
    const variables = { OPTIONS: { members: ["enam"] } };
    await using edge = new Workerd(script, variables, OPTIONS);
    await (await edge.fetch("/status")).text();
    await until(() => edge.output.includes("not in `members`"));
    assertMatch(edge.output, /^error: balsa: Cannot start a member/m);
  });

  it("schedules backups to R2", async () => {
    const variables = { OPTIONS: { members: ["weur"] } };
    await using edge = new Workerd(script, variables, OPTIONS);
    await store(edge);
    await edge.json("/schedule");
    const name = await until(
      async () => (await edge.json<string[]>("/bucket"))[0],
      { everyMs: 100 },
    );
    await verifyBackup(await download(edge, name));
  });

  it("returns from a backup in R2 to new objects, through a server", async () => {
    const [port = 0, serverPort = 0] = await freePorts(2);
    await using edge = new Workerd(script, {}, { ...OPTIONS, port });
    for (let count = 0; count < 4; count++) await store(edge, 500_000);
    await edge.json("/backUp/first");
    await store(edge);

    const deployment = "restored";
    const address = `ws://127.0.0.1:${serverPort}/raft`;
    const directory = temporaryDirectory();
    run(Deno.execPath(), [
      ...["run", "-A", bundleOf("src/cli/main.ts")],
      ...["restore", await download(edge, "first"), "--data", directory],
      ...["--deployment", deployment, "--members", address],
      ...["--address", address],
    ]);
    const secret = crypto.randomUUID();
    const transport = new WebSocketTransport({ secret, idleMs: 2_000 });
    const listen = { hostname: "127.0.0.1", port: serverPort, onListen() {} };
    await using _listener = Deno.serve(listen, (request) => {
      const { socket, response } = Deno.upgradeWebSocket(request);
      transport.accept(socket);
      return response;
    });
    await using server = await startMember({
      ...{ address, deployment, directory, transport },
      members: [address],
      join: true,
      machine: newStore(),
      log: false,
    });

    const access = { deployment, secret, url: `ws://127.0.0.1:${port}/raft` };
    const deploy = (...members: string[]) =>
      edge.restart({ OPTIONS: { ...access, members } });
    await deploy("weur", address);
    await store(edge, 1, { timeoutMs: 100 });
    await until(() => edge.output.includes('belongs to deployment "balsa"'));
    assertStringIncludes(edge.output, "a new name");

    const names = ["weur-2", "enam-2", "wnam-2"];
    await deploy(...names, address);
    assertEquals(await store(edge), 5);
    await until(() => server.status().conf.voters.length === 4);
    await deploy(...names);
    assertEquals(await edge.json("/remove", [address, LONG_TIMEOUT]), null);
    assertEquals((await server.closed).code, "removed");
    await edge.restart({ OPTIONS: { deployment, members: names } });
    assertEquals(await store(edge), 6);
  });
});
