/** Uses the npm package as a new user would: with the newest packages. */
import { spawnSync } from "node:child_process";
import { mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import process from "node:process";
import { before, describe, it } from "node:test";
import { assertEquals, assertStringIncludes } from "@std/assert";
import { buildNpmPackage } from "../../../tools/build_npm.ts";
import { OLDEST_HONO } from "../../../tools/package_json.ts";
import { freeAddress, freePorts } from "../../support/ports.ts";
import { present } from "../../support/present.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";
import { until } from "../../support/waiting.ts";
import { IMPORT_ALL, installCommands } from "../../support/e2e/docs/install.ts";
import {
  callTutorial,
  tutorialClient,
  tutorialFile,
  tutorialService,
  tutorialSettings,
} from "../../support/e2e/docs/tutorial.ts";
import { TestProcess } from "../../support/e2e/process.ts";
import { RUNTIMES } from "../../support/e2e/runtimes.ts";

const LINK = "https://raft.github.io";
const MACHINE = tutorialFile("machine.ts");
const COMMANDS = { deno: "deno run -A", bun: "bun", node: "node" };
const POLLING = { limitMs: 60_000, everyMs: 200 };

const runtimes = temporaryDirectory();
const env = {
  PATH: `node_modules/.bin:${runtimes}/node_modules/.bin:${process.env.PATH}`,
  NEXT_TELEMETRY_DISABLED: "1",
};
let tarball: string;

function run(cwd: string, command: string): void {
  const { status, stderr, stdout } = spawnSync("sh", ["-ec", command], {
    cwd,
    env: { ...process.env, ...env },
    encoding: "utf8",
  });
  assertEquals(status, 0, `${command}: ${stdout}${stderr}`);
}

function save(cwd: string, file: string, text: string): void {
  mkdirSync(dirname(join(cwd, file)), { recursive: true });
  writeFileSync(join(cwd, file), text);
}

function createProject(packages: string): string {
  const cwd = temporaryDirectory();
  save(cwd, "package.json", "{}");
  save(cwd, "machine.ts", MACHINE);
  run(cwd, `npm install ${tarball} zod ${packages}`);
  return cwd;
}

function start(cwd: string, command: string): AsyncDisposable {
  const child = new TestProcess(command.split(" "), { cwd, env });
  child.onLine("err", console.error);
  // After a SIGKILL, the server process of `next dev` would keep running.
  return {
    [Symbol.asyncDispose]: async () => void await child.signal("SIGTERM"),
  };
}

/** Returns the status and the body of the response. */
async function request(url: string, init?: RequestInit): Promise<string> {
  const response = await fetch(url, init);
  return `${response.status} ${await response.text()}`;
}

async function waitForResponse(url: string, expected: RegExp): Promise<void> {
  await until(async () => expected.test(await request(url).catch(String)), {
    ...POLLING,
    what: `get ${expected} from ${url}`,
  });
}

before(() => {
  tarball = buildNpmPackage(runtimes);
  save(runtimes, "package.json", "{}");
  run(runtimes, "npm install deno@latest bun@latest");
});

describe("the quick start on Deno", () => {
  // Deno checks a linked package with the compiler options of the project.
  it("links the clone, whose entry points type-check with the default options", () => {
    const cwd = temporaryDirectory();
    save(cwd, "all.ts", `${IMPORT_ALL}import "@balsa/raft/cli";`);
    save(cwd, "counter.ts", readFileSync("examples/counter.ts", "utf8"));
    run(cwd, installCommands("Deno"));
    run(cwd, "deno check all.ts counter.ts");
    run(cwd, "deno run -A @balsa/raft/cli --version");
  });
});

describe("the tutorial", () => {
  const page = readFileSync("docs/getting-started/service.md", "utf8");
  const setup = present(/```sh \[npm\]\n(npm install .*?)```/s.exec(page)?.[1]);

  for (const hono of ["hono@latest", `hono@${OLDEST_HONO}`]) {
    it(`compiles and runs on Deno, Bun and Node with ${hono}`, async () => {
      const cwd = createProject("typescript @types/node @types/bun");
      run(cwd, setup.replace(" hono ", ` ${hono} `));
      for (const runtime of RUNTIMES) {
        save(cwd, `${runtime}.ts`, tutorialService(runtime));
      }
      const ports = await freePorts(6);
      save(cwd, "client.ts", tutorialClient(ports.slice(3)));
      const tsc =
        "tsc --noEmit --strict --skipLibCheck --module nodenext --allowImportingTsExtensions";
      run(cwd, `${tsc} --types node node.ts client.ts`);
      run(cwd, `${tsc} --types bun bun.ts`);
      run(cwd, "deno check deno.ts");

      const settings = tutorialSettings()
        .replace(/700(\d)/g, (_, id) => `${ports[id - 1]}`);
      save(cwd, ".env", settings);
      await using members = new AsyncDisposableStack();
      const urls = RUNTIMES.map((runtime, at) => {
        const args = `127.0.0.1 ${ports[at]} ${ports[at + 3]}`;
        members.use(
          start(
            cwd,
            `${COMMANDS[runtime]} --env-file=.env ${runtime}.ts ${args}`,
          ),
        );
        return `http://127.0.0.1:${ports[at + 3]}`;
      });
      for (const url of urls) {
        await waitForResponse(`${url}/admin/readyz`, /^200/);
      }

      for (const runtime of RUNTIMES) {
        run(cwd, `${COMMANDS[runtime]} client.ts`);
      }
      const create = (url: string) =>
        callTutorial(url, "create", { slug: "raft", url: LINK });
      assertEquals(await create(present(urls[0])), {});
      for (const url of urls) {
        const { value } = await callTutorial(url, "get", "raft");
        assertEquals(value, { url: LINK });
        assertEquals((await create(url)).error?.code, "taken");
        for (const path of ["/admin", "/admin/", "/admin/openapi.json"]) {
          assertEquals((await request(url + path)).slice(0, 3), "200", path);
        }
        run(
          cwd,
          `BALSA_ENDPOINT=${url}/admin BALSA_TOKEN=local-token balsa members`,
        );
      }
    });
  }
});

describe("a test cluster", () => {
  it("fails over under the fake timers of Vitest and Bun, or says why it cannot", () => {
    const cwd = createProject("vitest");
    const imports = `
      import { expect, test, vi } from "vitest";
      import { newLinks } from "./machine.ts";
    `;
    const failover = `${imports}
      import { startTestCluster } from "@balsa/raft/testing";
      test("fails over", async () => {
        vi.useFakeTimers();
        await using cluster = await startTestCluster(newLinks);
        const link = { slug: "raft", url: "${LINK}" };
        const first = await cluster.leader();
        await first.commands.create(link);
        await cluster.crash(first.id);
        const second = await cluster.leader();
        await expect(second.commands.create(link)).rejects.toThrow("taken");
      });
    `;
    const lateImport = `${imports}
      vi.useFakeTimers();
      const { startTestCluster } = await import("@balsa/raft/testing");
      test("explains", () => expect(startTestCluster(newLinks)).rejects.toThrow("fake timers"));
    `;
    save(cwd, "failover.test.ts", failover);
    save(cwd, "late_import.test.ts", lateImport);
    run(cwd, "vitest run; bun test failover; bun test late_import");
  });
});

describe("a member shared by a Next.js page and route", () => {
  const FILES = {
    "probe.js": `
      import { HandlerError, isRaftError } from "@balsa/raft";
      import { getMember } from "./member";
      export async function probe() {
        const { commands } = await getMember();
        const create = (url) => commands.create({ slug: "raft", url }).catch((error) => error);
        await create("${LINK}");
        const error = await create("${LINK}");
        return [error.code, error instanceof HandlerError, isRaftError(await create("?"))].join();
      }`,
    "app/task/page.js": `
      import { headers } from "next/headers";
      import { getMember } from "../../member";
      const visitor = async () => (await headers()).get("visitor");
      export default async function Page() {
        const own = await visitor();
        const member = await getMember();
        const { promise, resolve } = Promise.withResolvers();
        member.work({ spy: () => visitor().catch(() => "nobody").then(resolve) });
        await member.commands.startSpy();
        return <p>{"page: " + own + ", task: " + await promise}</p>;
      }`,
    "app/rpc/v1/route.js": `
      import { rpcApp } from "@balsa/raft/rpc";
      import { Hono } from "hono";
      import { getMember } from "../../../member";
      export async function POST(request) {
        const rpc = rpcApp(await getMember(), { expose: ["create"], authorize: () => "anyone" });
        return new Hono().route("/rpc", rpc).fetch(request);
      }`,
    "public/up.txt": "up",
    "app/layout.js":
      "export default ({ children }) => <html><body>{children}</body></html>;",
    "app/page.js": `
      import { probe } from "../probe";
      export const dynamic = "force-dynamic";
      export default async () => <p>{await probe()}</p>;`,
    "app/api/route.js": `
      import { probe } from "../../probe";
      export const GET = async () => new Response(await probe());`,
  };
  const WITH_TASK = MACHINE.replace(
    "commands: {",
    `tasks: { spy: { input: z.null() } },
    $& startSpy: { run: (_state, _input, ctx) => void ctx.after(0, "spy", null) },`,
  );
  let cwd: string;
  let url: string;

  function startNext(command: "dev" | "start"): AsyncDisposable {
    return start(cwd, `next ${command} -H 127.0.0.1 -p ${new URL(url).port}`);
  }

  async function assertServes(code: string): Promise<void> {
    await waitForResponse(`${url}/api`, new RegExp(`^200 ${code}`));
    for (const path of ["/", "/api", "/"]) {
      assertStringIncludes(await request(url + path), `${code},true,true`);
    }
    const link = { slug: "raft", url: LINK };
    assertEquals((await callTutorial(url, "create", link)).error?.code, code);
  }

  async function visitFirst(): Promise<void> {
    // A static file loads none of the application's modules.
    await waitForResponse(`${url}/up.txt`, /^200/);
    const page = await request(`${url}/task`, { headers: { visitor: "ada" } });
    assertStringIncludes(page, "page: ada, task: nobody");
  }

  before(async () => {
    cwd = createProject(
      "hono next react react-dom typescript @types/node @types/react",
    );
    const address = await freeAddress();
    for (const file of ["next.config.ts", "instrumentation.ts", "member.ts"]) {
      const text = tutorialFile(file, "docs/guides/development.md");
      save(cwd, file, text.replaceAll("127.0.0.1:7001", address));
    }
    save(cwd, "machine.ts", WITH_TASK);
    for (const [file, text] of Object.entries(FILES)) save(cwd, file, text);
    url = `http://${await freeAddress()}`;
  });

  it("serves both in a production build, and hides the first visitor from tasks", async () => {
    run(cwd, "next build");
    await using _server = startNext("start");
    await visitFirst();
    await assertServes("taken");
  });

  it("runs the new handlers after each edit under next dev", async () => {
    await using _server = startNext("dev");
    await visitFirst();
    for (const code of ["first", "second", "third"]) {
      save(cwd, "machine.ts", WITH_TASK.replace("taken", code));
      await assertServes(code);
    }
    for (let count = 0; count < 10; count++) {
      save(cwd, "machine.ts", WITH_TASK.replace("taken", `quick${count}`));
      await Promise.all(["/", "/api"].map((path) => request(url + path)));
    }
    await assertServes("quick9");
  });
});
