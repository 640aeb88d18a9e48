/** Runs the service in docs/guides/multi-raft.md as two clusters, and moves a tenant. */
import { execFile } from "node:child_process";
import { readFileSync, writeFileSync } from "node:fs";
import { resolve } from "node:path";
import process from "node:process";
import { it } from "node:test";
import { promisify } from "node:util";
import { assertEquals, assertRejects } from "@std/assert";
import { RaftError } from "@balsa/raft";
import { sign } from "hono/jwt";
import { noop } from "../../../src/util/tasks.ts";
import { tutorialFile } from "../../support/e2e/docs/tutorial.ts";
import { TestProcess } from "../../support/e2e/process.ts";
import { commandFor } from "../../support/e2e/runtimes.ts";
import { freePorts } from "../../support/ports.ts";
import { present } from "../../support/present.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";
import { sleep, until } from "../../support/waiting.ts";

const PAGE = "docs/guides/multi-raft.md";
const FILES = ["machine", "service", "directory", "client", "move"];
const env = {
  ADMIN_TOKEN: crypto.randomUUID(),
  JWT_SECRET: crypto.randomUUID(),
  RAFT_SECRET: crypto.randomUUID(),
};
/** The mover's statements with an effect. */
const STEP = /await (?:save|fetch|here\.create)\(.*;/g;

/**
 * Makes the mover fail after the step that a file names. Each run also gets new
 * idempotency keys, as if the earlier ones had expired.
 */
function addFaults(code: string): string {
  let step = 0;
  return code.replaceAll("plan.id", "crypto.randomUUID()").replace(
    STEP,
    (statement) =>
      `${statement} if (Deno.readTextFileSync("fault") === "${++step}") throw new Error("Crash");`,
  );
}

it(`the mover in ${PAGE} resumes after each step, while a client writes`, async () => {
  const cwd = temporaryDirectory();
  const ports = await freePorts(4);
  const localize = (text: string) =>
    text.replace(
      /\b([78])00([12])\b/g,
      (_, kind, n) => `${ports[2 * (kind - 7) + (n - 1)]}`,
    );
  for (const name of FILES) {
    const code = localize(tutorialFile(`${name}.ts`, PAGE)).replace(
      "`tenant-",
      `\`${cwd}/tenant-`,
    );
    writeFileSync(`${cwd}/${name}.ts`, addFaults(code));
  }
  const failAfter = (step: number) => writeFileSync(`${cwd}/fault`, `${step}`);
  const send = async (cluster: number, method: string, path: string) => {
    const response = await fetch(
      `http://127.0.0.1:${ports[2 + cluster % 2]}${path}`,
      {
        method,
        headers: { authorization: `Bearer ${env.ADMIN_TOKEN}` },
      },
    );
    await response.text();
    return response.status;
  };
  const moveTo = (cluster: number) => send(cluster, "POST", "/moves/acme");

  const page = localize(readFileSync(PAGE, "utf8"));
  await using stack = new AsyncDisposableStack();
  for (const args of page.match(/(?<=^deno run -A ).*/gm) ?? []) {
    const command = commandFor(
      "deno",
      "--config",
      resolve("deno.json"),
      ...args.split(" "),
    );
    stack.use(new TestProcess(command, { cwd, env }));
  }
  for (const cluster of [0, 1]) {
    await until(
      async () =>
        await send(cluster, "GET", "/admin/readyz").catch(noop) === 200,
      { limitMs: 60_000, everyMs: 50 },
    );
  }
  failAfter(0);
  const script = present(page.match(/^post\(\)[^`]*/m)?.[0]);
  await promisify(execFile)("sh", ["-ec", script], {
    cwd,
    env: { ...env, PATH: process.env["PATH"] },
  });

  const { openTenant } = await import(`${cwd}/client.ts`);
  const openAs = async (tenant: string) =>
    await openTenant(
      "acme",
      await sign({ sub: "ada", tenant }, env.JWT_SECRET, "HS256"),
    );
  const [acme, stranger] = [await openAs("acme"), await openAs("other")];
  assertEquals(
    (await assertRejects(stranger.total, RaftError)).code,
    "forbidden",
  );

  let count = await acme.add(1, "first");
  const stepCount = [...tutorialFile("move.ts", PAGE).matchAll(STEP)].length;
  assertEquals(stepCount, 6);
  for (let step = 1; step <= stepCount; step++) {
    const [from, to] = [step, step + 1];
    let isMoving = true;
    const write = async () => {
      for (; isMoving; await sleep(10)) {
        assertEquals(await acme.add(1, `key ${count}`), ++count);
      }
    };
    const move = async () => {
      failAfter(step);
      assertEquals(await moveTo(to), 500);
      failAfter(0);
      if (step < stepCount) assertEquals(await moveTo(from), 500);
      assertEquals(await moveTo(to), 200);
    };
    await Promise.all([write(), move().finally(() => isMoving = false)]);
    assertEquals(await send(from, "GET", "/admin/groups/acme/status"), 404);
    assertEquals([await acme.add(1, "first"), await acme.total()], [1, count]);
  }

  assertEquals(await send(stepCount + 1, "DELETE", "/admin/groups/acme"), 200);
  assertEquals(
    (await assertRejects(acme.total, RaftError)).code,
    "unknownGroup",
  );
});
