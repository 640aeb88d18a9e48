/**
 * Runs three dqlite servers, with the program that its Go bindings include.
 *
 * @module
 */
import { spawnSync } from "node:child_process";
import { readFileSync } from "node:fs";
import { mkdtemp, rm } from "node:fs/promises";
import { join } from "node:path";
import { freePorts } from "../tests/support/ports.ts";
import { until } from "../tests/support/waiting.ts";
import { Child } from "./processes.ts";

const PROGRAM = "dqlite-demo";

export interface DqliteServers extends AsyncDisposable {
  readonly version: string;
  readonly addresses: readonly string[];
}

/** Starts the servers with their data below `parent`. */
export async function startDqlite(parent: string): Promise<DqliteServers> {
  if (spawnSync(PROGRAM, ["--help"]).status !== 0) {
    throw new Error(
      "Cannot measure dqlite: it is not installed\nOn Debian, run: apt install go-dqlite",
    );
  }
  await using stack = new AsyncDisposableStack();
  const directory = await mkdtemp(join(parent, "dqlite-"));
  stack.defer(() => rm(directory, { recursive: true }));
  const all = (await freePorts(6)).map((port) => `127.0.0.1:${port}`);
  const addresses = all.slice(0, 3);
  let version = "unknown";
  for (const [at, address] of addresses.entries()) {
    const api = all[3 + at];
    const server = new Child("dqlite", [
      ...[PROGRAM, `--dir=${directory}`, `--db=${address}`, `--api=${api}`],
      ...at > 0 ? [`--join=${addresses[0]}`] : [],
    ]);
    stack.defer(() => server.stop("SIGKILL"));
    // The program serves HTTP once it has joined.
    await until(() => {
      server.assertRunning();
      return fetch(`http://${api}`).then((it) => it.text(), () => false);
    }, { what: "start dqlite", everyMs: 100 });
    version = readVersion(server.pid);
  }
  return Object.assign(stack.move(), { addresses, version });
}

/**
 * The program cannot print its version, so this asks Debian's package database
 * for the library that the process has loaded.
 */
function readVersion(pid: number): string {
  const maps = readFileSync(`/proc/${pid}/maps`, "utf8");
  const root = /(\S*)\/usr\/lib\/\S*libdqlite/.exec(maps)?.[1];
  const { stdout } = spawnSync("dpkg-query", [
    `--admindir=${root}/var/lib/dpkg`,
    "--showformat=${source:Upstream-Version}",
    "--show",
    "libdqlite0",
  ], { encoding: "utf8" });
  return stdout || "unknown";
}
