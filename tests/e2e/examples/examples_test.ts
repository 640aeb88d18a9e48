/** Runs the example programs. */
import { describe, it } from "node:test";
import { assert, assertEquals, assertMatch } from "@std/assert";
import { freePorts } from "../../support/ports.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";

/** With this configuration, the programs import the library's sources. */
const CONFIG = Deno.realPathSync("deno.json");

/**
 * Runs a program several times in the same directory, with free ports instead of
 * its own. Checks the output of each run.
 */
async function runs(
  program: string,
  expected: readonly string[],
  withPorts: (code: string, ports: readonly number[]) => string,
): Promise<void> {
  const directory = temporaryDirectory();
  const before = await Deno.readTextFile(program);
  const code = withPorts(before, await freePorts(3));
  assert(code !== before);
  await Deno.writeTextFile(`${directory}/program.ts`, code);
  for (const output of expected) {
    const { stdout, stderr } = await new Deno.Command(Deno.execPath(), {
      args: ["run", "-A", "--config", CONFIG, "program.ts"],
      cwd: directory,
    }).output();
    const error = new TextDecoder().decode(stderr);
    assertEquals(new TextDecoder().decode(stdout), output, error);
  }
}

/** Runs a task that must succeed, and returns its output. */
async function outputOf(...task: readonly string[]): Promise<string> {
  const { success, stdout, stderr } = await new Deno.Command(Deno.execPath(), {
    args: ["task", ...task],
  }).output();
  assert(success, new TextDecoder().decode(stderr));
  return new TextDecoder().decode(stdout);
}

describe("examples/counter.ts", () => {
  it("counts to 42, and to 84 when it runs again", () =>
    runs("examples/counter.ts", ["42\n", "84\n"], (code, ports) =>
      code.replace(
        /127\.0\.0\.1:700([123])/g,
        (_, id) => `127.0.0.1:${ports[Number(id) - 1]}`,
      )));
});

describe("examples/groups.ts", () => {
  it("counts in a hundred groups", () => {
    const line = (last: number) => `100 counters, the last one is at ${last}\n`;
    return runs(
      "examples/groups.ts",
      [line(99), line(198)],
      (code, ports) =>
        code.replace(
          "`127.0.0.1:${7010 + server}`",
          `\`127.0.0.1:\${[${ports}][server - 1]}\``,
        ),
    );
  });
});

describe("examples/leader_job.ts", () => {
  it("fences off the write of a deposed leader", async () => {
    assertMatch(
      await outputOf("example", "leader_job"),
      /accepted 120 from term \d+\n.*rejected 100 from term \d+\n.*shows 120\n$/s,
    );
  });
});

describe("examples/simulation.ts", () => {
  it("fails the same seeds only with the upgrade, and not after the fix", async () => {
    assertMatch(
      await outputOf("example", "simulation"),
      new RegExp(
        [
          "Release 1 alone: 0 of 5 seeds fail",
          "Release 2 alone: 0 of 5 seeds fail",
          "The upgrade: [1-5] of 5 seeds fail",
          "  Seed .* of 100000 went missing.*",
          "The fixed upgrade: 0 of 5 seeds fail",
        ].join("\n"),
      ),
    );
  });
});
