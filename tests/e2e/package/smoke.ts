/**
 * `deno task smoke COMMAND…`: checks that three members of the key-value server
 * replicate a write, and still have it after all of them were killed. Unlike the
 * other end-to-end tests, it needs nothing that is specific to Linux.
 *
 * @module
 */
import { equal } from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import process from "node:process";
import { freeAddress } from "../../support/ports.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";
import { until } from "../../support/waiting.ts";

const [command = "dist/kv", ...args] = process.argv.slice(2);
const newServer = async () => ({
  raft: await freeAddress(),
  http: await freeAddress(),
  data: temporaryDirectory(),
});
const first = await newServer();
const servers = [first, await newServer(), await newServer()];
const members = servers.map(({ raft }) => raft).join();

async function withCluster(work: () => Promise<void>): Promise<void> {
  const children = servers.map(({ data, http, raft }) => {
    const flags = ["--raft", raft, "--http", http, "--data", data];
    return spawn(command, [...args, "serve", ...flags, "--members", members], {
      stdio: ["ignore", "inherit", "inherit"],
    });
  });
  const exits = children.map((child) => once(child, "exit"));
  try {
    await work();
  } finally {
    for (const child of children) child.kill("SIGKILL");
    await Promise.all(exits);
  }
}

/** Retries a request for the key until it succeeds, and returns the body. */
function request(address: string, init: RequestInit = {}): Promise<string> {
  const url = `http://${address}/kv/greeting`;
  return until(async () => {
    const response = await fetch(url, init).catch(() => undefined);
    const body = await response?.text();
    return response?.ok && body;
  }, { what: `${init.method ?? "GET"} ${url}`, everyMs: 200 });
}

async function readEverywhere(): Promise<void> {
  for (const { http } of servers) equal(await request(http), "hello");
}

await withCluster(async () => {
  await request(first.http, { method: "PUT", body: "hello" });
  await readEverywhere();
});
await withCluster(readEverywhere);
console.log("The write was replicated and survived a crash of all members.");
