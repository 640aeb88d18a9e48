/** Follows the tutorial and the upgrade guide with three processes. */
import { spawnSync } from "node:child_process";
import { readFileSync } from "node:fs";
import { after, before, describe, it } from "node:test";
import { assert, assertEquals, assertStringIncludes } from "@std/assert";
import { bundle } from "../../../tools/programs.ts";
import { freePorts } from "../../support/ports.ts";
import { present } from "../../support/present.ts";
import { requires } from "../../support/requires.ts";
import { askAsForeignHost } from "../../support/e2e/foreign_host.ts";
import { until } from "../../support/waiting.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";
import { TestProcess } from "../../support/e2e/process.ts";
import {
  assertAnswersProbe,
  assertDrains,
  assertNotCached,
} from "../../support/e2e/proxy_requests.ts";
import { commandFor } from "../../support/e2e/runtimes.ts";
import {
  callTutorial,
  tutorialClient,
  tutorialFile,
  tutorialService,
  tutorialSettings,
} from "../../support/e2e/docs/tutorial.ts";

const WAIT_TIMEOUT_MS = 60_000;
const OPERATOR = { authorization: "Bearer local-token" };
const LINK = { url: "https://raft.github.io" };
const MIGRATED_LINK = { ...LINK, host: "raft.github.io" };
const TUTORIAL = "docs/getting-started/service.md";
const UPGRADES = "docs/guides/upgrades.md";
const FIRST_RELEASE = tutorialFile("machine.ts");
const SECOND_RELEASE = tutorialFile("machine.ts", UPGRADES);
/** With this configuration, the program imports the library's sources. */
const CONFIG = Deno.realPathSync("deno.json");
const ON_DENO = commandFor(
  "deno",
  "--config",
  CONFIG,
  "--env-file=.env",
  "service.ts",
);

/** Retries `attempt` until it returns true. */
async function repeat(
  goal: string,
  attempt: () => Promise<boolean>,
): Promise<void> {
  await until(attempt, { what: goal, limitMs: WAIT_TIMEOUT_MS, everyMs: 50 });
}

