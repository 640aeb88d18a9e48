/**
 * Runs a local three-member cluster, with one process per member.
 *
 * @module
 */
import { type ChildProcess, spawn } from "node:child_process";
import { join } from "node:path";
import process from "node:process";
import type { Readable } from "node:stream";
import { EXIT, type ExitCode } from "../internal/cli.ts";
import type { ClusterConfig } from "../config/config.ts";
import { CLUSTER_SIZE, SHARED } from "../config/settings.ts";
import { type ProcessIo, stopRequested } from "../util/process_io.ts";
import { selfCommand } from "./self.ts";

/**
 * How long members may take to stop, in addition to the request timeout. After
 * that, the launcher kills them.
 */
const STOP_MS = 15_000;

/** How a member's process ended. */
interface MemberExit {
  readonly id: number;
  readonly code: number | null;
  readonly signal: string | null;
}

/** One member's process. */
interface Member {
  readonly id: number;
  /** URL for clients, without a trailing slash. */
  readonly url: string;
  /** Address for etcd clients. */
  readonly etcd: string;
  /** The shell command that restarts this member. */
  readonly command: string;
  readonly child: ChildProcess;
  readonly ready: Promise<void>;
  readonly ended: Promise<MemberExit>;
}

/**
 * Runs the cluster until the launcher receives a signal or all members have
 * ended.
 *
 * @returns The exit code: the code of the first member that failed to start,
 *   1 if all members ended by themselves or a member failed to stop, and 0
 *   otherwise.
 */
export async function runCluster(
  config: ClusterConfig,
  io: ProcessIo,
): Promise<ExitCode> {
  io.log.settings = {
    format: config["log-format"],
    level: config["log-level"],
  };
  const asked = stopRequested({ withStdin: false });
  const members: Member[] = [];
  for (let id = 1; id <= CLUSTER_SIZE; id += 1) {
    members.push(startMember(id, config, io));
  }
  // Kill the members when the launcher exits, for whatever reason.
  process.on("exit", () => {
    for (const { child } of members) signal(child, "SIGKILL");
  });
  const started = await Promise.race([
    asked,
    Promise.all(members.map((member) => member.ready)).then(() => "ready"),
    ...members.map((member) => member.ended),
  ]);
  if (typeof started !== "string") {
    io.log.error(`Cannot start the cluster: ${describeExit(started)}`);
    await stopMembers(members, config, io);
    return startFailure(started);
  }
  const stopping = new AbortController();
  if (started === "ready") {
    announce(members, io);
    for (const member of members) reportExit(member, stopping.signal, io);
  }
  const allEnded = Promise.all(members.map((member) => member.ended));
  const reason = await Promise.race([asked, allEnded]);
  if (typeof reason !== "string") {
    io.log.error("Cannot continue: all members have ended");
    return EXIT.failed;
  }
  io.log.info(`stopping the cluster: ${reason}`);
  stopping.abort();
  return await stopMembers(members, config, io) ? EXIT.ok : EXIT.failed;
}

function startMember(
  id: number,
  config: ClusterConfig,
  io: ProcessIo,
): Member {
  const self = selfCommand();
  const scheme = config["http-tls-cert"] === undefined ? "http" : "https";
  const args = [...self.args, ...serveArguments(id, config)];
  const child = spawn(self.executable, [...args, "--exit-with-stdin"], {
    env: memberEnvironment(),
    stdio: ["pipe", "pipe", "pipe"],
    // Ctrl-C must reach only the launcher, which then stops the members.
    detached: true,
  });
  const ended = new Promise<MemberExit>((resolve) => {
    child.on("error", (error) => {
      io.log.error(`Cannot start member ${id}: ${error.message}`);
      resolve({ id, code: EXIT.failed, signal: null });
    });
    // Wait for "close", not "exit". The pipe may still hold the member's last
    // lines.
    child.on("close", (code, signal) => resolve({ id, code, signal }));
  });
  const ready = new Promise<void>((resolve) => {
    eachLine(child.stdout, (line) => {
      if (line.startsWith("ready ")) resolve();
      else io.out(line);
    });
  });
  eachLine(child.stderr, (line) => io.err(line));
  // A write error means that the member has exited, which `ended` reports.
  child.stdin?.on("error", () => {});
  return {
    id,
    url: `${scheme}://127.0.0.1:${config["http-port"] + id - 1}`,
    etcd: `127.0.0.1:${config["etcd-port"] + id - 1}`,
    command: [self.executable, ...args].map(quote).join(" "),
    child,
    ready,
    ended,
  };
}

/**
 * Returns the environment without `BALSA_` variables. Members get all settings
 * as flags, because one address or file cannot serve three members.
 */
function memberEnvironment(): Record<string, string | undefined> {
  return Object.fromEntries(
    Object.entries(process.env).filter(([name]) => !name.startsWith("BALSA_")),
  );
}

