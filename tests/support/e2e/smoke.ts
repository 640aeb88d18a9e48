/**
 * A smoke test for any build of the key-value server. Unlike the other end-to-end
 * tests, it also runs on Windows.
 *
 * @module
 */
import { spawn } from "node:child_process";
import { once } from "node:events";
import { assertEquals } from "@std/assert";
import { freeAddress } from "../ports.ts";
import { temporaryDirectory } from "../temporary_directory.ts";
import { until } from "../waiting.ts";

/** Writes to a three-member cluster, kills all members, and reads from each. */
export async function assertSurvivesCrash(
  command: string,
  args: readonly string[],
): Promise<void> {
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
      return spawn(
        command,
        [...args, "serve", ...flags, "--members", members],
        {
          stdio: ["ignore", "inherit", "inherit"],
        },
      );
    });
    const exits = children.map((child) => once(child, "exit"));
    try {
      await work();
    } finally {
      for (const child of children) child.kill("SIGKILL");
      await Promise.all(exits);
    }
  }

  async function readEverywhere(): Promise<void> {
    for (const { http } of servers) assertEquals(await request(http), "hello");
  }

  await withCluster(async () => {
    await request(first.http, { method: "PUT", body: "hello" });
    await readEverywhere();
  });
  await withCluster(readEverywhere);
}

/** Retries a request for the key until the member is available. */
function request(address: string, init: RequestInit = {}): Promise<string> {
  const url = `http://${address}/kv/greeting`;
  return until(async () => {
    const response = await fetch(url, init).catch(() => undefined);
    const body = await response?.text();
    return response !== undefined && response.status < 500 && body;
  }, { what: `${init.method ?? "GET"} ${url}`, everyMs: 200 });
}
