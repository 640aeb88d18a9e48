/**
 * Builds the Go program in `go/` from Debian's packages, and names the versions
 * of the peers.
 *
 * @module
 */
import { spawnSync } from "node:child_process";
import process from "node:process";
import { fileURLToPath } from "node:url";
import { run } from "../tools/programs.ts";
import { Child } from "./processes.ts";

const SOURCES = fileURLToPath(new URL("go", import.meta.url));
const PROGRAM = fileURLToPath(new URL("../dist/bench-go", import.meta.url));
const PACKAGES = {
  "etcd's Go client": "golang-etcd-server-dev",
  "grpc-go": "golang-google-grpc-dev",
  "hashicorp/raft": "golang-github-hashicorp-raft-dev",
  "raft-boltdb": "golang-github-hashicorp-raft-boltdb-dev",
} as const;

/**
 * Builds the program. Returns a sentence with the versions of all peers.
 *
 * @throws {Error} If etcd, NATS, Go or a library is missing.
 */
export function preparePeers(): string {
  const servers = ["etcd", "nats-server"].map((name) => {
    const printed = spawnSync(name, ["--version"], { encoding: "utf8" });
    if (printed.status !== 0) throw missing(`${name} is not installed`);
    return `${name} ${/\d\S+/.exec(printed.stdout)?.[0]}`;
  });
  const build = spawnSync("go", ["build", "-o", PROGRAM], {
    cwd: SOURCES,
    env: { ...process.env, GO111MODULE: "off", GOPATH: "/usr/share/gocode" },
    encoding: "utf8",
  });
  if (build.error) throw missing("Go is not installed");
  if (build.status !== 0) throw missing(`go build failed\n${build.stderr}`);
  const libraries = Object.entries(PACKAGES).map(([name, debian]) => {
    const format = "--showformat=${source:Upstream-Version}";
    return `${name} ${run("dpkg-query", ["--show", format, debian])}`;
  });
  return `Peers: ${[...servers, ...libraries].join(", ")}.`;
}

function missing(problem: string): Error {
  const libraries = Object.values(PACKAGES).join(" ");
  return new Error(
    `Cannot measure the peers: ${problem}\nOn Debian 12, run: apt install etcd-server golang-go ${libraries}\nThen get NATS and hashicorp/raft 1.5, as bench/RESULTS.md describes`,
  );
}

/** Starts a command of the program. Call {@linkcode preparePeers} first. */
export function startGo(command: "load" | "library", options: unknown): Child {
  const words = [PROGRAM, command, JSON.stringify(options)];
  return new Child(`"${command}" in Go`, words);
}
