/** Runs the commands of the two pages about security. */
import { it } from "node:test";
import { assert, assertStringIncludes } from "@std/assert";
import { freePorts } from "../../support/ports.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";

it("the security pages create the files for a member and its clients", async () => {
  const root = Deno.cwd();
  const [raft, http] = await freePorts(2);
  const run = `"${Deno.execPath()}" run -A --config ${root}/deno.json`;
  const text = await Deno.readTextFile("docs/deployment/security.md") +
    await Deno.readTextFile("docs/server/security.md");
  const blocks = [...text.matchAll(/^```sh\n(.*?)^```/gms)].map(([, code]) =>
    `${code}`
      .replaceAll("deno task kv", `${run} ${root}/examples/kv/main.ts`)
      .replaceAll("deno task balsa", `${run} ${root}/src/admin/cli/main.ts`)
      .replaceAll("127.0.0.1:9001", `127.0.0.1:${raft}`)
      .replaceAll("127.0.0.1:8001", `127.0.0.1:${http}`)
  );
  const cwd = temporaryDirectory();
  const shell = (code: string) =>
    new Deno.Command("sh", {
      args: ["-ec", code],
      cwd,
      env: { no_proxy: "127.0.0.1" },
      stdout: "piped",
      stderr: "piped",
    });
  const decoder = new TextDecoder();
  let member: Deno.ChildProcess | undefined;
  let output = "";
  try {
    for (const block of blocks) {
      if (!block.includes(" serve ")) {
        const { stderr, stdout, success } = await shell(block).output();
        output += decoder.decode(stdout);
        assert(success, `${block}\n${output}${decoder.decode(stderr)}`);
        continue;
      }
      member = shell(`exec ${block}`).spawn();
      const reader = member.stdout.getReader();
      const { value } = await reader.read();
      assertStringIncludes(decoder.decode(value), "ready id=1");
      reader.releaseLock();
    }
    assert(member !== undefined);
    // The output of `kv put`, curl and `balsa backup`.
    assertStringIncludes(
      output,
      "written at revision 1\nhellowrote and verified kv.backup: ",
    );
  } finally {
    member?.kill("SIGKILL");
    await member?.output();
  }
});
