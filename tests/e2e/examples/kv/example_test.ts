/** Runs examples/kv as a new user does: through its launcher, with curl. */
import { spawnSync } from "node:child_process";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import process from "node:process";
import { describe, it } from "node:test";
import { assert, assertEquals, assertMatch } from "@std/assert";
import { freeRange, isPortFree, occupy } from "../../../support/ports.ts";
import { requires } from "../../../support/requires.ts";
import { temporaryDirectory } from "../../../support/temporary_directory.ts";
import { until } from "../../../support/waiting.ts";
import { TestProcess } from "../../../support/e2e/process.ts";
import { Launcher } from "../../../support/e2e/examples/kv/launcher.ts";
import { buildProgram } from "../../../support/e2e/examples/kv/program.ts";

/** Runs the console examples of a page, and compares their output. */
async function runExamples(page: string, launcher: Launcher): Promise<void> {
  const examples = [
    ...readFileSync(page, "utf8").matchAll(/^```console\n(.*?)^```/gms),
  ].flatMap(([, block = ""]) => block.split(/^\$ /m).slice(1));
  assert(examples.length > 0);
  for (const example of examples) {
    const [command = "", ...output] = example.trimEnd().split("\n");
    const script = command.replace(
      /127\.0\.0\.1:800(\d)/,
      (_, id) => launcher.address(Number(id)),
    );
    const run = () =>
      spawnSync("sh", ["-c", script], {
        encoding: "utf8",
        env: { ...process.env, no_proxy: "127.0.0.1" },
      }).stdout.trimEnd();
    const expected = output.join("\n");
    // On a busy host, curl may leave a watch before its events have arrived.
    if (command.includes("--max-time")) {
      await until(() => run() === expected, { what: `match ${command}` });
    } else assertEquals(run(), expected, command);
  }
}

describe("deno task kv", () => {
  const forms = {
    "from source": () => [process.execPath, "task", "kv"],
    "as a Bun executable": () => buildProgram("exe"),
  };
  for (const [form, program] of Object.entries(forms)) {
    it(
      `serves the README's requests and survives kill -9 of the leader, ${form}`,
      requires("curl"),
      async () => {
        await using launcher = Launcher.start(program(), await freeRange(6));
        await launcher.untilReady();
        await runExamples("README.md", launcher);

        const { leader } = JSON.parse(await launcher.request(1, "/status"));
        const [, pid] = await launcher.line(
          RegExp(`^member ${leader}: .*pid (\\d+)`),
        );
        process.kill(Number(pid), "SIGKILL");
        const other = leader === 1 ? 2 : 1;
        assertEquals(await launcher.request(other, "/kv/greeting"), "hello");
        await launcher.request(other, "/kv/late", {
          method: "PUT",
          body: "yes",
        });

        const [, command] = await launcher.line(/Restart it: (.*)/);
        await using restarted = new TestProcess([], {
          script: `exec ${command}`,
        });
        assertEquals(await launcher.request(leader, "/kv/late"), "yes");
        assertEquals((await restarted.signal("SIGTERM")).code, 0);
        assertEquals((await launcher.signal("SIGTERM")).code, 0);
      },
    );
  }

  it(
    "serves the requests of the example's README, on Node",
    requires("curl"),
    async () => {
      await using launcher = Launcher.start(
        buildProgram("node"),
        await freeRange(6),
      );
      await launcher.untilReady();
      await runExamples("examples/kv/README.md", launcher);
      assertEquals((await launcher.signal("SIGINT")).code, 0);
    },
  );

  it("stops all members if one cannot start", async () => {
    const port = await freeRange(6);
    const release = await occupy(port + 1);
    const { code, err } = await Launcher.start(buildProgram(), port).end();
    await release();
    assertEquals(code, 1);
    assertMatch(err, /EADDRINUSE/);
    assert(await isPortFree(port));
  });

  it("names the settings that disagree, and then starts in the same directory", async () => {
    const port = await freeRange(3);
    const data = join(temporaryDirectory(), "my data");
    const serve = (raft: number) =>
      new TestProcess([
        ...buildProgram(),
        ...["serve", "--id=1", `--members=1=127.0.0.1:${port + 1}`],
        ...[`--http=127.0.0.1:${port}`, `--raft=127.0.0.1:${raft}`],
        `--data=${data}`,
      ]);
    assertMatch(
      (await serve(port + 2).end()).err,
      /`members` .* but `address`/,
    );
    const corrected = serve(port + 1);
    await corrected.line(/^ready/).finally(() => corrected.signal("SIGKILL"));
  });

  it("explains a wrong command line, and exits with 2", async () => {
    const empty = join(temporaryDirectory(), "empty");
    writeFileSync(empty, "\n");
    const cases: [string, RegExp][] = [
      ["--htpp=:1", /Unknown option '--htpp'/],
      ["start", /Unknown command "start"/],
      ["--http=8001", /--http: expected HOST:PORT/],
      ["--timeout=5h", /--timeout: expected a time/],
      ["--members=a:1", /--members needs the command "serve"/],
      ["serve --http=0.0.0.0:1", /needs --token-file or --insecure/],
      ["--token-file=missing", /missing/],
      [`--token-file=${empty}`, /--token-file: the file is empty/],
      ["--tls-key=deno.json", /TLS needs --tls-cert/],
    ];
    for (const [words, message] of cases) {
      const { code, err } = await new TestProcess([
        ...buildProgram(),
        ...words.split(" "),
      ])
        .end();
      assertMatch(err, message);
      assertEquals(code, 2, words);
    }
  });
});
