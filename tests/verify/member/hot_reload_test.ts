/** Reloads programs without restarting their process. */
import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import { bundle } from "../../../tools/programs.ts";
import {
  callTutorial,
  tutorialFile,
  tutorialService,
  tutorialSettings,
} from "../../support/e2e/docs/tutorial.ts";
import { TestProcess } from "../../support/e2e/process.ts";
import { commandFor } from "../../support/e2e/runtimes.ts";
import { freeAddress, freePorts } from "../../support/ports.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";
import { sleep, until } from "../../support/waiting.ts";

const HOT = commandFor("bun", "--hot", "--no-clear-screen");

/** Returns a program that adds 1 to a counter. */
function programOf(version: string, address: string, start: string): string {
  return `
    import { reloadable, startMember } from "balsa";
    let total = 0;
    const options = {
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
    };
    try {
      ${start}
      await member.propose(1);
      console.log(await member.read());
    } catch (error) {
      console.log("${version}", error.message);
    }
  `;
}

describe("bun --hot", () => {
  it("reloads a member with the function that the error names", async () => {
    const cwd = temporaryDirectory();
    bundle("-o", `${cwd}/node_modules/balsa/index.js`, "src/member/mod.ts");
    const address = await freeAddress();
    const naive = "const member = await startMember(options);";
    const save = (version: string, start = naive) =>
      Deno.writeTextFile(`${cwd}/main.js`, programOf(version, address, start));
    await save("first");
    await using bun = new TestProcess([...HOT, "main.js"], { cwd });
    await bun.line(/^first 1$/);
    await save("second");
    await bun.line(/^second .*`reloadable`/);
    await bun.signal("SIGKILL");

    const shared =
      `const member = await reloadable("counter", () => startMember(options))();`;
    await save("third", shared);
    await using again = new TestProcess([...HOT, "main.js"], { cwd });
    await again.line(/^third 2$/);
    for (let count = 0; count < 20; count++) {
      await save(`quick${count}`, shared);
      await sleep(count);
    }
    await again.line(/^quick19 \d+$/);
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
      export { Hono } from "hono";
      export * as z from "zod";`,
    );
    bundle("-o", `${cwd}/node_modules/balsa/index.js`, `${cwd}/library.ts`);
    const sourceOf = (code: string) =>
      code
        .replace("* as z", "{ z }")
        .replaceAll(/from "(?!node:|\.)[^"]+"/g, 'from "balsa"');
    const save = (version: string) =>
      Deno.writeTextFile(
        `${cwd}/service.ts`,
        sourceOf(tutorialService("bun")).replace(
          "new Hono()",
          `$&.get("/version", (c) => c.text("${version}"))`,
        ).replace(
          /await (startMember\(.*?\}\))\.catch/s,
          'await reloadable("links", () => $1)().catch',
        ).replace("startMember,", "reloadable, $&"),
      );
    const [port, raftPort] = await freePorts(2);
    await Deno.writeTextFile(
      `${cwd}/machine.ts`,
      sourceOf(tutorialFile("machine.ts")),
    );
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
