/** Tests the table of the commands: wrong use, help and completion. */
import {
  assertEquals,
  assertMatch,
  assertRejects,
  assertStringIncludes,
} from "@std/assert";
import { spawnSync } from "node:child_process";
import { rmSync } from "node:fs";
import { join } from "node:path";
import { describe, it } from "node:test";
import {
  checkArguments,
  runCommand,
} from "../../../../examples/kv/cli/command_line.ts";
import { COMMANDS } from "../../../../examples/kv/cli/commands.ts";
import { completionFor } from "../../../../examples/kv/cli/completion.ts";
import { EXIT, ExitError } from "../../../../examples/kv/util/exit.ts";
import { parseFlags } from "../../../../examples/kv/config/flags.ts";
import { Log } from "../../../../examples/kv/util/log.ts";
import { makeLog } from "../../../storage/tools/logs.ts";
import { withSite } from "../../../storage/tools/support.ts";
import { ServerProcess } from "../../../e2e/kv/server_process.ts";
import { assertMentions, type Fact } from "../../../support/messages.ts";

/** Runs a command that sends no requests, and returns its output. */
async function run(...args: string[]): Promise<string> {
  return (await runFully(...args)).out;
}

async function runFully(
  ...args: string[]
): Promise<{ readonly code: number; readonly out: string }> {
  const out: string[] = [];
  const code = await runCommand(args, {
    out: (line) => void out.push(line),
    err: () => {},
    write: () => Promise.resolve(),
    log: new Log(() => {}),
    droppedLines: 0,
    written: () => Promise.resolve(),
  });
  return { code, out: out.join("\n") };
}

describe("runCommand()", () => {
  /** The arguments, the facts in the error, and the help that it refers to. */
  const wrong: readonly (readonly [string, readonly Fact[], string])[] = [
    ["put a", [1, "KEY VALUE"], "kv help put"],
    [
      "lease",
      ["lease grant", "lease keepalive", "lease revoke", "lease list"],
      "kv help lease",
    ],
    ["promote 1 x", ["ID", '"x"', "number"], "kv help promote"],
    ["lease grant soon", ["TIME", '"soon"', "10s"], "kv help lease grant"],
    ["get a --consistency new", [
      "--consistency",
      '"new"',
      "linearizable",
      "lease",
      "stale",
    ], "kv help get"],
    [
      "restore f --same-deployment=false",
      ["--same-deployment", '"false"'],
      "kv help restore",
    ],
    ["delete a --prefix b", ["KEY", "--prefix", "empty"], "kv help delete"],
    ["delete --prefix=", ["KEY", "--prefix", "empty"], "kv help delete"],
    [
      "delete --prefix a --if-revision 7",
      ["--if-revision", "KEY", "--prefix"],
      "kv help delete",
    ],
    ["--endpont h:1 get a", ["unknown", "--endpont"], "kv help"],
    ["--endpoint h:1 gte a", ["unknown", '"gte"'], "kv help"],
    ["--ttl 1s get a", ["unknown", "--ttl"], "kv help get"],
    ["constructor", ["unknown", '"constructor"'], "kv help"],
  ];
  for (const [words, facts, help] of wrong) {
    it(`refuses "${words}" with code 2 and says what to do`, async () => {
      const error = await assertRejects(
        () => run(...words.split(" ")),
        ExitError,
      );
      assertEquals(error.exitCode, EXIT.usage);
      assertMentions(error.message, ...facts, new RegExp(`${help}$`));
    });
  }
});

describe("the position of flags", () => {
  it("does not matter for any command", async () => {
    for (const [name, { flags }] of Object.entries(COMMANDS)) {
      const words = name.split(" ");
      const help = await run(...words, "--help");
      // The value looks like a command.
      const given = flags.flatMap(({ name, value }) =>
        value === undefined ? [`--${name}`] : [`--${name}`, "list"]
      );
      for (const at of words.keys()) {
        const args = words.toSpliced(at, 0, ...given, "--help");
        assertEquals(await run(...args), help, args.join(" "));
      }
    }
  });

  it("does not change the value of a flag", async () => {
    await assertRejects(
      () => run("lease", "--endpoint", "127.0.0.1:1", "list"),
      ExitError,
      "Cannot reach 127.0.0.1:1",
    );
  });
});

