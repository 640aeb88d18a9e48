/** Tests what `kv` adds to the command line of `balsa`. */
import { assertEquals, assertRejects, assertStringIncludes } from "@std/assert";
import { describe, it } from "node:test";
import { EXIT, ExitError } from "../../../../src/cli/exit.ts";
import { startKv } from "../../../e2e/kv/program.ts";
import { makeLog } from "../../../storage/tools/logs.ts";
import { withSite } from "../../../storage/tools/support.ts";
import { assertMentions, type Fact } from "../../../support/messages.ts";
import { run } from "../support/run_client.ts";

describe("kv", () => {
  /**
   * Each case has the arguments, what the error mentions, and the help it
   * cites.
   */
  const wrong: readonly (readonly [string, readonly Fact[], string])[] = [
    ["put a", ["missing", "VALUE"], "kv help put"],
    [
      "lease",
      ["lease grant", "lease keepalive", "lease revoke", "lease list"],
      "kv help lease",
    ],
    ["delete a --prefix b", ["KEY", "--prefix", "empty"], "kv help delete"],
    ["delete --prefix=", ["KEY", "--prefix", "empty"], "kv help delete"],
    [
      "delete --prefix a --if-revision 7",
      ["--if-revision", "KEY", "--prefix"],
      "kv help delete",
    ],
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

  it("asks for --raft when serving a directory recovered with force-new-cluster", () =>
    withSite(async (site) => {
      const directory = site.path("data");
      await (await makeLog(directory)).close();
      const member = ["--id", "7", "--deployment", "new"];
      const groups = ["--group", "1", "--group", "2"];
      await run("force-new-cluster", directory, ...member, ...groups, "--yes");
      const { code, err } = await startKv([
        ...["serve", ...member, "--data", directory, "--http", "127.0.0.1:0"],
      ]).end();
      assertEquals(code, 2, err);
      assertStringIncludes(err, "use --raft HOST:PORT");
    }));
});
