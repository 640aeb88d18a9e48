/** Runs the `balsa` program and tests its output and its exit codes. */
import { describe, it } from "node:test";
import { assertEquals, assertMatch } from "@std/assert";
import { freeAddress } from "../../support/ports.ts";
import { flip, makeLog } from "../../support/recovery/logs.ts";
import { withSite } from "../../support/recovery/support.ts";
import { denoServe } from "../../support/transports/http/mounted.ts";

const decoder = new TextDecoder();

function balsa(...args: string[]) {
  return balsaWith({}, ...args);
}

async function balsaWith(env: Record<string, string>, ...args: string[]) {
  const { code, stdout, stderr } = await commandOf(args, env).output();
  return { code, out: decoder.decode(stdout), err: decoder.decode(stderr) };
}

/** Runs a command whose reader has closed the pipe. Returns the exit code. */
async function balsaUnread(...args: string[]): Promise<number> {
  const child = commandOf(args).spawn();
  await Promise.all([child.stdout.cancel(), child.stderr.cancel()]);
  return (await child.status).code;
}

function commandOf(
  args: readonly string[],
  env: Record<string, string> = {},
): Deno.Command {
  return new Deno.Command(Deno.execPath(), {
    args: [
      ...["run", "-A", "-q", "--no-check", "--config", "deno.json"],
      ...["src/cli/main.ts", ...args],
    ],
    env,
    stdin: "null",
    stdout: "piped",
    stderr: "piped",
  });
}

describe("the balsa program", () => {
  it("uses the exit codes 0 to 3, and draws no progress bar without a terminal", () =>
    withSite(async (site) => {
      const directory = site.path("log");
      await (await makeLog(directory)).close();
      const sound = await balsa("--", "verify", directory, "--json");
      assertEquals([sound.code, sound.err], [0, ""]);
      assertEquals(JSON.parse(sound.out).problems, []);
      flip(`${directory}/0000000000000002.wal`, 2_000);
      const damaged = await balsa("verify", directory);
      assertEquals([damaged.code, damaged.err], [1, ""]);
      const asked = await balsa("repair", directory);
      assertEquals([asked.code, asked.err], [3, ""]);
      const wrong = await balsa("verify");
      assertEquals([wrong.code, wrong.out], [2, ""]);
      assertMatch(wrong.err, /^Cannot run "verify": missing .*DIR/);
    }));

  it("finishes with its exit code if the reader closes the pipe", () =>
    withSite(async (site) => {
      const directory = site.path("log");
      await (await makeLog(directory)).close();
      assertEquals(await balsaUnread("dump", directory, "--group", "1"), 0);
      flip(`${directory}/0000000000000002.wal`, 2_000);
      assertEquals(await balsaUnread("verify", directory), 1);
      assertEquals(await balsaUnread("repair", directory), 3);
      assertEquals(await balsaUnread("repair", directory, "--yes"), 0);
      assertEquals(await balsaUnread("verify", directory), 0);
    }));

  it("connects to localhost directly when http_proxy is set", () =>
    withSite(async (site) => {
      const address = await freeAddress();
      const server = await denoServe(
        address,
        () => Promise.resolve(new Response("no backup here", { status: 404 })),
      );
      const env = { "http_proxy": "http://127.0.0.1:9" };
      const file = site.path("file");
      const { err } = await balsaWith(
        env,
        "backup",
        file,
        "--endpoint",
        address,
      );
      assertMatch(err, /404 .*no backup here/);
      await server.close();
    }));
});
