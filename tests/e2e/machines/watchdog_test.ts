/** `paused_handler_test.ts` covers pauses, breakpoints and busy other threads. */
import process from "node:process";
import { describe, it } from "node:test";
import { assertEquals, assertMatch } from "@std/assert";
import { bundleOf, executableOf } from "../../../tools/programs.ts";
import { type Command, TestProcess } from "../../support/e2e/process.ts";
import { commandFor, RUNTIMES } from "../../support/e2e/runtimes.ts";
import { freeAddress } from "../../support/ports.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";

const PROGRAM = "tests/e2e/machines/watched_service.ts";

async function start(
  mode: string,
  command: Command = commandFor("node", bundleOf(PROGRAM)),
  directory = temporaryDirectory(),
): Promise<TestProcess> {
  return new TestProcess([...command, directory, await freeAddress(), mode]);
}

async function assertKilled(started: Promise<TestProcess>): Promise<void> {
  await using child = await started;
  const { err, signal } = await child.end();
  assertMatch(err, /killing this process: spin has not returned/);
  assertEquals(signal, "SIGKILL");
}

describe("the watchdog", () => {
  it("names an endless handler and kills Node", () =>
    assertKilled(start("endless")));

  it("watches the groups of a WorkerHost in a Bun executable", () =>
    assertKilled(start("worker", [executableOf(PROGRAM)])));

  it("works on Deno with the documented permissions", () => {
    const directory = temporaryDirectory();
    const command = [
      process.execPath,
      "run",
      "--no-prompt",
      "--allow-net",
      `--allow-read=${directory}`,
      `--allow-write=${directory}`,
      "--allow-sys=hostname,osUptime,statfs,systemMemoryInfo",
      bundleOf(PROGRAM),
    ];
    return assertKilled(start("endless", command, directory));
  });

  for (const runtime of RUNTIMES) {
    it(`kills ${runtime} although nobody reads its standard error`, async () => {
      const script =
        'mkfifo "$0"; exec 2<>"$0"; timeout 0.5 cat /dev/zero >&2; exec "$@"';
      await using child = await start("endless", [
        "sh",
        "-c",
        script,
        `${temporaryDirectory()}/pipe`,
        ...commandFor(runtime, bundleOf(PROGRAM)),
      ]);
      assertEquals((await child.end()).signal, "SIGKILL");
    });

    it(`watches the groups of a WorkerHost on ${runtime}`, () =>
      assertKilled(start("worker", commandFor(runtime, bundleOf(PROGRAM)))));
  }

  it("does not add up consecutive calls", async () => {
    await using child = await start("series");
    await child.line(/^returned/);
  });

  it("starts its thread only when there is a machine that it can watch", async () => {
    const program = bundleOf("tests/e2e/machines/late_machine.ts");
    for (const runtime of RUNTIMES) {
      await using child = await start("", commandFor(runtime, program));
      assertEquals((await child.end()).out.trim(), "threads: 0, then 1");
    }
  });

  it("can be turned off", async () => {
    await using child = await start("off");
    await child.line(/^returned/);
  });

  it("warns once if it cannot start, and lets the member run", async () => {
    await using child = await start("unavailable");
    await child.line(/^returned/);
    const { code, err } = await child.signal("SIGTERM");
    assertEquals([code, err.match(/without a watchdog/g)?.length], [0, 1]);
  });
});
