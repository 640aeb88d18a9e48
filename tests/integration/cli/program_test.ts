/** Tests the validation, help and completion derived from a command table. */
import { assertEquals, assertExists } from "@std/assert";
import { spawnSync } from "node:child_process";
import { describe, it } from "node:test";
import { BALSA } from "../../../src/cli/commands.ts";
import { parseCommand } from "../../../src/cli/program.ts";
import { assertMentions, type Fact } from "../../support/messages.ts";
import { testProgram } from "../../support/cli/program_cases.ts";
import { balsa } from "../../support/cli/run.ts";

function parse(line: string, program = BALSA) {
  const parsed = parseCommand(program, line.split(" "), () => {});
  assertExists(parsed);
  return [parsed.name, parsed.args, Object.fromEntries(parsed.given)];
}

describe("Wrong arguments", () => {
  /** The arguments, the help that the error refers to, and its other facts. */
  const wrong: readonly (readonly [string, string, ...Fact[]])[] = [
    ["inspect", "inspect", "missing", "PATH"],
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
    const words = ["groups", "create", "7"];
    for (let at = 0; at <= words.length; at++) {
      assertEquals(
        parse(words.toSpliced(at, 0, "--endpoint", "status").join(" ")),
        ["groups create", ["7"], { endpoint: "status" }],
      );
    }
  });

  it("may look like flags after the separator or an equals sign", () => {
    assertEquals(parse("inspect -- --help"), ["inspect", ["--help"], {}]);
    assertEquals(parse("status --ca=--b"), ["status", [], { ca: "--b" }]);
    assertEquals(parse("inspect -"), ["inspect", ["-"], {}]);
  });

  it("may begin with the separator that `deno task` passes on", () => {
    assertEquals(parse("-- inspect a --json"), ["inspect", ["a"], {
      json: "true",
    }]);
  });

  it("ask for the help if there are none", async () => {
    assertEquals(await balsa(), await balsa("help"));
  });

  it("can turn off a server setting that is enabled elsewhere", () => {
    const serve = {
      takes: "",
      help: "",
      flags: [{ name: "moved", help: "" }, { name: "join", help: "" }],
      examples: [],
      isServer: true,
      run: () => Promise.resolve(0),
    };
    const program = { ...BALSA, sections: { Server: { serve } } };
    assertEquals(
      parse("serve --moved=false --join", program),
      ["serve", [], { moved: "false", join: "true" }],
    );
  });
});

testProgram(BALSA, ".");

describe("The completion in bash", () => {
  const cases: readonly (readonly [line: string, words: string])[] = [
    ["rest", "restart-plan restore"],
    ["groups ", "create delete backup restore move"],
    ["ready --w", "--wait"],
    ["backup a --consistency ", "linearizable stale"],
    ["repair --", "--yes --json"],
    ["completion z", "zsh"],
    ["inspect da", "paths"],
    ["status --token-file ", "paths"],
  ];
  for (const [line, expected] of cases) {
    it(`of "balsa ${line}" offers ${expected}`, async () => {
      const words = line.split(" ");
      const script = (await balsa("completion", "bash")).out;
      const { out } = await balsa("complete", "--", ...words);
      // The first function is part of the package bash-completion.
      // The script must work if a shell loads it twice.
      const { stderr, stdout } = spawnSync("bash", [
        "-c",
        `_get_comp_words_by_ref() { cur=$WORD; }
        ${script}
        ${script}
        balsa() { echo "$RESPONSE"; }
        compopt() { paths=; }
        complete -p balsa | grep -q -e "-o default" && paths=paths
        RESPONSE=$0 WORD=$1 __balsa_complete
        echo $paths "\${COMPREPLY[@]}"`,
        out,
        words.at(-1) ?? "",
      ], { encoding: "utf8" });
      assertEquals([stdout.trim(), stderr], [expected, ""]);
    });
  }
});
