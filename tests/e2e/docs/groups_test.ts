/** Runs the program with worker threads in docs/guides/multi-raft.md. */
import { describe, it } from "node:test";
import { assertEquals, assertExists } from "@std/assert";
import { freePorts } from "../../support/ports.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";

/** With this configuration, the program imports the library's sources. */
const CONFIG = Deno.realPathSync("deno.json");

/** Writes both files of the program into a directory. */
async function writeProgram(directory: string): Promise<void> {
  const text = await Deno.readTextFile("docs/guides/multi-raft.md");
  const [worker, main, ...others] = [
    ...text.matchAll(/```ts ignore\n(.*?)```/gs),
  ].map(([, code]) => code);
  assertExists(worker);
  assertExists(main);
  assertEquals(others, []);
  const [port] = await freePorts(1);
  await Deno.writeTextFile(`${directory}/worker.ts`, worker);
  await Deno.writeTextFile(
    `${directory}/main.ts`,
    main.replace("127.0.0.1:7001", `127.0.0.1:${port}`),
  );
}

describe("the program with worker threads in docs/guides/multi-raft.md", () => {
  it("prints the documented output on its first and second run", async () => {
    const directory = temporaryDirectory();
    await writeProgram(directory);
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
