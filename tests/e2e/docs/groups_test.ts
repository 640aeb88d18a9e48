/** Runs the program with worker threads in docs/guides/hosts.md. */
import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import { writeWorkerProgram } from "../../support/e2e/docs/workers.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";

/** With this configuration, the program imports the library's sources. */
const CONFIG = Deno.realPathSync("deno.json");

describe("the program with worker threads in docs/guides/hosts.md", () => {
  it("prints the documented output on its first and second run", async () => {
    const directory = temporaryDirectory();
    await writeWorkerProgram(directory);
    for (const expected of ["3 0\n", "6 0\n"]) {
      const { stdout, stderr } = await new Deno.Command(Deno.execPath(), {
        args: ["run", "-A", "--config", CONFIG, "main.ts"],
        cwd: directory,
      }).output();
      const error = new TextDecoder().decode(stderr);
      assertEquals(new TextDecoder().decode(stdout), expected, error);
    }
  });
});
