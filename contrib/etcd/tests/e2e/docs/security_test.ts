/** Runs the commands of the two pages about security. */
import { it } from "node:test";
import { assert, assertMatch } from "@std/assert";
import { freePorts } from "../../../../../tests/support/ports.ts";
import { requires } from "../../../../../tests/support/requires.ts";
import { temporaryDirectory } from "../../../../../tests/support/temporary_directory.ts";
import { until } from "../../../../../tests/support/waiting.ts";
import { TestProcess } from "../../../../../tests/support/e2e/process.ts";

it(
  "the security pages create the files for a member and its clients",
  requires("curl", "openssl"),
  async () => {
    const root = Deno.cwd();
    const [raft, http, etcd] = await freePorts(3);
    const run = `"${Deno.execPath()}" run -A --config ${root}/deno.json`;
    const text = await Deno.readTextFile("docs/deployment/security.md") +
      await Deno.readTextFile("contrib/etcd/docs/security.md");
    const blocks = [...text.matchAll(/^```sh\n(.*?)^```/gms)].map(([, code]) =>
      `${code}`
        .replace(/^balsa-etcd(?= )/gm, `${run} ${root}/contrib/etcd/main.ts`)
        .replace(/^balsa(?= )/gm, `${run} ${root}/src/cli/main.ts`)
        .replaceAll("127.0.0.1:9001", `127.0.0.1:${raft}`)
        .replaceAll("127.0.0.1:8001", `127.0.0.1:${http}`)
        .replaceAll("127.0.0.1:2379", `127.0.0.1:${etcd}`)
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
        // The etcd port refuses clients until the member has joined its group.
        const probe =
          `curl -sf --cacert ca.pem https://127.0.0.1:${etcd}/readyz`;
        await until(async () => (await shell(probe).end()).code === 0, {
          what: "see the etcd port become ready",
          everyMs: 100,
        });
      }
      assert(member !== undefined);
      // The output of curl and `balsa backup`.
      assertMatch(output, /"revision":"\d+".*wrote and verified kv\.backup: /s);
    } finally {
      await member?.signal("SIGKILL");
    }
  },
);
