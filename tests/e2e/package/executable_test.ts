import { spawn, spawnSync } from "node:child_process";
import { once } from "node:events";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import process from "node:process";
import { describe, it } from "node:test";
import { connect } from "@balsa/raft/client";
import { assertEquals } from "@std/assert";
import type { newQueue } from "../../../examples/job_queue/machine.ts";
import { compile, run } from "../../../tools/programs.ts";
import { assertMentions } from "../../support/messages.ts";
import { freeAddress } from "../../support/ports.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";
import { untilOk } from "../../support/waiting.ts";
import { assertSurvivesCrash } from "../../support/e2e/smoke.ts";

describe("an executable of the build tasks", () => {
  it("ignores .env and bunfig.toml in its working directory", () => {
    const cwd = temporaryDirectory();
    writeFileSync(join(cwd, "main.js"), "console.log(process.env.STRAY)");
    compile(join(cwd, "main.js"), join(cwd, "main"));
    writeFileSync(join(cwd, ".env"), "STRAY=loaded");
    writeFileSync(join(cwd, "bunfig.toml"), 'preload = ["./stray.js"]');
    writeFileSync(join(cwd, "stray.js"), 'console.log("preloaded")');
    const { stdout } = spawnSync(join(cwd, "main"), { cwd, encoding: "utf8" });
    assertEquals(stdout, "undefined\n");
  });
});

describe("deno task build:bun", () => {
  it("builds a server that replicates a write and keeps it across kill -9", () => {
    run(process.execPath, ["task", "build:bun"]);
    assertMentions(readFileSync("dist/kv.NOTICES.txt", "utf8"), "hono", "Bun");
    return assertSurvivesCrash("dist/kv", []);
  });
});

describe("deno task build:queue", () => {
  it("builds a server that accepts a job", async () => {
    run(process.execPath, ["task", "build:queue"]);
    const address = await freeAddress();
    const url = `http://${await freeAddress()}`;
    // `TestProcess` needs a POSIX shell, but this test also runs on Windows.
    const child = spawn("dist/queue", {
      stdio: ["ignore", "inherit", "inherit"],
      env: {
        ...process.env,
        RAFT_ADDRESS: address,
        HTTP_URL: url,
        MEMBERS: address,
        RAFT_SECRET: "the-secret-of-all-servers-in-this-test",
        ADMIN_TOKEN: "token-of-the-operator",
        DATA_DIRECTORY: temporaryDirectory(),
      },
    });
    const exited = once(child, "exit");
    try {
      await untilOk(`${url}/admin/readyz`);
      const queue = connect<typeof newQueue>(`${url}/rpc`);
      await queue.commands.add({ body: "a job" });
      assertEquals((await queue.queries.stats()).ready, 1);
    } finally {
      child.kill("SIGKILL");
      await exited;
    }
  });
});
