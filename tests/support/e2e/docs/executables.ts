/** Builds, deploys and upgrades the tutorial's executables with its commands. */
import {
  mkdirSync,
  readFileSync,
  renameSync,
  rmSync,
  writeFileSync,
} from "node:fs";
import { after, before, it } from "node:test";
import { assertEquals, assertExists, assertRejects } from "@std/assert";
import { assertMentions } from "../../messages.ts";
import { freePorts } from "../../ports.ts";
import { present } from "../../present.ts";
import { requires } from "../../requires.ts";
import { temporaryDirectory } from "../../temporary_directory.ts";
import { until, untilOk } from "../../waiting.ts";
import { enterToken, NEEDS_BROWSER, useBrowser, verdict } from "../browser.ts";
import { TestProcess } from "../process.ts";
import { assertDrains } from "../proxy_requests.ts";
import {
  callTutorial,
  tutorialFile,
  tutorialService,
  tutorialSettings,
} from "./tutorial.ts";

const QUICK_START = "docs/getting-started/quick-start.md";
const TUTORIAL = "docs/getting-started/service.md";
const UPGRADES = "docs/guides/upgrades.md";
const UNIT = tutorialFile("/etc/systemd/system/links.service");
const BUILD_COMMANDS = { bun: "bun build -", deno: "deno compile -" };
const SERVERS = [0, 1, 2];
const LINK = { url: "https://raft.github.io" };
const RELEASES = {
  first: tutorialFile("machine.ts"),
  // The additional query gives the watchdog a reason to act.
  second: tutorialFile("machine.ts", UPGRADES)
    .replace("queries: {", "$& spin() { for (;;); },"),
};

