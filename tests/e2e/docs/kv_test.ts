/** Runs the console example of README.md on a cluster of three processes. */
import { spawnSync } from "node:child_process";
import process from "node:process";
import { after, before, describe, it } from "node:test";
import { assert, assertMatch } from "@std/assert";
import { requires } from "../../support/requires.ts";
import { sleep } from "../../support/waiting.ts";
import { KvCluster } from "../kv/cluster.ts";

/** How long to retry a read command until its output is as expected. */
const READ_MS = 20_000;

/** A command of a console example, and the output that the document shows. */
interface Example {
  readonly command: string;
  readonly output: string;
}

/** Returns the code blocks of a language in a Markdown text. */
function blocksOf(text: string, language: string): string[] {
  const blocks = text.matchAll(/^```(\w+)\n(.*?)^```/gms);
  return [...blocks].flatMap(([, found, code = ""]) =>
    found === language ? [code] : []
  );
}

function examplesOf(text: string): Example[] {
  return blocksOf(text, "console")
    .flatMap((block) => block.split(/^\$ /m).slice(1))
    .map((part) => {
      const [command = "", ...output] = part.trimEnd().split("\n");
      return { command, output: output.join("\n") };
    });
}

/** Returns a pattern for an output in which `…` stands for any text. */
function patternOf(output: string): RegExp {
  const parts = output.split("…")
    .map((part) => part.replace(/[\\^$.*+?()[\]{}|]/g, "\\$&"));
  return new RegExp(`^${parts.join(".*")}$`, "s");
}

describe("README.md", () => {
  let cluster: KvCluster;

  before(async () => {
    cluster = await KvCluster.create();
    await cluster.startAll();
    await cluster.caughtUp();
  });

  after(() => cluster.close());

  function run(command: string): string {
    const local = command.replace(
      /127\.0\.0\.1:800(\d)/,
      (_, id) => cluster.url(Number(id)),
    );
    const { stdout } = spawnSync("sh", ["-c", local], {
      encoding: "utf8",
      env: { ...process.env, no_proxy: "127.0.0.1" },
    });
    return stdout.replaceAll("\r", "").trimEnd();
  }

  it(
    "matches the actual output of its commands",
    requires("curl"),
    async () => {
      const examples = examplesOf(await Deno.readTextFile("README.md"));
      assert(examples.length > 0);
      for (const { command, output } of examples) {
        const pattern = patternOf(output);
        let found = run(command);
        // A stall can make a command time out before it has printed everything.
        // Reads have no side effects, so retry them.
        const isRead = /^curl(?!.* -[Xd] )/.test(command);
        const deadline = performance.now() + READ_MS;
        while (isRead && !pattern.test(found) && performance.now() < deadline) {
          await sleep(100);
          found = run(command);
        }
        assertMatch(found, pattern, command);
      }
    },
  );
});
