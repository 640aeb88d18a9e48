import { assertEquals, assertStringIncludes, assertThrows } from "@std/assert";
import { describe, it } from "node:test";
import { COMMANDS } from "../../../../examples/kv/cli/commands.ts";
import { EXIT, ExitError } from "../../../../examples/kv/util/exit.ts";
import {
  CLUSTER_FLAGS,
  describeFlags,
  parseFlags,
  SERVE_FLAGS,
  variableOf,
} from "../../../../examples/kv/config/flags.ts";

describe("parseFlags()", () => {
  it("accepts values after a space and after an equals sign", () => {
    const { flags, positionals, help } = parseFlags(
      ["--id", "1", "--http=127.0.0.1:8001", "--exit-with-stdin"],
      SERVE_FLAGS,
    );
    assertEquals(
      [...flags],
      [["id", "1"], ["http", "127.0.0.1:8001"], ["exit-with-stdin", "true"]],
    );
    assertEquals(positionals, []);
    assertEquals(help, false);
  });

  it("returns other arguments in order, and all arguments after --", () => {
    const { flags, positionals } = parseFlags(
      ["key", "--endpoint", "h:1", "-", "--", "--value", "-h"],
      [{ name: "endpoint", value: "HOST:PORT", help: "address" }],
    );
    assertEquals([...flags], [["endpoint", "h:1"]]);
    assertEquals(positionals, ["key", "-", "--value", "-h"]);
  });

  it("recognizes --help and -h", () => {
    assertEquals(parseFlags(["--help"], CLUSTER_FLAGS).help, true);
    assertEquals(parseFlags(["-h"], CLUSTER_FLAGS).help, true);
  });

  const wrong: readonly [string, readonly string[], string][] = [
    ["an unknown flag", ["--idd", "1"], "unknown flag --idd"],
    ["a short flag", ["-i", "1"], "unknown flag -i"],
    ["a flag given twice", ["--id", "1", "--id=2"], "--id appears twice"],
    ["a missing value at the end", ["--id"], "--id needs a value"],
    [
      "a flag instead of a value",
      ["--id", "--http"],
      "--id needs a value",
    ],
  ];
  for (const [what, args, message] of wrong) {
    it(`refuses ${what} with exit code 2`, () => {
      const error = assertThrows(
        () => parseFlags(args, SERVE_FLAGS),
        ExitError,
        message,
      );
      assertEquals(error.exitCode, EXIT.usage);
    });
  }
});

describe("the flag tables", () => {
  it("contain each flag once, with a description on one line", () => {
    for (const { flags: specs } of Object.values(COMMANDS)) {
      if (specs.length === 0) continue;
      const names = specs.map(({ name }) => name);
      assertEquals(new Set(names).size, names.length);
      const help = describeFlags(specs).split("\n");
      assertEquals(help.length, specs.length);
      for (const [i, name] of names.entries()) {
        assertStringIncludes(help[i] ?? "", `--${name} `);
      }
    }
  });

  it("map each flag to an environment variable", () => {
    assertEquals(variableOf("id"), "BALSA_ID");
    assertEquals(variableOf("http-port"), "BALSA_HTTP_PORT");
  });
});
