/** Runs the commands of the two pages about security. */
import { it } from "node:test";
import { assert, assertStringIncludes } from "@std/assert";
import { freePorts } from "../../support/ports.ts";
import { requires } from "../../support/requires.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";
import { TestProcess } from "../support/process.ts";

it(
  "the security pages create the files for a member and its clients",
  requires("curl", "openssl"),
  async () => {
    const root = Deno.cwd();
    const [raft, http] = await freePorts(2);
    const run = `"${Deno.execPath()}" run -A --config ${root}/deno.json`;
    const text = await Deno.readTextFile("docs/deployment/security.md") +
      await Deno.readTextFile("docs/server/security.md");
    const blocks = [...text.matchAll(/^```sh\n(.*?)^```/gms)].map(([, code]) =>
      `${code}`
        .replaceAll("deno task kv", `${run} ${root}/contrib/etcd/main.ts`)
        .replaceAll("deno task balsa", `${run} ${root}/src/cli/main.ts`)
        .replaceAll("127.0.0.1:9001", `127.0.0.1:${raft}`)
        .replaceAll("127.0.0.1:8001", `127.0.0.1:${http}`)
    );
    const cwd = temporaryDirectory();
    const shell = (code: string) =>
      new TestProcess(["sh", "-ec", code], {
        cwd,
        env: { no_proxy: "127.0.0.1" },
      });
    let member: TestProcess | undefined;
    let output = "";
    try {
      for (const block of blocks) {
        if (!block.includes(" serve ")) {
          const { code, err, out } = await shell(block).end();
          output += out;
          assert(code === 0, `${block}\n${output}${err}`);
          continue;
        }
        member = shell(`exec ${block}`);
        await member.line(/^ready id=1 /);
      }
      assert(member !== undefined);
      // The output of `kv put`, curl and `balsa backup`.
      assertStringIncludes(
        output,
        "written at revision 1\nhellowrote and verified kv.backup: ",
      );
    } finally {
      await member?.signal("SIGKILL");
    }
  },
);
