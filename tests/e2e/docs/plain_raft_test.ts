/** Runs the program in docs/guides/plain-raft.md as real processes, with each part swapped. */
import { readdirSync, readFileSync, writeFileSync } from "node:fs";
import { resolve } from "node:path";
import { it } from "node:test";
import { assert, assertEquals, assertExists } from "@std/assert";
import { machineCases } from "@balsa/raft/testing";
import { tutorialFile } from "../../support/e2e/docs/tutorial.ts";
import { TestProcess } from "../../support/e2e/process.ts";
import { commandFor } from "../../support/e2e/runtimes.ts";
import { freePorts } from "../../support/ports.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";

const PAGE = "docs/guides/plain-raft.md";
const page = readFileSync(PAGE, "utf8");

/** Applies the page's diff that mentions `name`: imports, and one replaced line. */
function swap(code: string, name: string): string {
  const diff = page.match(/(?<=^```diff\n).*?(?=^```)/gms)
    ?.find((block) => block.includes(name));
  assertExists(diff, `${PAGE} has no diff with ${name}`);
  const [imports = "", removed = "", added = ""] = diff.split(/^-(.*\n)/m)
    .map((lines) => lines.replace(/^\+/gm, ""));
  assert(code.includes(`\n${removed}`), `main.ts has no line ${removed}`);
  return imports + code.replace(`\n${removed}`, () => `\n${added}`);
}

/** Saves the page's files. Disposing of the result kills its members. */
async function writeProgram(swapped: readonly string[] = []) {
  const cwd = temporaryDirectory();
  const ports = await freePorts(4);
  const withPorts = (text: string) =>
    text.replace(/:700(\d)/g, (_, n) => `:${ports[n - 1]}`);
  const saveMain = (code: string) =>
    writeFileSync(`${cwd}/main.ts`, withPorts(code));
  const main = swapped.reduce(swap, tutorialFile("main.ts", PAGE));
  saveMain(main);
  writeFileSync(`${cwd}/dictionary.ts`, tutorialFile("dictionary.ts", PAGE));
  writeFileSync(`${cwd}/.env`, `RAFT_SECRET=${crypto.randomUUID()}\n`);
  const commands = page.match(/(?<=^deno run -A ).*/gm) ?? [];
  const stack = new AsyncDisposableStack();

  async function start(n: number) {
    const printed = commands[n - 1] ??
      commands[0]?.replace(/1(?= |$)/g, `${n}`);
    assertExists(printed);
    const args = withPorts(printed).split(" ");
    const command = commandFor(
      "deno",
      "--config",
      resolve("deno.json"),
      ...args,
    );
    const member = stack.use(new TestProcess(command, { cwd }));
    await member.line(/is ready/);
    return member;
  }

  return {
    cwd,
    start,
    startAll: () => Promise.all([start(1), start(2), start(3)]),
    addAddress: () => saveMain(main.replace(':7003"', '$&, "127.0.0.1:7004"')),
    [Symbol.asyncDispose]: () => stack.disposeAsync(),
  };
}

/** Types a line, and checks the answer. */
async function ask(member: TestProcess, line: string, expected: string) {
  const [key, verb] = expected.split(" ");
  member.write(`${line}\n`);
  const [answer] = await member.line(new RegExp(`^${key} (${verb}|failed).*`));
  assertEquals(answer, expected);
}

for (
  const swapped of [[], ["openSqliteKv"], ["openDenoKv", "HttpTransport"]]
) {
  const parts = swapped.join(" and ") || "the defaults";
  it(`the program survives kills and adds a member, with ${parts}`, async () => {
    await using program = await writeProgram(swapped);
    let [victim, writer, other] = await program.startAll();
    await ask(writer, "color=red", "color was null");
    await ask(other, "color", "color is red");
    // One of the three kills hits the leader.
    for (const n of [1, 2, 3]) {
      await victim.signal("SIGKILL");
      await ask(writer, `key${n}=${n}`, `key${n} was null`);
      [victim, writer, other] = [writer, other, await program.start(n)];
      await ask(other, `key${n}`, `key${n} is ${n}`);
    }

    await Promise.all(
      [victim, writer, other].map((it) => it.signal("SIGKILL")),
    );
    const [first] = await program.startAll();
    await ask(first, "color=blue", "color was red");
    await ask(first, "key3", "key3 is 3");
    const files = readdirSync(`${program.cwd}/data/1`);
    assertEquals(files.includes("raft.db"), swapped.length > 0);

    program.addAddress();
    await ask(await program.start(4), "color=green", "color was blue");
    assertEquals((await first.signal("SIGINT")).code, 0);
  });
}

it("its class fulfils the contract, including snapshots", async () => {
  await using program = await writeProgram();
  const { Dictionary } = await import(`${program.cwd}/dictionary.ts`);
  const cases = machineCases({
    create: () => new Dictionary(),
    commands: [..."abac"].map((key, at) => ({ key, value: `${at}` })),
    queries: [..."abc"],
  });
  for (const { run } of cases) await run();
});
