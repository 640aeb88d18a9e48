/**
 * Everything that a check may need besides Node and npm.
 *
 * @module
 */
import { spawnSync } from "node:child_process";
import { existsSync } from "node:fs";
import process from "node:process";
import { canLimitMemory } from "./memory_cgroup.ts";

/** Arguments of `unshare` that create a network and a mount namespace. */
export const NEW_SANDBOX: readonly string[] = [
  ...["--net", "--mount"],
  // Users without privileges may create namespaces inside a user namespace.
  ...(process.getuid?.() === 0 ? [] : ["--user", "--map-root-user"]),
];

/** A shell script that runs its arguments as process 1, as a container does. */
export const IN_CONTAINER =
  `exec unshare --user --map-root-user --pid --fork --kill-child --mount-proc "$@"`;

/** A shell script that compiles an empty program with the Deno in `$0`. */
const COMPILE_PROBE =
  `dir=$(mktemp -d) && trap 'rm -r "$dir"' EXIT && cd "$dir" && touch empty.js && "$0" compile empty.js`;

/** Returns the path in `TEST_BROWSER`, or that of an installed Chromium. */
export function findBrowser(): string | undefined {
  const names = ["chromium", "chromium-browser", "google-chrome", "chrome"];
  return process.env["TEST_BROWSER"] ?? process.env["PATH"]?.split(":")
    .flatMap((folder) => names.map((name) => `${folder}/${name}`))
    .find((path) => existsSync(path));
}

function succeeds(command: string, ...args: string[]): boolean {
  return spawnSync(command, args, { stdio: "ignore" }).status === 0;
}

function onPath(...programs: string[]): boolean {
  return programs.every((name) => succeeds("sh", "-c", `command -v ${name}`));
}

function hasQdisc(name: string): boolean {
  const script =
    `ip link add name probe type bridge && tc qdisc add dev probe root ${name}`;
  return succeeds("unshare", ...NEW_SANDBOX, "sh", "-c", script);
}

const PREREQUISITES = {
  linux: {
    isMet: () => existsSync("/proc/self/fd") && existsSync("/dev/full"),
    remedy: "run this check on Linux",
  },
  root: {
    isMet: () => process.getuid?.() === 0,
    remedy: "run this check as root",
  },
  mounts: {
    isMet: () =>
      succeeds("unshare", "--mount", "mount", "-t", "tmpfs", "probe", "/tmp"),
    remedy: "run this check as root on Linux, with CAP_SYS_ADMIN",
  },
  "memory limits": {
    isMet: canLimitMemory,
    remedy:
      "run this check as root on Linux, with a writable memory cgroup (v1), or in the root cgroup (v2)",
  },
  namespaces: {
    isMet: () => hasQdisc("htb"),
    remedy:
      "sudo apt-get install iproute2 util-linux, and run as root or allow unprivileged user namespaces",
  },
  "user namespaces": {
    isMet: () => succeeds("sh", "-c", IN_CONTAINER, "sh", "true"),
    remedy: "sudo apt-get install util-linux, and allow user namespaces",
  },
  "packet delay": {
    isMet: () => hasQdisc("netem") || onPath("vde_switch", "wirefilter"),
    remedy: "sudo apt-get install vde-switch vde-wirefilter",
  },
  browser: {
    isMet: () => findBrowser() !== undefined,
    remedy: "sudo apt-get install chromium, or set TEST_BROWSER to its path",
  },
  "Node for Windows": {
    isMet: () => existsSync(process.env["TEST_NODE_WINDOWS"] ?? ""),
    remedy:
      "curl -fsSLo /tmp/node.exe https://nodejs.org/dist/latest-v26.x/win-x64/node.exe && export TEST_NODE_WINDOWS=/tmp/node.exe",
  },
  denort: {
    isMet: () => succeeds("sh", "-c", COMPILE_PROBE, process.execPath),
    remedy: "allow downloads from dl.deno.land, or set DENORT_BIN",
  },
  curl: {
    isMet: () => succeeds("curl", "--json", "{}", "--version"),
    remedy: "sudo apt-get install curl # version 7.82 or later",
  },
  openssl: {
    isMet: () => onPath("openssl"),
    remedy: "sudo apt-get install openssl",
  },
  cc: {
    isMet: () => onPath("cc"),
    remedy: "sudo apt-get install gcc libc6-dev",
  },
  sqlite3: {
    isMet: () => onPath("sqlite3"),
    remedy: "sudo apt-get install sqlite3",
  },
  procps: {
    isMet: () => onPath("pgrep", "ps"),
    remedy: "sudo apt-get install procps",
  },
  nginx: {
    isMet: () => onPath("nginx"),
    remedy: "sudo apt-get install nginx",
  },
  "python clients": {
    isMet: () => succeeds("/usr/bin/python3", "-c", "import etcd3, etcd3gw"),
    remedy: "sudo apt-get install python3-etcd3 python3-etcd3gw",
  },
  etcd: {
    isMet: () =>
      ["etcd --version", "etcdctl version", "etcdutl version"].every((
        command,
      ) => succeeds("sh", "-c", `${command} | grep -iF 'version: 3.5.30'`)),
    remedy:
      "curl -fsSL https://github.com/etcd-io/etcd/releases/download/v3.5.30/etcd-v3.5.30-linux-amd64.tar.gz | tar xz -C /tmp && export PATH=/tmp/etcd-v3.5.30-linux-amd64:$PATH",
  },
  h2spec: {
    isMet: () => onPath("h2spec"),
    remedy:
      "mkdir -p /tmp/h2spec && curl -fsSL https://github.com/summerwind/h2spec/releases/download/v2.6.0/h2spec_linux_amd64.tar.gz | tar xz -C /tmp/h2spec && export PATH=$PATH:/tmp/h2spec",
  },
  wine: {
    isMet: () =>
      onPath("wineserver") &&
      succeeds("sh", "-c", "wine --version | grep -E '^wine-[0-9]{2}'"),
    remedy: "sudo apt-get install wine wine64 # version 10 or later",
  },
  kubernetes: {
    isMet: () => onPath("kube-apiserver", "kube-controller-manager", "kubeadm"),
    remedy:
      "micromamba create -yp /tmp/kubernetes -c conda-forge kubernetes-server=1.34 && export PATH=$PATH:/tmp/kubernetes/bin",
  },
};

/** A program or a capability of the operating system. */
export type Prerequisite = keyof typeof PREREQUISITES;

/** Checks a prerequisite without reporting it. */
export function isMet(name: Prerequisite): boolean {
  return PREREQUISITES[name].isMet();
}

/**
 * Returns test options that skip the test if a prerequisite is missing, as in
 * `it("…", requires("nginx"), …)`. `skip` then says how to install it.
 * `deno task verify` treats a skipped test as a failure.
 */
export function requires(
  ...names: readonly Prerequisite[]
): { readonly skip: string | false } {
  const missing = names.filter((name) => !isMet(name))
    .map((name) => `Missing ${name}: ${PREREQUISITES[name].remedy}`);
  if (missing.length === 0) return { skip: false };
  const skip = missing.join("\n");
  // Deno and Bun do not report why a test was skipped.
  console.warn(skip);
  return { skip };
}
