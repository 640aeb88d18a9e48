/** Runs the program in docs/getting-started/service.md as three processes. */
import { type ChildProcess, spawn } from "node:child_process";
import { once } from "node:events";
import { after, before, describe, it } from "node:test";
import { assert, assertEquals, assertExists } from "@std/assert";
import { freePorts } from "../../support/ports.ts";
import { sendSignal } from "../../support/processes.ts";
import { until, withTimeout } from "../../support/waiting.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";

const PATIENCE_MS = 60_000;
/** Added to the number of a process, this selects the port of its admin app. */
const ADMIN = 3;
const SECRET = "the secret of all members of the service";
/** With this configuration, the program imports the library's sources. */
const CONFIG = Deno.realPathSync("deno.json");

/** Retries `attempt` until it returns true. */
async function repeat(
  goal: string,
  attempt: () => Promise<boolean>,
): Promise<void> {
  await until(attempt, { what: goal, limitMs: PATIENCE_MS, everyMs: 50 });
}

describe("the program in docs/getting-started/service.md", () => {
  let directory = "";
  let ports: readonly number[] = [];
  const running = new Map<number, ChildProcess>();

  const raftAddresses = () => ports.slice(6).map((port) => `127.0.0.1:${port}`);

  function start(id: number): void {
    const admin = `127.0.0.1:${ports[ADMIN + id - 1]}`;
    const own = [`${ports[id - 1]}`, admin, `${raftAddresses()[id - 1]}`];
    const args = ["run", "-A", "--config", CONFIG, "service.ts"];
    const child = spawn(
      Deno.execPath(),
      [...args, ...own, ...raftAddresses()],
      { cwd: directory, stdio: ["ignore", "inherit", "ignore"] },
    );
    running.set(id, child);
  }

  async function stop(id: number, signal: "SIGTERM" | "SIGKILL") {
    const child = running.get(id);
    assertExists(child);
    running.delete(id);
    const ended = once(child, "exit");
    sendSignal(child, signal);
    const [code] = await withTimeout(ended, PATIENCE_MS, "see the process end");
    return code;
  }

  async function ask(
    id: number,
    path: string,
    init?: RequestInit,
  ): Promise<readonly [number, string]> {
    const url = `http://127.0.0.1:${ports[id - 1]}${path}`;
    const response = await fetch(url, init);
    return [response.status, await response.text()];
  }

  /** Writes a value. Retries the request while the response is 503. */
  function write(id: number, path: string, body: string): Promise<void> {
    return repeat(`write ${path}`, async () => {
      const [status, text] = await ask(id, path, { method: "PUT", body });
      if (status !== 503) assertEquals(status, 204, text);
      return status === 204;
    });
  }

  function ready(id: number): Promise<void> {
    return repeat(
      `see member ${id} ready`,
      () =>
        ask(ADMIN + id, "/readyz").then(
          ([status]) => status === 200,
          () => false,
        ),
    );
  }

  before(async () => {
    const text = await Deno.readTextFile("docs/getting-started/service.md");
    const block = /```ts ignore\n(?<code>.*?)```/s.exec(text);
    const code = block?.groups?.["code"];
    assertExists(code);
    directory = temporaryDirectory();
    await Deno.writeTextFile(`${directory}/service.ts`, code);
    await Deno.writeTextFile(`${directory}/secret`, `${SECRET}\n`);
    const check = await new Deno.Command(Deno.execPath(), {
      args: ["check", "--config", CONFIG, `${directory}/service.ts`],
    }).output();
    assert(check.success, new TextDecoder().decode(check.stderr));
    ports = await freePorts(9);
    for (const id of [1, 2, 3]) start(id);
    for (const id of [1, 2, 3]) await ready(id);
  });

  after(async () => {
    for (const id of running.keys()) await stop(id, "SIGKILL");
  });

  it("responds through every member and reports errors", async () => {
    await write(2, "/greeting", "hello");
    assertEquals(await ask(3, "/greeting"), [200, "hello"]);
    assertEquals((await ask(1, "/missing"))[0], 404);
    const [status, text] = await ask(1, `/${"long".repeat(300)}`, {
      method: "PUT",
      body: "x",
    });
    assertEquals(status, 400);
    assertEquals(JSON.parse(text).outcome, "notAppended");
    const huge = { method: "PUT", body: new Uint8Array(5 << 20) };
    assertEquals(await ask(1, "/huge", huge), [413, ""]);
  });

  it("exits with 0 on SIGTERM, survives the loss of a member, and keeps its data", async () => {
    await write(1, "/a", "kept");
    for (const [id, signal] of [[1, "SIGTERM"], [2, "SIGKILL"]] as const) {
      assertEquals(await stop(id, signal), signal === "SIGTERM" ? 0 : null);
      await ready(3);
      assertEquals(await ask(3, "/a"), [200, "kept"]);
      start(id);
      await ready(id);
      assertEquals(await ask(id, "/a"), [200, "kept"]);
    }
  });

  it("responds with 503 with the outcome of a write if there is no quorum", async () => {
    for (const id of [1, 2]) await stop(id, "SIGKILL");
    const [status, text] = await ask(3, "/a", { method: "PUT", body: "x" });
    assertEquals(status, 503);
    assert(["notAppended", "unknown"].includes(JSON.parse(text).outcome));
    assertEquals(await stop(3, "SIGTERM"), 0);
  });

  it("exits with 3 when its member was removed", async () => {
    for (const id of [1, 2, 3]) start(id);
    for (const id of [1, 2, 3]) await ready(id);
    const removed = running.get(3);
    assertExists(removed);
    const ended = once(removed, "exit");
    const [, status] = await ask(ADMIN + 3, "/status");
    const body = JSON.stringify({ remove: [JSON.parse(status).id] });
    await repeat("remove the member", async () => {
      const [code] = await ask(ADMIN + 1, "/members", { method: "POST", body });
      return code === 200;
    });
    const [code] = await withTimeout(ended, PATIENCE_MS, "see the process end");
    running.delete(3);
    assertEquals(code, 3);
  });
});
