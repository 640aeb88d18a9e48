/** Builds the two executables of a release. This test also runs on Windows. */
import { spawn } from "node:child_process";
import { once } from "node:events";
import { join } from "node:path";
import process from "node:process";
import { it } from "node:test";
import { assertStringIncludes } from "@std/assert";
import { freeAddress } from "../../../../tests/support/ports.ts";
import { temporaryDirectory } from "../../../../tests/support/temporary_directory.ts";
import { until } from "../../../../tests/support/waiting.ts";
import { run } from "../../../../tools/programs.ts";

it("dist/balsa-etcd serves a backup that dist/balsa restores", async () => {
  for (const task of ["build", "build:balsa"]) {
    run(process.execPath, ["task", "--cwd", "contrib/etcd", task]);
  }
  const folder = temporaryDirectory();
  const backup = join(folder, "kv.backup");
  const raft = await freeAddress();
  const http = await freeAddress();
  const etcd = await freeAddress();

  async function withServer(name: string, work: () => Promise<void>) {
    const server = spawn("dist/balsa-etcd", [
      ...["serve", "--insecure", "--http", http, "--etcd", etcd],
      ...["--raft", raft, "--members", raft],
      ...["--deployment", name, "--data", join(folder, name)],
    ], { stdio: ["ignore", "inherit", "inherit"] });
    const exited = once(server, "exit");
    try {
      await work();
    } finally {
      server.kill("SIGKILL");
      await exited;
    }
  }

  /** Retries a request to the JSON gateway until the member is available. */
  function call(method: string, request: object): Promise<string> {
    const url = `http://${etcd}/v3/kv/${method}`;
    const init = { method: "POST", body: JSON.stringify(request) };
    return until(async () => {
      const response = await fetch(url, init).catch(() => undefined);
      const body = await response?.text();
      return response?.ok === true && body;
    }, { what: `POST ${url}`, everyMs: 200 });
  }

  const [key, value] = [btoa("greeting"), btoa("hello")];
  await withServer("old", async () => {
    await call("put", { key, value });
    run("dist/balsa", ["backup", backup, "--endpoint", http]);
  });
  run("dist/balsa", [
    ...["restore", backup, "--members", raft, "--address", raft],
    ...["--deployment", "new", "--data", join(folder, "new")],
  ]);
  await withServer("new", async () => {
    assertStringIncludes(await call("range", { key }), value);
  });
});
