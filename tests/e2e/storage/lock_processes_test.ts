/**
 * Tests the lock between processes on different runtimes. These tests run only
 * on Deno, which can bundle and start the program for the other runtimes.
 */
import { describe, it } from "node:test";
import { assert } from "@std/assert";
import { bundleOf } from "../../../tools/programs.ts";
import { present } from "../../support/present.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";
import { type Command, TestProcess } from "../../support/e2e/process.ts";
import { commandFor } from "../../support/e2e/runtimes.ts";

const program = bundleOf("tests/e2e/storage/lock_holder.ts");
const folder = temporaryDirectory();

const DENO = [Deno.execPath(), "run", "--no-config", "--no-prompt"];
const NARROW = [...DENO, "-S=hostname,statfs", `-R=${folder}`, `-W=${folder}`];
const COMMANDS: Readonly<Record<string, Command>> = {
  "deno": [...DENO, "-A"],
  "deno with access to one folder": [...NARROW, "--allow-net"],
  "deno without sockets": NARROW,
  "deno without system information": [...DENO, "-R", "-W", "-E"],
  "node": commandFor("node"),
  "bun": commandFor("bun"),
};

/**
 * Starts a process that tries to open the directory. `said` is its first line:
 * "open" with the process id, or an error message.
 */
async function start(
  runtime: string,
  directory: string,
  words: readonly string[] = ["write"],
) {
  const command = [...present(COMMANDS[runtime]), program, directory, ...words];
  const child = new TestProcess(command);
  const [said] = await child.line(/.+/);
  return { child, said, kill: () => child.signal("SIGKILL") };
}

describe("the directory lock", () => {
  const runtimes = ["deno", "node", "bun"];
  for (const [i, runtime] of runtimes.entries()) {
    const other = runtimes[(i + 1) % runtimes.length] ?? "deno";
    it(`held by ${runtime} excludes ${other}, and is released by kill -9 even if a child process survives`, async () => {
      const directory = `${folder}/${runtime}`;
      const holder = await start(runtime, directory, ["write", "child"]);
      assert(/^open \d+ /.test(holder.said), holder.said);
      try {
        const second = await start(other, directory);
        await second.kill();
        assert(/is using it.*Stop it/.test(second.said), second.said);
      } finally {
        await holder.kill();
      }
      const third = await start(other, directory);
      await third.kill();
      // The third process gets the lock, but cannot create the group, because
      // the killed process has already done so.
      assert(third.said.includes("it already exists"), third.said);
    });
  }

  for (
    const runtime of ["deno with access to one folder", "deno without sockets"]
  ) {
    it(`held by ${runtime} survives a pause, and is released immediately by kill -9`, async () => {
      const directory = `${folder}/${runtime.length}`;
      const holder = await start(runtime, directory);
      try {
        const onNode = await start("node", directory, ["noExpiry"]);
        await onNode.kill();
        assert(/is using it.*Stop it/.test(onNode.said), onNode.said);
        holder.child.send("SIGSTOP");
        const second = await start(runtime, directory, []);
        await second.kill();
        assert(/is using it.*Stop it/.test(second.said), second.said);
      } finally {
        await holder.kill();
      }
      const third = await start(runtime, directory, ["noExpiry"]);
      await third.kill();
      assert(/^open \d+ at 1$/.test(third.said), third.said);
    });
  }

  it("needs no access to the parent directories on Deno", async () => {
    const directory = `${folder}/new/data`;
    const holder = await start("deno with access to one folder", directory);
    await holder.kill();
    assert(/^open \d+ /.test(holder.said), holder.said);
  });

  it("stops a process that lost the lock during a pause, before it acknowledges another write", async () => {
    const directory = `${folder}/paused`;
    // Without permissions, the holder cannot identify its kernel. Node cannot see
    // its advisory lock either, so the two behave like different servers.
    const runtime = "deno without system information";
    const holder = await start(runtime, directory, ["write", "more"]);
    try {
      await holder.child.line(/^wrote 9$/);
      holder.child.send("SIGSTOP");
      const taker = await start("node", directory, []);
      await taker.kill();
      const [, last] = /^open \d+ at (\d+)$/.exec(taker.said) ?? [];
      assert(last !== undefined, taker.said);
      holder.child.send("SIGCONT");
      const { out: said } = await holder.child.end();
      assert(said.includes("another process has taken its lock"), said);
      const [, acknowledged] = /wrote (\d+)\n[^\n]*$/.exec(said) ?? [];
      assert(Number(acknowledged) <= Number(last), `${said}${taker.said}`);
    } finally {
      await holder.kill();
    }
  });
});
