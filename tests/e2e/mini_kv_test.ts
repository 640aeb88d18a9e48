/** Runs examples/mini_kv.ts with one member each on Deno, Bun and Node. */
import { assertEquals } from "@std/assert";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { after, before, describe, it } from "node:test";
import { bundle } from "../../tools/programs.ts";
import { freePorts } from "../support/ports.ts";
import { present } from "../support/present.ts";
import { temporaryDirectory } from "../support/temporary_directory.ts";
import { askAsForeignHost } from "./support/foreign_host.ts";
import { until } from "../support/waiting.ts";
import { TestProcess } from "./support/process.ts";
import { commandFor, RUNTIMES } from "./support/runtimes.ts";

const MEMBERS = [1, 2, 3] as const;
type Member = typeof MEMBERS[number];

/** Returns a number that is a free port if 1, 2 or 3 is appended to it. */
async function freePrefix(): Promise<number> {
  for (;;) {
    const ports = await freePorts(12);
    const first = ports.find((port) =>
      port % 10 === 1 && ports.includes(port + 1) && ports.includes(port + 2)
    );
    if (first !== undefined) return Math.floor(first / 10);
  }
}

describe("examples/mini_kv.ts", () => {
  const running = new Map<Member, TestProcess>();
  let directory = "";
  let http = 0;

  function start(n: Member): void {
    const command = commandFor(present(RUNTIMES[n - 1]), "mini.mjs", `${n}`);
    running.set(n, new TestProcess(command, { cwd: directory }));
  }

  /** Returns the status and the body. Repeats the request while it gets 503. */
  async function ask(
    n: Member,
    method: string,
    key: string,
    body: string | null = null,
  ): Promise<[number, string]> {
    let answer: [number, string] = [0, ""];
    await until(async () => {
      const url = `http://127.0.0.1:${http}${n}/kv/${key}`;
      const response = await fetch(url, { method, body });
      answer = [response.status, await response.text()];
      return response.status !== 503;
    }, { limitMs: 60_000, everyMs: 50 });
    return answer;
  }

  before(async () => {
    directory = temporaryDirectory();
    http = await freePrefix();
    const file = join(directory, "mini.mjs");
    bundle("-o", file, "examples/mini_kv.ts");
    const code = readFileSync(file, "utf8")
      .replaceAll("127.0.0.1:703", `127.0.0.1:${await freePrefix()}`)
      .replace("`803${", `\`${http}\${`);
    writeFileSync(file, code);
    for (const n of MEMBERS) start(n);
    for (const member of running.values()) await member.line(/^Member/);
  });
  after(async () => {
    for (const member of running.values()) await member.signal("SIGKILL");
  });

  it("writes, reads and deletes through any member", async () => {
    assertEquals(await ask(1, "PUT", "greeting", "grüezi"), [204, ""]);
    assertEquals(await ask(2, "GET", "greeting"), [200, "grüezi"]);
    await ask(3, "DELETE", "greeting");
    assertEquals((await ask(1, "GET", "greeting"))[0], 404);
    assertEquals((await ask(2, "DELETE", "greeting"))[0], 404);
  });

  it("refuses a foreign Host header", async () => {
    for (const n of MEMBERS) {
      assertEquals(
        await askAsForeignHost(`http://127.0.0.1:${http}${n}/kv/a`),
        403,
      );
    }
  });

  it("refuses keys and values that are too long", async () => {
    for (const n of MEMBERS) {
      assertEquals((await ask(n, "PUT", "k".repeat(257), "x"))[0], 400);
      assertEquals((await ask(n, "GET", "k".repeat(257)))[0], 400);
      assertEquals((await ask(n, "PUT", "a", "x".repeat(16_385)))[0], 413);
    }
  });

  it("keeps every write while each member in turn gets SIGKILL", async () => {
    for (const [n, other] of [[1, 2], [2, 3], [3, 1]] as const) {
      assertEquals((await ask(n, "PUT", `before-${n}`, "a"))[0], 204);
      await running.get(n)?.signal("SIGKILL");
      assertEquals(await ask(other, "GET", `before-${n}`), [200, "a"]);
      assertEquals((await ask(other, "PUT", `without-${n}`, "b"))[0], 204);
      start(n);
      await running.get(n)?.line(/^Member/);
      assertEquals(await ask(n, "GET", `without-${n}`), [200, "b"]);
    }
  });

  it("exits with 0 on SIGTERM, and does not read without a majority", async () => {
    for (const n of [1, 2] as const) {
      assertEquals((await running.get(n)?.signal("SIGTERM"))?.code, 0);
    }
    const response = await fetch(`http://127.0.0.1:${http}3/kv/before-1`);
    assertEquals(response.status, 503, await response.text());
    assertEquals((await running.get(3)?.signal("SIGTERM"))?.code, 0);
  });
});
