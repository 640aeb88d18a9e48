/** Reloads programs without restarting their process. */
import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import { bundle } from "../../../tools/programs.ts";
import {
  callTutorial,
  tutorialFile,
  tutorialSettings,
} from "../../support/e2e/docs/tutorial.ts";
import { TestProcess } from "../../support/e2e/process.ts";
import { commandFor } from "../../support/e2e/runtimes.ts";
import { freeAddress, freePorts } from "../../support/ports.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";
import { until } from "../../support/waiting.ts";

const HOT = commandFor("bun", "--hot", "--no-clear-screen");

/** Returns a program that adds 1 to a counter, and starts its member again. */
function programOf(version: string, address: string): string {
  return `
    import { startMember } from "balsa";
    let total = 0;
    const start = () => startMember({
      id: 1,
      members: ["${address}"],
      directory: "data",
      tuning: { tickMs: 10 },
      machine: {
        command: { parse: (add) => add },
        apply: (entries) => entries.map(({ command }) => total += command),
        query: () => "${version} " + total,
        snapshot() {},
        restore() {},
      },
    });
    try {
      const group = await start();
      await group.propose(1);
      const result = await group.read();
      const second = await start().then(() => "started", ({ code }) => code);
      console.log(result, second);
    } catch (error) {
      console.log("${version}", error.message);
    }
  `;
}

describe("bun --hot", () => {
  it("restarts a member with the new code and its data, but refuses a second start by the same code", async () => {
    const cwd = temporaryDirectory();
    bundle("-o", `${cwd}/node_modules/balsa/index.js`, "src/member/mod.ts");
    const address = await freeAddress();
    const save = (version: string) =>
      Deno.writeTextFile(`${cwd}/main.js`, programOf(version, address));
    await save("first");
    await using bun = new TestProcess([...HOT, "main.js"], { cwd });
    await bun.line(/^first /);
    for (const version of ["second", "third"]) {
      await save(version);
      await bun.line(new RegExp(`^${version} `));
    }
    const { err, out } = await bun.signal("SIGKILL");
    assertEquals(
      out.split("\n").slice(0, 3),
      ["first 1 locked", "second 2 locked", "third 3 locked"],
      err,
    );
  });

  it("reloads the program in docs/getting-started/service.md, which keeps its data", async () => {
    const cwd = temporaryDirectory();
    // One bundle, so that the entry points share their classes.
    await Deno.writeTextFile(
      `${cwd}/library.ts`,
      `export * from "@balsa/raft";
      export * from "@balsa/raft/admin";
      export * from "@balsa/raft/member";
      export * from "@balsa/raft/rpc";
      export { serve } from "@hono/node-server";
      export { Hono } from "hono";
      export * as z from "zod";`,
    );
    bundle("-o", `${cwd}/node_modules/balsa/index.js`, `${cwd}/library.ts`);
    const sourceOf = (name: string) =>
      tutorialFile(name)
        .replace("* as z", "{ z }")
        .replaceAll(/from "(?!node:|\.)[^"]+"/g, 'from "balsa"');
    const save = (version: string) =>
      Deno.writeTextFile(
        `${cwd}/service.ts`,
        sourceOf("service.ts").replace(
          "new Hono()",
          `$&.get("/version", (c) => c.text(isReady ? "${version}" : ""))`,
        ),
      );
    const [port, raftPort] = await freePorts(2);
    await Deno.writeTextFile(`${cwd}/machine.ts`, sourceOf("machine.ts"));
    await Deno.writeTextFile(
      `${cwd}/.env`,
      tutorialSettings().replace(/:7001.*/, `:${raftPort}`),
    );
    const origin = `http://127.0.0.1:${port}`;
    const served = () =>
      fetch(`${origin}/version`).then((response) => response.text(), String);
    const load = (version: string) =>
      until(async () => await served() === version, {
        what: `load "${version}"`,
        everyMs: 50,
      });
    await save("first");
    const args = ["service.ts", "127.0.0.1", `${raftPort}`, `${port}`];
    await using bun = new TestProcess([...HOT, ...args], { cwd });
    bun.onLine("err", console.error);
    await load("first");
    const url = "https://example.com";
    const link = { slug: "a", url };
    assertEquals(await callTutorial(origin, "create", link), {});
    for (const version of ["second", "third"]) {
      await save(version);
      await load(version);
      const { value } = await callTutorial(origin, "get", "a");
      assertEquals(value, { url });
    }
  });
});

describe("a Next.js server", () => {
  it("replaces a running member only in development", async () => {
    const cwd = temporaryDirectory();
    bundle("-o", `${cwd}/balsa.mjs`, "src/member/mod.ts");
    const modes = { development: "1 started", production: "2 locked" };
    const program = programOf("next", await freeAddress())
      .replace('"balsa"', '"./balsa.mjs"');
    await Deno.writeTextFile(`${cwd}/main.mjs`, program);
    const command = commandFor("node", "--title=next-server", "main.mjs");
    for (const [mode, expected] of Object.entries(modes)) {
      const env = { NODE_ENV: mode };
      await using next = new TestProcess(command, { cwd, env });
      await next.line(/^next /);
      const { err, out } = await next.signal("SIGKILL");
      assertEquals(out.trim(), `next ${expected}`, err);
    }
  });
});
