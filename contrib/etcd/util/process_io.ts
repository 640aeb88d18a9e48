/**
 * Access to the process: its output, its signals and its limits. Tests replace
 * the output.
 *
 * @module
 */
import { spawnSync } from "node:child_process";
import { readFileSync } from "node:fs";
import process from "node:process";
import {
  type CommandIo,
  EXIT,
  ExitError,
  onStopRequest,
  openProcessIo,
} from "../internal.ts";
import { Log } from "./log.ts";

/** File descriptors reserved for the runtime, log, snapshots and backups. */
const OWN_FILES = 48;
/** Minimum number of sockets for connections between members. */
const MIN_PEER_FILES = 24;
/** Maximum number of sockets for connections between members. */
const MAX_PEER_FILES = 1_536;
/**
 * Deno accepts the whole listen backlog before the server can close any
 * connection, so each entry needs a file descriptor.
 */
const MAX_BACKLOG = 511;
/** With a lower limit on open files, too few clients could connect. */
const MIN_FILES = 96;
/** Maximum number of client connections. More would use too much memory. */
const MAX_CLIENTS = 10_000;
/** With fewer, the admin port would reserve none for health checks. */
const MIN_ADMIN_CLIENTS = 4;

/** The output of the process, with the log of a server. */
export interface ProcessIo extends CommandIo {
  /** The server's log, which writes through `err`. */
  readonly log: Log;
  /** Number of lines that `err` has dropped. */
  readonly droppedLines: number;
}

const output = openProcessIo((message) => log.format("warn", message));
const log = new Log(output.err);

/** Output of the real process. */
export const processIo: ProcessIo = Object.assign(output, { log });

/** Returns the maximum number of open files and sockets of this process. */
function openFileLimit(): number {
  let text: string | undefined;
  try {
    const limits = readFileSync("/proc/self/limits", "utf8");
    text = /^Max open files +(\S+)/m.exec(limits)?.[1];
  } catch {
    // Only Linux has this file. On other systems, ask a shell, which inherits
    // the limit.
    text = spawnSync("sh", ["-c", "ulimit -n"], { encoding: "utf8" }).stdout;
  }
  const limit = Number.parseInt(text ?? "", 10);
  return Number.isNaN(limit) ? Infinity : limit;
}

/**
 * Resolves with the reason to stop: a signal, or the end of standard input if
 * `withStdin` is set. A second signal ends the process immediately. The exit
 * code is then 128 plus the signal number, as in a shell.
 */
export function stopRequested(options: {
  readonly withStdin: boolean;
}): Promise<string> {
  return new Promise((resolve) => {
    onStopRequest(resolve);
    if (!options.withStdin) return;
    process.stdin.on("end", () => resolve("end of standard input"));
    process.stdin.on("error", () => resolve("end of standard input"));
    process.stdin.on("close", () => resolve("end of standard input"));
    process.stdin.resume();
  });
}

/** Maximum number of connections of each kind. */
export interface FileShares {
  readonly etcd: number;
  readonly admin: number;
  /** The listen backlog of each of these two ports. */
  readonly waiting: number;
  readonly peers: number;
}

/**
 * Returns how many connections of each kind fit into the limit of open files.
 * Reserves `OWN_FILES` files for other purposes.
 *
 * @throws {ExitError} If the limit is too low.
 */
export function shareFiles(): FileShares {
  const limit = openFileLimit();
  if (limit < MIN_FILES) {
    throw new ExitError(
      EXIT.failed,
      `Cannot start: the process may open only ${limit} files, expected at least ${MIN_FILES} (see ulimit -n)`,
    );
  }
  const eighth = Math.floor(limit / 8);
  const peers = Math.min(Math.max(eighth, MIN_PEER_FILES), MAX_PEER_FILES);
  const waiting = Math.min(Math.floor(eighth / 2), MAX_BACKLOG);
  const all = Math.min(limit - OWN_FILES - peers - 2 * waiting, MAX_CLIENTS);
  const admin = Math.max(Math.floor(all / 4), MIN_ADMIN_CLIENTS);
  return { etcd: all - admin, admin, waiting, peers };
}