describe(`the program in ${TUTORIAL}`, () => {
  let directory = "";
  let ports: readonly number[] = [];
  const running = new Map<number, TestProcess>();

  const raftPort = (id: number) => `${ports[3 + id - 1]}`;
  const origin = (id: number) => `http://127.0.0.1:${ports[id - 1]}`;
  const save = (name: string, text: string) =>
    Deno.writeTextFile(`${directory}/${name}`, text);

  function start(id: number, program = ON_DENO): void {
    const command = [
      ...program,
      ...["127.0.0.1", raftPort(id), `${ports[id - 1]}`],
    ];
    running.set(id, new TestProcess(command, { cwd: directory }));
  }

  async function stop(id: number, signal: "SIGTERM" | "SIGKILL") {
    const child = present(running.get(id));
    running.delete(id);
    return (await child.signal(signal)).code;
  }

  async function ask(
    id: number,
    path: string,
    init?: RequestInit,
  ): Promise<readonly [number, string]> {
    const response = await fetch(origin(id) + path, init);
    return [response.status, await response.text()];
  }

  const create = (id: number, slug: string, url: string) =>
    callTutorial(origin(id), "create", { slug, url });
  const get = (id: number, slug: string) =>
    callTutorial(origin(id), "get", slug);

  async function assertServes(id: number, link: object): Promise<void> {
    assertEquals(await get(id, "raft"), { value: link });
  }

  /** Runs the page's `curl` commands, and compares their output with it. */
  function assertCurlOutput(page: string): void {
    const examples = [
      ...readFileSync(page, "utf8").matchAll(/^\$ curl (.*)\n(.*)/gm),
    ];
    assert(examples.length > 0);
    for (const [, args = "", expected = ""] of examples) {
      const script = `curl --noproxy '*' ${args}`
        .replace(/:800(\d)/, (_, id) => `:${ports[id - 1]}`);
      const { stdout } = spawnSync("sh", ["-c", script], { encoding: "utf8" });
      assertEquals(stdout, expected, script);
    }
  }

  async function assertClientWorks(): Promise<void> {
    const command = commandFor("deno", "--config", CONFIG, "client.ts");
    await using client = new TestProcess(command, { cwd: directory });
    const { err, out } = await client.end();
    assertStringIncludes(out, "leads to https://hono.dev", err);
  }

  /** Stops the member, to see its connections drain. */
  async function assertWorksBehindProxy(id: number): Promise<void> {
    const admin = `${origin(id)}/admin`;
    await assertAnswersProbe(`${admin}/readyz`);
    await assertNotCached(`${admin}/readyz`);
    const code = await assertDrains(
      `${admin}/livez`,
      () => stop(id, "SIGTERM"),
    );
    assertEquals(code, 0);
  }

  async function statusOf(id: number) {
    const [, text] = await ask(id, "/admin/status", { headers: OPERATOR });
    return JSON.parse(text);
  }

  async function deploy(id: number, release: string): Promise<void> {
    await save("machine.ts", release);
    assertEquals(await stop(id, "SIGTERM"), 0);
    start(id);
    await ready(id);
  }

  function ready(id: number): Promise<void> {
    return repeat(
      `see member ${id} ready`,
      () =>
        ask(id, "/admin/readyz").then(
          ([status]) => status === 200,
          () => false,
        ),
    );
  }

  before(async () => {
    directory = temporaryDirectory();
    await save("service.ts", tutorialService("deno"));
    await save("node.ts", tutorialService("node"));
    await save("machine.ts", FIRST_RELEASE);
    ports = await freePorts(6);
    await save("client.ts", tutorialClient(ports));
    const check = await new Deno.Command(Deno.execPath(), {
      args: ["check", "--config", CONFIG, "service.ts", "node.ts", "client.ts"],
      cwd: directory,
    }).output();
    assert(check.success, new TextDecoder().decode(check.stderr));
    await save(
      ".env",
      tutorialSettings().replace(/700(\d)/g, (_, id) => raftPort(Number(id))),
    );
    for (const id of [1, 2, 3]) start(id);
    for (const id of [1, 2, 3]) await ready(id);
  });

  after(async () => {
    for (const id of running.keys()) await stop(id, "SIGKILL");
  });

  it("responds as the page shows", requires("curl"), async () => {
    assertCurlOutput(TUTORIAL);
    assertEquals(await get(1, "missing"), {});
    const { error } = await create(1, "invalid", "not a URL");
    assertEquals(
      [error?.code, error?.outcome],
      ["invalidCommand", "notAppended"],
    );
  });

  it("serves the typed client, also after the leader has crashed", async () => {
    await assertClientWorks();
    const { leader } = await statusOf(1);
    await stop(leader, "SIGKILL");
    await assertClientWorks();
    start(leader);
    await ready(leader);
  });

  // bun_executables_test.ts runs the variant for Bun.
  it("works behind a proxy, on Deno and on Node", async () => {
    await assertWorksBehindProxy(1);
    // Node ignores the import map.
    bundle("-o", `${directory}/node.mjs`, `${directory}/node.ts`);
    start(1, commandFor("node", "--env-file=.env", "node.mjs"));
    await ready(1);
    assertEquals(await create(1, "node", LINK.url), {});
    assertEquals(await get(1, "node"), { value: LINK });
    await assertWorksBehindProxy(1);
    start(1);
    await ready(1);
  });

  it("serves the dashboard, and protects its data with the token", async () => {
    assertStringIncludes((await ask(1, "/admin"))[1], "<html");
    assertEquals((await ask(1, "/admin/status"))[0], 401);
  });

  it("refuses other websites, but not health checks", async () => {
    assertEquals(await askAsForeignHost(`${origin(1)}/rpc/openapi.json`), 403);
    assertEquals(await askAsForeignHost(`${origin(1)}/admin/readyz`), 200);
    const forged = {
      method: "POST",
      headers: { origin: "http://evil.example" },
    };
    assertEquals((await ask(1, "/rpc/v1", forged))[0], 403);
  });

  it("survives a crash, and replaces a member that has lost its disk", async () => {
    await stop(3, "SIGKILL");
    await assertServes(1, LINK);
    await Deno.remove(`${directory}/data/${raftPort(3)}`, { recursive: true });
    start(3);
    await ready(3);
    assertEquals((await statusOf(3)).id, 4);
    await assertServes(3, LINK);
  });

  it("rolls back an upgrade of one member", requires("curl"), async () => {
    await deploy(2, SECOND_RELEASE);
    assertCurlOutput(UPGRADES);
    await deploy(2, FIRST_RELEASE);
    await assertServes(2, LINK);
  });

  it("migrates its data in a rolling upgrade", async () => {
    for (const id of [1, 2, 3]) await deploy(id, SECOND_RELEASE);
    for (const id of [1, 2, 3]) await assertServes(id, MIGRATED_LINK);
    assertEquals(await create(1, "new", LINK.url), {});
    const { own, stored } = (await statusOf(1)).versions;
    assertEquals([own, stored], [2, 2]);
  });

  it("refuses a rollback after the upgrade is complete", async () => {
    await save("machine.ts", FIRST_RELEASE);
    await stop(2, "SIGKILL");
    start(2);
    await repeat(
      "see the old release refuse a read",
      () =>
        get(2, "raft").then(
          ({ error }) => error?.code === "outdated",
          () => false,
        ),
    );
    await deploy(2, SECOND_RELEASE);
    await assertServes(2, MIGRATED_LINK);
  });

  it("reports the write's outcome if there is no quorum", async () => {
    for (const id of [1, 2]) await stop(id, "SIGKILL");
    const { error } = await create(3, "late", LINK.url);
    assert(["notAppended", "unknown"].includes(error?.outcome ?? ""));
    assertEquals(await stop(3, "SIGTERM"), 0);
  });

  it("keeps its data across a full restart, and exits with 3 when its member was removed", async () => {
    for (const id of [1, 2, 3]) start(id);
    for (const id of [1, 2, 3]) await ready(id);
    await assertServes(1, MIGRATED_LINK);
    const removed = present(running.get(3));
    const body = JSON.stringify({ remove: [(await statusOf(3)).id] });
    await repeat("remove the member", async () => {
      const [code] = await ask(1, "/admin/members", {
        method: "POST",
        headers: OPERATOR,
        body,
      });
      return code === 200;
    });
    assertEquals((await removed.end()).code, 3);
  });
});
