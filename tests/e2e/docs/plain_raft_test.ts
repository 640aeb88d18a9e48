/** Runs the program in docs/guides/plain-raft.md as three processes. */
import { writeFileSync } from "node:fs";
import { resolve } from "node:path";
import { it } from "node:test";
import { assertEquals } from "@std/assert";
import { machineCases } from "@balsa/raft/testing";
import { tutorialFile } from "../../support/e2e/docs/tutorial.ts";
import { TestProcess } from "../../support/e2e/process.ts";
import { commandFor } from "../../support/e2e/runtimes.ts";
import { freePorts } from "../../support/ports.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";

async function writeProgram(): Promise<string> {
  const directory = temporaryDirectory();
  const ports = await freePorts(3);
  for (const name of ["dictionary.ts", "main.ts"]) {
    const code = tutorialFile(name, "docs/guides/plain-raft.md")
      .replace(/:700(\d)/g, (_, id) => `:${ports[id - 1]}`);
    writeFileSync(`${directory}/${name}`, code);
  }
  writeFileSync(`${directory}/.env`, `RAFT_SECRET=${crypto.randomUUID()}\n`);
  return directory;
}

/** Types a line, and checks the answer. */
async function ask(member: TestProcess, line: string, expected: string) {
  const [key, verb] = expected.split(" ");
  member.write(`${line}\n`);
  const [answer] = await member.line(new RegExp(`^${key} (${verb}|failed).*`));
  assertEquals(answer, expected);
}

it("the plain Raft program survives the kill of each member, and of all", async () => {
  const cwd = await writeProgram();
  const flags = ["--config", resolve("deno.json"), "--env-file=.env"];
  await using stack = new AsyncDisposableStack();
  async function start(id: number) {
    const command = commandFor("deno", ...flags, "main.ts", `${id}`);
    const member = stack.use(new TestProcess(command, { cwd }));
    await member.line(/is ready/);
    return member;
  }
  const startAll = () => Promise.all([start(1), start(2), start(3)]);

  let [victim, writer, other] = await startAll();
  await ask(writer, "color=red", "color was null");
  await ask(other, "color", "color is red");
  // One of the three kills hits the leader.
  for (const id of [1, 2, 3]) {
    await victim.signal("SIGKILL");
    // Unlike a proposal, a read safely waits out a failover.
    await ask(writer, `key${id}`, `key${id} is null`);
    await ask(writer, `key${id}=${id}`, `key${id} was null`);
    [victim, writer, other] = [writer, other, await start(id)];
    await ask(other, `key${id}`, `key${id} is ${id}`);
  }

  await Promise.all([victim, writer, other].map((it) => it.signal("SIGKILL")));
  const [first] = await startAll();
  await ask(first, "color=blue", "color was red");
  await ask(first, "key3", "key3 is 3");
  assertEquals((await first.signal("SIGINT")).code, 0);
});

it("its class fulfils the contract, including snapshots", async () => {
  const { Dictionary } = await import(`${await writeProgram()}/dictionary.ts`);
  const cases = machineCases({
    create: () => new Dictionary(),
    commands: [..."abac"].map((key, at) => ({ key, value: `${at}` })),
    queries: [..."abc"],
  });
  for (const { run } of cases) await run();
});
