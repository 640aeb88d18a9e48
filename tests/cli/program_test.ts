/** Tests the validation, help and completion derived from a command table. */
import {
  assert,
  assertEquals,
  assertExists,
  assertStringIncludes,
} from "@std/assert";
import { spawnSync } from "node:child_process";
import { readFileSync } from "node:fs";
import { describe, it } from "node:test";
import { KV } from "../../contrib/etcd/cli/commands.ts";
import { BALSA } from "../../src/cli/commands.ts";
import { allCommands, parseCommand } from "../../src/cli/program.ts";
import { assertMentions, type Fact } from "../support/messages.ts";
import { balsa, runAs } from "./run.ts";

function parse(line: string) {
  const parsed = parseCommand(KV, line.split(" "), () => {});
  assertExists(parsed);
  return [parsed.name, parsed.args, Object.fromEntries(parsed.given)];
}

describe("Wrong arguments", () => {
  /** The arguments, the help that the error refers to, and its other facts. */
  const wrong: readonly (readonly [string, string, ...Fact[]])[] = [
    ["inspect", "inspect", "missing", "DIR"],
    ["inspect a b", "inspect", "too many"],
    ["inspect a --colour", "inspect", "unknown", "--colour"],
    ["inspect a --yes", "inspect", "unknown", "--yes"],
    ["status --endpont h:1", "status", "did you mean --endpoint"],
    ["--endpont h:1 status", "", "unknown", "--endpont"],
    ["staus", "", "unknown", "did you mean status"],
    ["constructor", "", "unknown", "constructor"],
    ["help unpack", "help", "unknown", "unpack"],
    ["promote 1 x", "promote", "MEMBER", '"x"', "HOST:PORT"],
    ["ready --wait soon", "ready", "--wait", '"soon"', "10s"],
    ["backup f --consistency new", "backup", '"new"', "linearizable, stale"],
    ["dump a --group", "", "--group", "missing"],
    ["dump a --to 1 --to 2", "dump", "--to", "twice"],
    ["restore f --data --json=true", "restore", "--data", "needs a value"],
    ["repair a --yes=false", "repair", "--yes", "no value"],
    ["restore f --data= --address a:1", "restore", "--data", "empty"],
    ["status", "status", "--endpoint", "missing"],
    ["status --endpoint host", "status", '"host"', "URL"],
    ["status --endpoint http://u:p@h:1", "status", "URL"],
    ["status --endpoint http://h:1/a?b", "status", "URL"],
  ];
  for (const [words, help, ...facts] of wrong) {
    it(`in "${words}" cause exit code 2 and an actionable message`, async () => {
      const { code, err, out } = await balsa(...words.split(" "));
      assertEquals([code, out], [2, ""]);
      const hint = new RegExp(
        `^Cannot .*; ${`see balsa help ${help}`.trim()}$`,
      );
      assertMentions(err, ...facts, hint);
    });
  }
});

describe("The arguments of a command", () => {
  it("may include flags at any position, even with a value that looks like a command", () => {
    const words = ["lease", "list", "7"];
    for (let at = 0; at <= words.length; at++) {
      assertEquals(
        parse(words.toSpliced(at, 0, "--endpoint", "get").join(" ")),
        ["lease list", ["7"], { endpoint: "get" }],
      );
    }
  });

  it("may look like flags after the separator or an equals sign", () => {
    assertEquals(
      parse("lock job -- run --json --help --version"),
      ["lock", ["job", "run", "--json", "--help", "--version"], {}],
    );
    assertEquals(parse("list --after=--a"), ["list", [], { after: "--a" }]);
    assertEquals(parse("put - -5"), ["put", ["-", "-5"], {}]);
  });

  it("go to the default command if no command is given", () => {
    assertEquals(parse("-- --data d"), ["cluster", [], { data: "d" }]);
  });

  it("can turn off a server setting that is enabled elsewhere", () => {
    assertEquals(
      parse("serve --lease-reads=false --join"),
      ["serve", [], { "lease-reads": "false", join: "true" }],
    );
  });
});

for (const [program, folder] of [[BALSA, "."], [KV, "contrib/etcd"]] as const) {
  describe(`The program ${program.name}`, () => {
    const commands = Object.entries(allCommands(program));
    const print = async (...args: string[]) => {
      const { code, err, out } = await runAs(program, args);
      assertEquals([code, err], [0, ""]);
      return out;
    };

    it("prints the version of its package", async () => {
      const manifest = JSON.parse(readFileSync(`${folder}/deno.json`, "utf8"));
      assertEquals(await print("--version"), manifest.version);
    });

    it("lists every command in its help", async () => {
      const help = await print("help");
      assertEquals(await print("--help"), help);
      for (const [name, { takes }] of commands) {
        assertStringIncludes(help, `\n  ${name} ${takes}`);
      }
    });

    it("prints the flags and examples of each command", async () => {
      for (const [name, { examples, flags }] of commands) {
        const help = await print("help", ...name.split(" "));
        assertEquals(await print(...name.split(" "), "-h"), help);
        for (const flag of flags) {
          assertStringIncludes(help, `  --${flag.name} ${flag.value ?? ""}`);
        }
        const example = `  ${program.name} ${name} ${examples[0]}`;
        assertStringIncludes(help, example.trimEnd());
      }
    });

    it("accepts the examples in its help", () => {
      for (const [name, { examples }] of commands) {
        assert(examples.length > 0, name);
        for (const example of examples) {
          // Leave out what the shell evaluates.
          const [own = ""] = example.split(/(?:^| )(?:[<>|]|&&)/);
          const args = `${name} ${own}`.match(/(?:"[^"]*"|\S)+/g) ?? [];
          assertEquals(parseCommand(program, args, () => {})?.name, name);
        }
      }
    });

    it("is consistent across commands about which flags take a value", () => {
      const flags = commands.flatMap(([, { flags }]) => flags);
      const mixed = flags.filter(({ name, value }) =>
        value === undefined && flags.some((it) => it.name === name && it.value)
      );
      assertEquals(mixed, []);
    });
  });
}

describe("The completion in bash", () => {
  const cases: readonly (readonly [line: string, words: string])[] = [
    ["rest", "restart-plan restore"],
    ["lease ", "grant keepalive revoke list"],
    ["lease grant --t", "--ttl --token-file"],
    ["get a --consistency ", "linearizable lease stale"],
    ["repair --", "--yes --json"],
    ["completion z", "zsh"],
    ["inspect da", "paths"],
    ["status --token-file ", "paths"],
  ];
  for (const [line, expected] of cases) {
    it(`of "kv ${line}" offers ${expected}`, async () => {
      const words = line.split(" ");
      const script = (await runAs(KV, ["completion", "bash"])).out;
      const { out } = await runAs(KV, ["complete", "--", ...words]);
      // The first function is part of the package bash-completion.
      const { stderr, stdout } = spawnSync("bash", [
        "-c",
        `_get_comp_words_by_ref() { cur=$WORD; }
        ${script}
        ${(await balsa("completion", "bash")).out}
        kv() { echo "$RESPONSE"; }
        compopt() { paths=; }
        complete -p kv | grep -q -e "-o default" && paths=paths
        RESPONSE=$0 WORD=$1 __kv_complete
        echo $paths "\${COMPREPLY[@]}"`,
        out,
        words.at(-1) ?? "",
      ], { encoding: "utf8" });
      assertEquals([stdout.trim(), stderr], [expected, ""]);
    });
  }
});
