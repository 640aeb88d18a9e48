/**
 * Publishes the package to a local registry, and follows the docs in a new Deno
 * project. There, modules have remote URLs, and only published files exist.
 */
import { mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { after, before, describe, it } from "node:test";
import { assertEquals, assertMatch, assertStringIncludes } from "@std/assert";
import { readEntryPoints, VERSION } from "../../../tools/packages.ts";
import {
  callTutorial,
  tutorialClient,
  tutorialFile,
  tutorialService,
  tutorialSettings,
} from "../../support/e2e/docs/tutorial.ts";
import { startRegistry } from "../../support/e2e/jsr_registry.ts";
import { TestProcess } from "../../support/e2e/process.ts";
import { freeAddress, freePorts } from "../../support/ports.ts";
import { present } from "../../support/present.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";
import { untilOk } from "../../support/waiting.ts";
import { readPublishCommand } from "../../support/publish_command.ts";

const PRODUCTION = "docs/deployment/production.md";
const TUTORIAL = "docs/getting-started/service.md";
const CLI = quote("docs/deployment/admin.md", /`(deno run .*\/cli)`/);

const project = temporaryDirectory();
const env: Record<string, string> = {
  // Deno never downloads a version twice, so a shared cache would hide changes.
  DENO_DIR: temporaryDirectory(),
  DENO_NO_UPDATE_CHECK: "1",
  BALSA_TOKEN: "local-token",
};

/** Returns the first group that `pattern` captures in a page. */
function quote(page: string, pattern: RegExp): string {
  return present(pattern.exec(readFileSync(page, "utf8"))?.[1]);
}

function save(file: string, text: string): void {
  writeFileSync(join(project, file), text);
}

/** Replaces the Raft ports of the docs, which begin at 7001. */
function withPorts(text: string, ports: readonly number[]): string {
  return text.replace(/:700(\d)/g, (_, id) => `:${ports[id - 1]}`);
}

/** Creates a data directory, and returns `deno run` with the documented flags. */
function restrictedTo(directory: string): string {
  mkdirSync(join(project, directory), { recursive: true });
  return quote(PRODUCTION, /^(deno run .*?) main\.ts$/ms)
    .replaceAll("DIR", directory);
}

function start(command: string, cwd = project): TestProcess {
  const script = command.replace(/^deno/, () => 'exec "$@"');
  return new TestProcess([Deno.execPath()], { cwd, env, script });
}

async function run(command: string, cwd = project): Promise<string> {
  const { code, err, out } = await start(command, cwd).ended;
  assertEquals(code, 0, `${command}: ${out}\n${err}`);
  return out;
}

describe("The JSR package", () => {
  before(async () => {
    // The tests run without it, as on a server that has installed the package.
    await using registry = startRegistry();
    env["JSR_URL"] = `http://127.0.0.1:${registry.addr.port}`;
    // `deno task check` covers the types.
    const flags = "--allow-dirty --no-check --no-provenance --token=test";
    await run(`${readPublishCommand().join(" ")} ${flags}`, ".");
    save("deno.json", "{}");
    await run(quote("RELEASING.md", /^ *(deno add jsr:.*)/m));
    await run(quote(TUTORIAL, /^(deno add .*)/m));
  });

  it("loads each entry point without any permission", async () => {
    const imports = [...readEntryPoints().keys()]
      .filter((specifier) => specifier !== "@balsa/raft/cli")
      .map((specifier) => `import "${specifier}";`);
    save("all.ts", imports.join("\n"));
    await run("deno run --no-prompt all.ts");
  });

  it("runs the README's program", async () => {
    const code = quote("README.md", /```ts ignore\n(.*?)```/s);
    save("counter.ts", withPorts(code, await freePorts(3)));
    assertEquals(await run(`${restrictedTo("counter-data")} counter.ts`), "42");
    assertStringIncludes(
      await run(`${CLI} inspect counter-data/0`),
      "deployment",
    );
  });

  it("loads a member's own admin server on demand", async () => {
    const [raft, http] = [await freeAddress(), await freeAddress()];
    const program = `
      import { KvMachine } from "@balsa/raft/machines/kv";
      import { startMember } from "@balsa/raft/member";
      await using member = await startMember({
        address: "${raft}",
        members: ["${raft}"],
        directory: "kv-data",
        machine: new KvMachine(),
        admin: { listen: "${http}" },
      });
      console.log((await fetch("http://${http}/", { method: "HEAD" })).status);
    `;
    save("admin.ts", program);
    assertEquals(await run(`${restrictedTo("kv-data")} admin.ts`), "200");
  });

  it("runs the guide's WorkerHost", async () => {
    const page = "docs/guides/hosts.md";
    const main = quote(page, /`main\.ts`:\n.*?```ts ignore\n(.*?)```/s);
    save("worker.ts", quote(page, /`worker\.ts`:\n.*?```ts ignore\n(.*?)```/s));
    save("main.ts", withPorts(main, await freePorts(1)));
    const flag = quote(PRODUCTION, /`(--allow-read=worker\.ts)`/);
    const command = `${restrictedTo("shop-data")} ${flag} main.ts`;
    assertEquals(await run(command), "3 0");
  });

  describe("in the tutorial's service", () => {
    const members: TestProcess[] = [];
    let origins: string[];

    before(async () => {
      const [raftPorts, httpPorts] = [await freePorts(3), await freePorts(3)];
      origins = httpPorts.map((port) => `http://127.0.0.1:${port}`);
      env["BALSA_ENDPOINT"] = `${origins[0]}/admin`;
      const withBug = tutorialFile("machine.ts")
        .replace("links.set(", 'while (slug === "endless");\n$&');
      save("machine.ts", withBug);
      save("service.ts", tutorialService("deno"));
      save("client.ts", tutorialClient(httpPorts));
      save(".env", withPorts(tutorialSettings(), raftPorts));
      const flags =
        "--env-file=.env --allow-env=MEMBERS,RAFT_SECRET,ADMIN_TOKEN";
      for (const [at, port] of raftPorts.entries()) {
        const program = `service.ts 127.0.0.1 ${port} ${httpPorts[at]}`;
        members.push(
          start(`${restrictedTo(`data/${port}`)} ${flags} ${program}`),
        );
      }
      await Promise.all(members.map((member) => member.line(/^Member /)));
      for (const origin of origins) await untilOk(`${origin}/admin/readyz`);
    });

    after(() => Promise.all(members.map((member) => member.signal("SIGKILL"))));

    async function getAdmin(path: string): Promise<string> {
      const headers = { authorization: "Bearer local-token" };
      const response = await fetch(`${origins[0]}/admin${path}`, { headers });
      const text = await response.text();
      assertEquals(response.status, 200, `${path}: ${text}`);
      return text;
    }

    it("passes the type check", async () => {
      await run("deno check service.ts client.ts");
    });

    it("serves the typed client", async () => {
      const out = await run("deno run --no-prompt --allow-net client.ts");
      assertStringIncludes(out, "leads to https://hono.dev");
    });

    it("serves the dashboard", async () => {
      assertStringIncludes(await getAdmin(""), "/dashboard/stream");
      assertStringIncludes(await getAdmin("/data"), '"links"');
      assertStringIncludes(await getAdmin("/metrics"), "balsa_raft_");
      assertStringIncludes(await getAdmin("/openapi.json"), "/members");
    });

    it("answers the CLI", async () => {
      assertEquals(await run(`${CLI} --version`), VERSION);
      assertStringIncludes(await run(`${CLI} members`), "leader");
    });

    it("names an endless handler and kills its process", async () => {
      const input = { slug: "endless", url: "https://raft.github.io" };
      // A follower would retry the call, and so stop the next leader too.
      const { leader } = JSON.parse(await getAdmin("/status"));
      const origin = present(origins[leader - 1]);
      callTutorial(origin, "create", input).catch(() => {});
      const { err, signal } = await Promise.any(
        members.map((member) => member.end()),
      );
      assertMatch(err, /killing this process: create has not returned/);
      assertEquals(signal, "SIGKILL");
      // A member survives some missing permissions, but warns about them.
      assertEquals(err.match(/.*--allow-.*/g), null);
    });
  });
});