/** Returns the first shell block or code span of a page that contains `text`. */
export function findCommands(page: string, text: string): string {
  const commands = readFileSync(page, "utf8")
    .matchAll(/^```sh[^\n]*\n(.*?)^```|`([^`\n]+)`/gms)
    .map(([, block, span]) => block ?? span)
    .find((code) => code?.includes(text));
  assertExists(commands, `${page} has no command with "${text}"`);
  return commands;
}

/** Runs a script that must succeed, and returns its output. */
export async function shell(cwd: string, script: string): Promise<string> {
  await using child = new TestProcess(["sh", "-ec", script], { cwd });
  const { code, err, out } = await child.ended;
  assertEquals(code, 0, `${script}\n${out}\n${err}`);
  return out;
}

/** Returns the commands that install the tutorial's packages. */
export function setupCommands(runtime: "bun" | "deno"): string {
  return [QUICK_START, TUTORIAL]
    .map((page) => findCommands(page, `${runtime} add`)).join("");
}

function unitSetting(name: string): string {
  return present(UNIT.match(`\n${name}=(.*)`)?.[1]);
}

/**
 * Declares the tests of a suite.
 *
 * @param run Runs commands from the docs in a project.
 */
export function testExecutables(
  runtime: "bun" | "deno",
  run: (project: string, commands: string) => Promise<unknown>,
): void {
  const options = runtime === "deno" ? requires("denort") : requires();
  const withBrowser = { skip: options.skip || NEEDS_BROWSER.skip };
  const { open } = useBrowser();
  const running: TestProcess[] = [];
  /** Stands for `/` on all servers, which differ in their ports. */
  const root = temporaryDirectory();
  const home = root + unitSetting("WorkingDirectory");
  let ports: readonly number[] = [];

  const address = (server: number) => `127.0.0.1:${ports[3 + server]}`;
  const origin = (server: number) => `http://127.0.0.1:${ports[server]}`;
  const adminUrl = (server: number) => `${origin(server)}/admin`;
  const relocate = (script: string) => script.replaceAll(" /", ` ${root}/`);

  /** Runs a script with nothing on its PATH but the installed executables. */
  function onServer(script: string, env: readonly string[] = []): TestProcess {
    const path = `PATH=${root}/usr/local/bin`;
    const command = ["env", "-i", path, ...env, "/bin/sh", "-ec", script];
    return new TestProcess(command, { cwd: home });
  }

  async function operate(script: string, servers = SERVERS): Promise<string> {
    await using child = onServer(script, [
      `BALSA_ENDPOINT=${servers.map(adminUrl)}`,
      "BALSA_TOKEN=local-token",
    ]);
    const { code, err, out } = await child.end();
    assertEquals(code, 0, `${script}\n${out}\n${err}`);
    return out;
  }

  /** Starts the unit as systemd would, and waits until the member is ready. */
  async function start(server: number): Promise<void> {
    const command = unitSetting("ExecStart").replace(
      "10.0.0.1 9000 8000",
      `127.0.0.1 ${ports[3 + server]} ${ports[server]}`,
    );
    const child = running[server] = onServer(
      relocate(`set -a; . ${unitSetting("EnvironmentFile")}; exec ${command}`),
    );
    await child.line(/^Member /);
    await untilOk(`${adminUrl(server)}/readyz`);
  }

  async function statusOf(server: number) {
    return JSON.parse(await operate("balsa status --json", [server]));
  }

  function findLeader(servers = SERVERS): Promise<number> {
    return until(async () => {
      for (const server of servers) {
        const { id, leader } = await statusOf(server);
        if (id === leader) return server;
      }
      return undefined;
    }, { what: "find the leader", everyMs: 100 });
  }

  const create = (slug: string) =>
    operate(`balsa call create '${JSON.stringify({ slug, ...LINK })}'`);

  async function assertAllServe(slugs: readonly string[], value: object) {
    for (const server of SERVERS) {
      for (const slug of slugs) {
        assertEquals(await callTutorial(origin(server), "get", slug), {
          value,
        });
      }
    }
  }

  /** Leaves only the executables of each release, in a folder of its name. */
  async function build(): Promise<void> {
    const project = temporaryDirectory();
    await run(project, setupCommands(runtime));
    writeFileSync(`${project}/service.ts`, tutorialService(runtime));
    for (const [release, machine] of Object.entries(RELEASES)) {
      writeFileSync(`${project}/machine.ts`, machine);
      await run(project, findCommands(TUTORIAL, BUILD_COMMANDS[runtime]));
      mkdirSync(`${root}/${release}`);
      for (const name of ["links", "balsa"]) {
        renameSync(`${project}/${name}`, `${root}/${release}/${name}`);
      }
    }
    rmSync(project, { recursive: true });
  }

  before(async () => {
    if (options.skip) return;
    await build();
    ports = await freePorts(6);
    writeFileSync(
      `${root}/first/.env`,
      tutorialSettings().replace(/(?<=MEMBERS=).*/, `${SERVERS.map(address)}`),
    );
    await shell(root, `mkdir -p etc usr/local/bin ${home}`);
    const installs = findCommands(TUTORIAL, "useradd").match(/^install .*/gm);
    await shell(`${root}/first`, relocate(present(installs?.join("\n"))));
    await Promise.all(SERVERS.map(start));
  });

  after(() => Promise.all(running.map((child) => child.signal("SIGKILL"))));

  it("form a cluster that balsa operates", options, async () => {
    assertMentions(await operate("balsa members"), ...SERVERS.map(address));
    await create("first");
    await assertAllServe(["first"], LINK);
  });

  it("serve the dashboard", withBrowser, async () => {
    await using page = await open(adminUrl(0));
    await enterToken(page, "local-token");
    await verdict(page, "Writes work. All 3 members are running.");
    await page.getByRole("link", { name: "Data" }).click();
    await page.getByText(LINK.url).first().waitFor();
  });

  it("fail over after kill -9", options, async () => {
    const leader = await findLeader();
    await present(running[leader]).signal("SIGKILL");
    await findLeader(SERVERS.filter((server) => server !== leader));
    await create("failover");
    await start(leader);
    await assertAllServe(["first", "failover"], LINK);
  });

  it(
    "drain, and migrate their data in a rolling upgrade",
    options,
    async () => {
      await operate(findCommands(UPGRADES, "balsa backup"));
      // The file that this replaces is being executed, so `cp` would fail.
      const install = findCommands(UPGRADES, "install links");
      await shell(`${root}/second`, relocate(install));
      const leader = await findLeader();
      const slugs = ["first", "failover"];
      for (const server of [...SERVERS.filter((s) => s !== leader), leader]) {
        await operate(`balsa restart-plan ${address(server)}`);
        const { code } = await assertDrains(
          `${adminUrl(server)}/livez`,
          () => present(running[server]).signal("SIGTERM"),
        );
        assertEquals(code, 0);
        await start(server);
        await create(`upgrade-${server}`);
        slugs.push(`upgrade-${server}`);
      }
      await assertAllServe(slugs, { ...LINK, host: "raft.github.io" });
      const { own, stored } = (await statusOf(leader)).versions;
      assertEquals([own, stored], [2, 2]);
    },
  );

  it("contain the watchdog", options, async () => {
    const call = assertRejects(() => operate("balsa call spin", [0]));
    const { err, signal } = await present(running[0]).end();
    assertMentions(err, "watchdog is killing", "spin");
    assertEquals(signal, "SIGKILL");
    await call;
  });

  it("contain balsa's lazily loaded commands", options, async () => {
    await operate(`balsa verify data/${ports[3]}`);
    const rows = await operate("balsa data links --backup before-v2.backup");
    assertMentions(rows, "failover");
  });

  it("ignore a stray .env or bunfig.toml", options, async () => {
    // Either program would quote these invalid settings in its error.
    writeFileSync(
      `${home}/.env`,
      `${tutorialSettings()}BALSA_ENDPOINT=:stray\nMEMBERS=stray`,
    );
    writeFileSync(`${home}/bunfig.toml`, 'preload = ["./stray.js"]');
    writeFileSync(`${home}/stray.js`, 'console.error("stray")');
    for (const command of ["balsa status", "links 127.0.0.1 1 2"]) {
      await using child = onServer(`exec ${command}`);
      const { code, err } = await child.end();
      assertEquals([code, err.includes("stray")], [2, false], err);
    }
  });
}