function serveArguments(id: number, config: ClusterConfig): string[] {
  const members: string[] = [];
  for (let peer = 1; peer <= CLUSTER_SIZE; peer += 1) {
    members.push(`${peer}=${raftAddress(peer, config)}`);
  }
  return [
    "serve",
    "--id",
    `${id}`,
    "--http",
    `127.0.0.1:${config["http-port"] + id - 1}`,
    "--etcd",
    `127.0.0.1:${config["etcd-port"] + id - 1}`,
    "--raft",
    raftAddress(id, config),
    "--data",
    join(config.data, `member-${id}`),
    "--members",
    members.join(","),
    ...sharedArguments(config),
    // This cluster is for trying things out. Configured tokens still apply.
    "--insecure",
    // Stop serving immediately, because all members stop together.
    "--drain",
    "0",
  ];
}

function raftAddress(id: number, config: ClusterConfig): string {
  if (config.transport !== "websocket") {
    return `127.0.0.1:${config["raft-port"] + id - 1}`;
  }
  const scheme = config["http-tls-cert"] === undefined ? "ws" : "wss";
  return `${scheme}://127.0.0.1:${config["http-port"] + id - 1}/raft`;
}

function sharedArguments(config: ClusterConfig): string[] {
  return SHARED.keyof().options.flatMap((name) => {
    const value = config[name] ?? false;
    if (name === "config" || value === false) return [];
    return value === true ? [`--${name}`] : [`--${name}`, `${value}`];
  });
}

function announce(members: readonly Member[], io: ProcessIo): void {
  for (const { id, url, child } of members) {
    io.out(`member ${id}: ${url} (pid ${child.pid})`);
  }
  const first = members[0]?.url ?? "";
  const last = members.at(-1)?.url ?? "";
  io.out("");
  io.out(`Dashboard: ${first}/`);
  const endpoints = members.map(({ etcd }) => etcd).join(",");
  io.out(`Clients of etcd: etcdctl --endpoints ${endpoints}`);
  io.out("");
  io.out(`Try it:   curl -X PUT ${first}/kv/greeting -d hello`);
  io.out(`          curl ${last}/kv/greeting`);
  io.out(`          curl ${first}/status`);
  io.out("For local use only: the members run with --insecure.");
  io.out("Ctrl-C stops the cluster. The data stays on disk.");
}

function reportExit(
  member: Member,
  stopping: AbortSignal,
  io: ProcessIo,
): void {
  member.ended.then((exit) => {
    if (stopping.aborted) return;
    io.log.error(`${describeExit(exit)}; the other members keep running`);
    io.log.info(`to restart it: ${member.command}`);
  });
}

function describeExit({ id, code, signal }: MemberExit): string {
  return `member ${id} ended with ${
    signal === null ? `code ${code}` : `signal ${signal}`
  }`;
}

function startFailure({ code }: MemberExit): ExitCode {
  for (const known of Object.values(EXIT)) {
    if (known !== EXIT.ok && known === code) return known;
  }
  return EXIT.failed;
}

/**
 * Stops the running members. Returns true if all of them exited with code 0.
 * Members that ended earlier do not count, because `reportExit` has already
 * reported them.
 */
async function stopMembers(
  all: readonly Member[],
  { timeout }: ClusterConfig,
  io: ProcessIo,
): Promise<boolean> {
  const members = all.filter(({ child }) => isRunning(child));
  for (const { child } of members) signal(child, "SIGTERM");
  const limitMs = timeout + STOP_MS;
  const timer = setTimeout(() => {
    io.log.error(`killing the members: they did not stop within ${limitMs} ms`);
    for (const { child } of members) signal(child, "SIGKILL");
  }, limitMs);
  const exits = await Promise.all(members.map((member) => member.ended));
  clearTimeout(timer);
  return exits.every(({ code }) => code === EXIT.ok);
}

/**
 * Sends a signal. After `child.kill`, Deno reports the signal instead of the
 * exit code, so this uses `process.kill`.
 */
function signal(child: ChildProcess, name: "SIGTERM" | "SIGKILL"): void {
  if (child.pid === undefined || !isRunning(child)) return;
  try {
    process.kill(child.pid, name);
  } catch {
    // The process has ended in the meantime.
  }
}

function isRunning({ exitCode, signalCode }: ChildProcess): boolean {
  return exitCode === null && signalCode === null;
}

/** Calls `take` for each line of a stream. */
export function eachLine(
  stream: Readable | null,
  take: (line: string) => void,
): void {
  let rest = "";
  stream?.setEncoding("utf8");
  stream?.on("data", (text: string) => {
    const lines = (rest + text).split("\n");
    rest = lines.pop() ?? "";
    for (const line of lines) take(line);
  });
  stream?.on("end", () => {
    if (rest !== "") take(rest);
  });
}

function quote(word: string): string {
  return /^[\w@%+=:,./-]+$/.test(word)
    ? word
    : `'${word.replaceAll("'", `'\\''`)}'`;
}
