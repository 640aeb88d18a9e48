/** Bundles programs that start a member, and runs them. */
import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { bundle, compile, run } from "../../../tools/programs.ts";
import { freePorts } from "../../support/ports.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";

/** Classes that a bundle contains only with the write-ahead log or with TCP. */
const DEFAULT_PARTS = /\b(?:class|var) (?:WalStorage|TcpTransport)\b/;

const pathOf = (file: string) => JSON.stringify(Deno.realPathSync(file));

/**
 * Bundles a program that proposes one command to a member with these options.
 * Calls `use` with the folder and the path of the bundle.
 */
async function withBundle(
  [start, entry]: readonly [name: string, file: string],
  options: (folder: string) => string,
  use: (folder: string, file: string) => Promise<void>,
): Promise<void> {
  const folder = temporaryDirectory();
  await Deno.writeTextFile(
    `${folder}/main.ts`,
    `import { ${start} } from ${pathOf(entry)};
      import { defineMachine } from ${pathOf("mod.ts")};
      import { MemoryStorage } from ${pathOf("storage/memory.ts")};
      import { MemoryNetwork } from ${pathOf("transports/memory.ts")};
      const newEcho = defineMachine({
        state: {},
        commands: { echo: { input: { parse: String }, run: (_, text) => text } },
      });
      const group = await ${start}({
        id: 1,
        machine: newEcho(),
        ${options(folder)}
      });
      console.log(await group.commands.echo("applied"));
      await group.stop();`,
  );
  bundle("-o", `${folder}/main.mjs`, `${folder}/main.ts`);
  await use(folder, `${folder}/main.mjs`);
}

describe("A bundle", () => {
  it("with startCustomMember contains neither the write-ahead log nor TCP", () =>
    withBundle(
      ["startCustomMember", "mod.ts"],
      () =>
        `members: ["one:1"], storage: new MemoryStorage(),
        transport: new MemoryNetwork().transport()`,
      async (_, file) => {
        assert(!DEFAULT_PARTS.test(await Deno.readTextFile(file)));
        assertEquals(run(Deno.execPath(), ["run", "-A", file]), "applied\n");
      },
    ));

  it("with startMember finds both, and the admin app, in an executable of Bun", async () => {
    const [address, listen] = (await freePorts(2)).map((port) =>
      `127.0.0.1:${port}`
    );
    await withBundle(
      ["startMember", "src/service/mod.ts"],
      (folder) =>
        `members: ["${address}"], directory: "${folder}/data",
        admin: { listen: "${listen}" }`,
      async (folder, file) => {
        assert(DEFAULT_PARTS.test(await Deno.readTextFile(file)));
        compile(file, `${folder}/main`);
        assertEquals(run(`${folder}/main`, []), "applied\n");
      },
    );
  });
});