describe("the help", () => {
  it("lists every command", async () => {
    const help = await run("help");
    assertEquals(await run("--help"), help);
    for (const [name, command] of Object.entries(COMMANDS)) {
      assertStringIncludes(help, `  ${name} ${command.takes}`.trimEnd());
    }
  });

  it("shows the flags and examples of one command, or of a family", async () => {
    const help = await run("help", "lease", "grant");
    assertEquals(await run("lease", "grant", "--help"), help);
    assertStringIncludes(help, "  kv lease grant 30s\n");
    assertStringIncludes(help, "  --ttl TIME ");
    assertEquals(help.includes("revoke"), false);
    assertStringIncludes(await run("lease", "--help"), "kv lease revoke 7");
  });

  it("contains only examples that the commands accept", () => {
    for (const [name, command] of Object.entries(COMMANDS)) {
      assertEquals(command.examples.length > 0, true, name);
      for (const example of command.examples) {
        // Leave out what the shell evaluates.
        const [own = ""] = example.split(/(?:^| )(?:[<>|]|&&)/);
        const args = own.split(" ").filter((word) => word !== "");
        checkArguments(name, command, parseFlags(args, command.flags));
      }
    }
  });
});

describe("the commands for data directories", () => {
  it("find damage, repair it, and create a new cluster with several groups", () =>
    withSite(async (site) => {
      const directory = site.path("data");
      await (await makeLog(directory)).close();
      assertEquals((await runFully("verify", directory)).code, 0);
      rmSync(join(directory, "0000000000000003.wal"));
      assertEquals((await runFully("verify", directory)).code, 1);
      const plan = await runFully("repair", directory);
      assertEquals(plan.code, 3);
      assertMatch(plan.out, /keep group 2, member 1/);
      assertEquals((await runFully("repair", directory, "--yes")).code, 0);
      const force = ["force-new-cluster", directory, "--deployment", "new"];
      const groups = [1, 2].flatMap((id) => ["--group", `${id}`, "--id=7"]);
      const different = groups.with(-1, "--id=8");
      const error = await assertRejects(
        () => runFully(...force, ...different, "--yes"),
        ExitError,
      );
      assertMentions(error.message, "--id", 7, 8);
      const forced = await runFully(...force, ...groups, "--yes");
      assertEquals(forced.code, 0, forced.out);
      // Only the log contains the new address, so the server must ask for it.
      const { code, err } = await new ServerProcess([
        ...["serve", "--id", "7", "--data", directory],
        ...["--http", "127.0.0.1:0", "--deployment", "new"],
      ]).end();
      assertEquals(code, 2, err);
      assertStringIncludes(err, "use --members 7=HOST:PORT");
      const found = JSON.parse(await run("inspect", directory, "--json"));
      assertEquals(found.deployment, "new");
      assertEquals(found.groups.length, 2);
    }));
});

describe("the completion in bash", () => {
  const script = completionFor("bash", COMMANDS);
  const cases: readonly (readonly [line: string, words: string])[] = [
    ["kv rest", "restart-plan restore"],
    ["kv lease ", "grant keepalive revoke list"],
    ["kv lease grant --t", "--ttl --token-file"],
    ["kv get a --consistency ", "linearizable lease stale"],
    ["kv get a --endpoint ", ""],
    ["kv get ", ""],
    ["kv repair --", "--yes --json"],
    ["kv delete --p", "--prefix"],
    ["kv --http-p", "--http-port"],
    ["kv help cl", "cluster clear-client"],
  ];
  for (const [line, expected] of cases) {
    it(`of "${line}" is "${expected}"`, () => {
      const words = line.split(" ").map((word) => `'${word}'`).join(" ");
      const { stderr, stdout } = spawnSync("bash", [
        "-c",
        `${script}
COMP_WORDS=(${words}) COMP_CWORD=$((\${#COMP_WORDS[@]} - 1))
_kv
echo "\${COMPREPLY[*]}"`,
      ], { encoding: "utf8" });
      assertEquals([stdout.trim(), stderr], [expected, ""]);
    });
  }
});
