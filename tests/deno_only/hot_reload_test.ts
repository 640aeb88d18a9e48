/** Edits a program while `bun --hot` runs it. */
import { spawn } from "node:child_process";
import { once } from "node:events";
import { createInterface } from "node:readline";
import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import { bundle, findBun } from "../tools/programs.ts";
import { freeAddress } from "../transports/ports.ts";

/** Returns a program that adds 1 to a counter, and starts its member again. */
function programOf(version: string, address: string): string {
  return `
    import { startMember } from "balsa";
    let total = 0;
    const start = () => startMember({
      id: 1,
      members: ["${address}"],
      directory: "data",
      tickMs: 10,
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
      const second = await start().then(() => "started", ({ code }) => code);
      console.log(await group.read(), second);
    } catch (error) {
      console.log(error.message);
    }
  `;
}

describe("bun --hot", () => {
  it("restarts a member with the new code and its data, but refuses a second start by the same code", async () => {
    const cwd = await Deno.makeTempDir({ prefix: "balsa-hot-" });
    bundle("-o", `${cwd}/node_modules/balsa/index.js`, "member.ts");
    const address = await freeAddress();
    const save = (version: string) =>
      Deno.writeTextFile(`${cwd}/main.js`, programOf(version, address));
    await save("first");
    const args = ["--hot", "--no-clear-screen", "main.js"];
    const child = spawn(findBun(), args, {
      cwd,
      stdio: ["ignore", "pipe", "inherit"],
    });
    const exited = once(child, "exit");
    const lines = createInterface(child.stdout)[Symbol.asyncIterator]();
    try {
      assertEquals((await lines.next()).value, "first 1 locked");
      await save("second");
      assertEquals((await lines.next()).value, "second 2 locked");
      await save("third");
      assertEquals((await lines.next()).value, "third 3 locked");
    } finally {
      child.kill("SIGKILL");
      await exited;
      await Deno.remove(cwd, { recursive: true });
    }
  });
});
