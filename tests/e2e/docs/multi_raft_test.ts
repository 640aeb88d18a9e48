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
/** The statements with an effect, and the check that precedes an undo. */
const STEP = /await (?:save|admin|here\.create|member\.backup)\((?!home).*;/g;
const [MOVE_STEPS, UNDO_STEPS] = [6, 5];

/** Makes one run crash or pause after the step that a file names. */
const FAULTS = `
const readFault = () => Deno.readTextFileSync("fault");
async function afterStep(step: number) {
  if (readFault() === "crash " + step) throw new Error("Crash");
  if (readFault() !== "pause " + step) return;
  Deno.writeTextFileSync("fault", "paused");
  while (readFault() === "paused") await new Promise((go) => setTimeout(go, 5));
}`;

/** Under the fault "expired", a run gets a new idempotency key. */
function addFaults(code: string): string {
  let step = 0;
  const faulty = code
    .replace(STEP, (statement) => `${statement} await afterStep(${++step});`)
    .replaceAll(
      "} = plan;",
      `} = readFault() === "expired" ? { ...plan, id: crypto.randomUUID() } : plan;`,
    );
  assertEquals(step, MOVE_STEPS + UNDO_STEPS);
  return faulty + FAULTS;
}

it(`the mover in ${PAGE} and its undo survive crashes and each other`, async () => {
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
    writeFileSync(
      `${cwd}/${name}.ts`,
      name === "move" ? addFaults(code) : code,
    );
  }
  const setFault = (fault: string) => writeFileSync(`${cwd}/fault`, fault);
  const send = async (
    cluster: number,
    method: string,
    path: string,
    body: string | null = null,
  ) => {
    const response = await fetch(
      `http://127.0.0.1:${ports[2 + cluster % 2]}${path}`,
      {
        method,
        body,
        headers: {
          authorization: `Bearer ${env.ADMIN_TOKEN}`,
          ...body && { "content-type": "application/json" },
        },
      },
    );
    await response.text();
    return response.status;
  };
  const moveTo = (cluster: number) => send(cluster, "POST", "/moves/acme");
  const undoAt = (cluster: number) => send(cluster, "DELETE", "/moves/acme");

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
  setFault("");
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
  for (let step = 1; step <= MOVE_STEPS; step++) {
    const [from, to] = [step, step + 1];
    let isMoving = true;
    const write = async () => {
      for (; isMoving; await sleep(10)) {
        assertEquals(await acme.add(1, `key ${count}`), ++count);
      }
    };
    const move = async () => {
      setFault(`crash ${step}`);
      assertEquals(await moveTo(to), 500);
      setFault("expired");
      if (step === 2) {
        const body = JSON.stringify({ group: "acme" });
        assertEquals(await send(to, "POST", "/admin/groups", body), 201);
        assertEquals(await moveTo(to), 500, "adopted an empty group");
        assertEquals(await send(to, "DELETE", "/admin/groups/acme"), 200);
      }
      if (step >= 3) assertEquals(await undoAt(from), 500);
      if (step < MOVE_STEPS) assertEquals(await moveTo(from), 500);
      if (step === 3) {
        // Without the key, the copy looks like any other group of this name.
        assertEquals(await moveTo(to), 500);
        setFault("");
      }
      assertEquals(await moveTo(to), 200);
    };
    await Promise.all([write(), move().finally(() => isMoving = false)]);
    assertEquals(await send(from, "GET", "/admin/groups/acme/status"), 404);
    assertEquals([await acme.add(1, "first"), await acme.total()], [1, count]);
  }

  const [home, away] = [MOVE_STEPS + 1, MOVE_STEPS];
  const assertAtHome = async () => {
    assertEquals(await send(away, "GET", "/admin/groups/acme/status"), 404);
    assertEquals(await send(home, "GET", "/admin/groups/acme/readyz"), 200);
    assertEquals(await acme.add(1, `key ${count}`), ++count);
  };
  const pauseAfter = async (step: number, run: () => Promise<number>) => {
    setFault(`pause ${step}`);
    const running = run();
    await until(() => readFileSync(`${cwd}/fault`, "utf8") === "paused");
    return () => (setFault(""), running);
  };
  // Other runs overtake one that has paused, as they would follow a crash.
  for (let step = 1; step < MOVE_STEPS + UNDO_STEPS; step++) {
    const isUndo = step > MOVE_STEPS;
    if (isUndo) {
      setFault("crash 2");
      assertEquals(await moveTo(away), 500);
    }
    const resume = await pauseAfter(
      step,
      () => isUndo ? undoAt(home) : moveTo(away),
    );
    if (step > MOVE_STEPS + 1) assertEquals(await moveTo(away), 500);
    if (step < 3 || step > MOVE_STEPS + 1) {
      assertEquals(await undoAt(home), 200);
    } else assertEquals([await moveTo(away), await moveTo(home)], [200, 200]);
    await assertAtHome();
    await resume();
    await assertAtHome();
  }

  assertEquals(await send(home, "DELETE", "/admin/groups/acme"), 200);
  assertEquals(
    (await assertRejects(acme.total, RaftError)).code,
    "unknownGroup",
  );
});
