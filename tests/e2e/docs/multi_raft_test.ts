/** Runs the service in docs/guides/multi-raft.md as two clusters, and moves a tenant. */
import { writeFileSync } from "node:fs";
import { resolve } from "node:path";
import { it } from "node:test";
import { assertEquals, assertRejects } from "@std/assert";
import { RaftError } from "@balsa/raft";
import { moveGroup } from "@balsa/raft/admin";
import { sign } from "hono/jwt";
import { noop } from "../../../src/util/tasks.ts";
import { findBlock } from "../../support/e2e/docs/runbooks.ts";
import { shellCommandOf } from "../../support/e2e/docs/shell_pages.ts";
import { tutorialFile } from "../../support/e2e/docs/tutorial.ts";
import { TestProcess } from "../../support/e2e/process.ts";
import { commandFor } from "../../support/e2e/runtimes.ts";
import { freePorts } from "../../support/ports.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";
import { sleep, until } from "../../support/waiting.ts";

const PAGE = "docs/guides/multi-raft.md";
const WRITER_COUNT = 8;
const PATIENT = { timeoutMs: 60_000 };
const env = {
  ADMIN_TOKEN: crypto.randomUUID(),
  JWT_SECRET: crypto.randomUUID(),
  RAFT_SECRET: crypto.randomUUID(),
};

interface Counter {
  readonly commands: { add(n: number, options: object): Promise<number> };
  readonly queries: { total(): Promise<number> };
}
type Tenant = (
  send: (to: Counter) => Promise<number>,
  options?: { hasKey: boolean },
) => Promise<number>;

const total = (tenant: Tenant) => tenant(({ queries }) => queries.total());
const addOnce = ({ commands }: Counter) =>
  commands.add(1, { ...PATIENT, idempotencyKey: "once" });

it(`the client in ${PAGE} follows its tenant through moves`, async () => {
  const cwd = temporaryDirectory();
  const ports = await freePorts(4);
  const localize = (text: string) =>
    text.replace(
      /\b([78])00([12])\b/g,
      (_, kind, n) => `${ports[2 * (kind - 7) + (n - 1)]}`,
    );
  for (const name of ["machine.ts", "service.ts", "client.ts"]) {
    writeFileSync(`${cwd}/${name}`, localize(tutorialFile(name, PAGE)));
  }
  const client = localize(tutorialFile("client.ts", PAGE));
  writeFileSync(`${cwd}/outdated.ts`, client.replace(/\["west".*/, ""));

  const deno = (...args: string[]) =>
    commandFor("deno", "--config", resolve("deno.json"), ...args);
  const run = async (command: readonly string[]) => {
    const { code, err } = await new TestProcess(command, { cwd, env }).end();
    assertEquals(code, 0, err);
  };
  const [setUp, create, move] = localize(findBlock(PAGE, "balsa groups move"))
    .replace(/^balsa/gm, shellCommandOf("src/cli/main.ts")).split("\n");
  const balsa = (line = "") => run(["sh", "-ec", `${setUp}\n${line}`]);

  await using stack = new AsyncDisposableStack();
  for (const line of localize(findBlock(PAGE, "deno run")).split("\n")) {
    const args = line.replace("deno run -A ", "").split(" ");
    stack.use(new TestProcess(deno(...args), { cwd, env }));
  }
  for (const port of ports.slice(2)) {
    await until(async () => {
      const url = `http://127.0.0.1:${port}/admin/readyz`;
      const response = await fetch(url).catch(noop);
      await response?.text();
      return response?.ok === true;
    }, { limitMs: 60_000, everyMs: 50 });
  }
  await balsa(create);

  const open = async (
    { file = "client.ts", home = "east", tenant = "acme" } = {},
  ): Promise<Tenant> => {
    const { openTenant } = await import(`${cwd}/${file}`);
    const token = await sign({ sub: "ada", tenant }, env.JWT_SECRET, "HS256");
    return openTenant("acme", token, home);
  };
  const acme = await open();
  // The total after each acknowledged write.
  const totals = [await acme(addOnce)];
  const moveUnderLoad = async (runMove: () => Promise<void>) => {
    let isMoving = true;
    const add = ({ commands }: Counter) => commands.add(1, PATIENT);
    const write = async (_: unknown, writer: number) => {
      for (; isMoving; await sleep(5 * writer)) totals.push(await acme(add));
      totals.push(await acme(add));
    };
    await Promise.all([
      ...Array.from({ length: WRITER_COUNT }, write),
      runMove().finally(() => isMoving = false),
    ]);
    totals.sort((a, b) => a - b);
    assertEquals(totals, totals.map((_, at) => at + 1));
    assertEquals(await total(acme), totals.length);
  };

  await moveUnderLoad(() => balsa(move));
  const adminAt = (port: number) => ({
    url: localize(`http://127.0.0.1:${port}/admin`),
    headers: { authorization: `Bearer ${env.ADMIN_TOKEN}` },
  });
  await moveUnderLoad(async () => {
    await moveGroup("acme", { from: adminAt(8002), to: adminAt(8001) });
  });
  assertEquals(await total(await open({ home: "west" })), totals.length);
  await moveUnderLoad(() => balsa(move));

  // Each of these clients starts at the cluster that the tenant has left.
  assertEquals(await (await open())(addOnce, { hasKey: true }), 1);
  const refusalOf = async (call: Promise<number>) => {
    const { code, movedTo } = await assertRejects(() => call, RaftError);
    return [code, movedTo];
  };
  const moved = ["groupMoved", "west"];
  // Without `hasKey`, the outcome `unknown` forbids a retry.
  assertEquals(await refusalOf((await open())(addOnce)), moved);
  assertEquals(
    await refusalOf(total(await open({ file: "outdated.ts" }))),
    moved,
  );
  assertEquals(
    await refusalOf(total(await open({ tenant: "other" }))),
    ["forbidden", undefined],
  );
  assertEquals(await total(acme), totals.length);
});
