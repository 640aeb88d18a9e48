/** Bundles programs that start a member, and runs them. */
import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { bundle, run } from "../../../tools/programs.ts";
import { freePorts } from "../../support/ports.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";

/** Classes that a bundle contains only with the write-ahead log or with TCP. */
const DEFAULT_PARTS = /\b(?:class|var) (?:WalStorage|TcpTransport)\b/;

const pathOf = (file: string) => JSON.stringify(Deno.realPathSync(file));

/**
 * Bundles a program that proposes one command to the `group` that `start` declares.
 * Calls `use` with the path of the bundle.
 */
async function withBundle(
  [name, entry]: readonly [name: string, file: string],
  start: (folder: string) => string,
  use: (file: string) => Promise<void>,
): Promise<void> {
  const folder = temporaryDirectory();
  await Deno.writeTextFile(
    `${folder}/main.ts`,
    `import { ${name} } from ${pathOf(entry)};
      import { defineMachine } from ${pathOf("mod.ts")};
      import { MemoryStorage } from ${pathOf("storage/memory.ts")};
      import { MemoryNetwork } from ${pathOf("transports/memory.ts")};
      const newEcho = defineMachine({
        state: {},
        commands: { echo: { input: { parse: String }, run: (_, text) => text } },
      });
      const options = { id: 1, machine: newEcho() };
      ${start(folder)}
      console.log(await group.commands.echo("applied"));`,
  );
  bundle("-o", `${folder}/main.mjs`, `${folder}/main.ts`);
  await use(`${folder}/main.mjs`);
}

describe("A bundle", () => {
  it("with RaftHost contains neither the write-ahead log nor TCP", () =>
    withBundle(
      ["RaftHost", "mod.ts"],
      () => `await using host = await RaftHost.start({
          deployment: "echo", address: "one:1",
          storage: new MemoryStorage(), transport: new MemoryNetwork().transport(),
        });
        const group = await host.startGroup({ ...options, group: 1, members: ["one:1"] });`,
      async (file) => {
        assert(!DEFAULT_PARTS.test(await Deno.readTextFile(file)));
        assertEquals(run(Deno.execPath(), ["run", "-A", file]), "applied\n");
      },
    ));

  it("with startMember includes the log, TCP and the admin app", async () => {
    const [address, listen] = (await freePorts(2)).map((port) =>
      `127.0.0.1:${port}`
    );
    await withBundle(
      ["startMember", "src/member/mod.ts"],
      (folder) => `await using group = await startMember({
          ...options, members: ["${address}"], directory: "${folder}/data",
          admin: { listen: "${listen}" },
        });`,
      async (file) => {
        assert(DEFAULT_PARTS.test(await Deno.readTextFile(file)));
        assertEquals(run(Deno.execPath(), ["run", "-A", file]), "applied\n");
      },
    );
  });
});
