/** Runs the programs in docs/guides/transports.md and the link layer's example on each runtime. */
import { once } from "node:events";
import { writeFileSync } from "node:fs";
import { connect } from "node:http2";
import { text } from "node:stream/consumers";
import { describe, it } from "node:test";
import {
  assert,
  assertEquals,
  assertRejects,
  assertStringIncludes,
} from "@std/assert";
import { readModuleDoc } from "../../../tools/module_doc.ts";
import { bundle } from "../../../tools/programs.ts";
import { tutorialFile, variantFor } from "../../support/e2e/docs/tutorial.ts";
import { TestProcess } from "../../support/e2e/process.ts";
import { commandFor, RUNTIMES } from "../../support/e2e/runtimes.ts";
import { freeRange } from "../../support/ports.ts";
import { present } from "../../support/present.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";
import { until } from "../../support/waiting.ts";

const PAGE = "docs/guides/transports.md";
const MAIN = tutorialFile("main.ts", PAGE);
const replaceServer = (code: string) => MAIN.replace(/^Deno\.serve.*\n/m, code);
const PROGRAMS = {
  deno: MAIN,
  bun: replaceServer(variantFor("bun", PAGE)),
  node: replaceServer(variantFor("node", PAGE)),
};

const UNIX_SOCKETS = present(
  /^```ts\n(.*?)^```/ms.exec(readModuleDoc("transports/link/mod.ts"))?.[1],
);
const RUN_CASES = `
import { transportCases } from "@balsa/raft/testing";
import { createTransport } from "@balsa/raft/transports/link";
import { unixSockets } from "./unix_sockets.ts";

const secret = crypto.randomUUID();
const tuning = { dialTimeoutMs: 5_000 }; // for busy computers
const cases = transportCases({
  create: (setup) => createTransport(unixSockets, { ...setup, secret, tuning }),
  freeAddress: async () => "/tmp/" + crypto.randomUUID() + ".sock",
});
for (const { run } of cases) await run();`;

/** Bundles `main.ts` as `main.mjs`, because Bun and Node ignore the import map. */
function build(files: Readonly<Record<string, string>>): string {
  const directory = temporaryDirectory();
  for (const [name, code] of Object.entries(files)) {
    writeFileSync(`${directory}/${name}`, code);
  }
  bundle("-o", `${directory}/main.mjs`, `${directory}/main.ts`);
  return directory;
}

async function hitOverHttp1(origin: string): Promise<string> {
  return await (await fetch(`${origin}/hits`, { method: "POST" })).text();
}

async function hitOverHttp2(origin: string): Promise<string> {
  const session = connect(origin).on("error", () => {});
  try {
    await once(session, "connect");
    return await text(
      session.request({ ":method": "POST", ":path": "/hits" }).end(),
    );
  } finally {
    session.close();
  }
}

describe("the transport that is mounted in a Hono app", () => {
  for (const runtime of RUNTIMES) {
    it(`serves the app's route through a failover on ${runtime}`, async () => {
      const base = await freeRange(3) - 1;
      const code = PROGRAMS[runtime]
        .replace(/\b800(\d)\b/g, (_, id) => `${base + Number(id)}`);
      const cwd = build({ "main.ts": code });
      const env = { RAFT_SECRET: crypto.randomUUID() };
      await using stack = new AsyncDisposableStack();
      const start = (id: number) =>
        stack.use(
          new TestProcess(commandFor(runtime, "main.mjs", `${base + id}`), {
            cwd,
            env,
          }),
        );
      const origin = (id: number) => `http://127.0.0.1:${base + id}`;
      const send = runtime === "node" ? hitOverHttp2 : hitOverHttp1;

      let [hits, attempts] = [0, 0];
      /** A hit that fails during a failover may still count. */
      async function hit(id: number): Promise<void> {
        const count = await until(async () => {
          attempts++;
          return Number(await send(origin(id)).catch(() => "")) || undefined;
        }, { what: `count a hit on member ${id}`, everyMs: 50 });
        assert(count > hits && count <= attempts, `${count} after ${hits}`);
        hits = count;
      }

      const ids = [1, 2, 3];
      const members = ids.map(start);
      for (const id of ids) await hit(id);
      if (runtime === "node") {
        await assertRejects(() => hitOverHttp1(origin(1)));
      }
      // One of the three kills hits the leader.
      for (const id of ids) {
        await present(members[id - 1]).signal("SIGKILL");
        for (const other of ids) if (other !== id) await hit(other);
        members[id - 1] = start(id);
        await hit(id);
      }
      const { code: exitCode, err } = await present(members[0]).signal(
        "SIGTERM",
      );
      assertEquals(exitCode, 0, err);
      await hit(2);
    });
  }
});

describe("the transport over Unix sockets", () => {
  for (const runtime of RUNTIMES) {
    it(`passes all transport cases on ${runtime}`, async () => {
      const cwd = build({
        "unix_sockets.ts": UNIX_SOCKETS,
        "main.ts": RUN_CASES,
      });
      await using test = new TestProcess(commandFor(runtime, "main.mjs"), {
        cwd,
      });
      const { code, err } = await test.end();
      assertEquals(code, 0, err);
    });

    it(`takes over a socket only after its listener is killed on ${runtime}`, async () => {
      const cwd = build({
        "unix_sockets.ts": UNIX_SOCKETS,
        "main.ts": `
          import process from "node:process";
          import { unixSockets } from "./unix_sockets.ts";
          const path = process.cwd() + "/raft.sock";
          await unixSockets.listen(path, { accept() {} });
          console.log("listening");`,
      });
      const start = () =>
        new TestProcess(commandFor(runtime, "main.mjs"), { cwd });
      await using first = start();
      await first.line(/^listening/);
      await using rival = start();
      assertStringIncludes((await rival.end()).err, "EADDRINUSE");
      await first.signal("SIGKILL");
      await using restarted = start();
      await restarted.line(/^listening/);
    });
  }
});
