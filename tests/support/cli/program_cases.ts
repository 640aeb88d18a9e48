/** Tests that apply to every command table. */
import { assert, assertEquals, assertStringIncludes } from "@std/assert";
import { readFileSync } from "node:fs";
import { describe, it } from "node:test";
import type { Program } from "../../../src/cli/command.ts";
import { allCommands, parseCommand } from "../../../src/cli/program.ts";
import { runAs } from "./run.ts";

/** @param folder Contains the `deno.json` with the version of the program. */
export function testProgram(program: Program, folder: string): void {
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
