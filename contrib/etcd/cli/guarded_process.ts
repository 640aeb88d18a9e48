/**
 * Runs a command that ends at a deadline, even if this process is killed,
 * paused or overloaded.
 *
 * @module
 */
import { type ChildProcess, spawn } from "node:child_process";
import { constants } from "node:os";
import process from "node:process";
import { Writable } from "node:stream";
import {
  type Family,
  FUNCTIONS,
  killAll,
  signalSession,
} from "./descendants.ts";

/**
 * Shell script that reads a line from file descriptor 3 and then execs the
 * command `$@`. If this process ends before it writes the line, the command
 * never starts.
 */
const GATE = 'read -r _ <&3 || exit 1; exec "$@" 3<&-';

/**
 * Shell script that ends the processes of the {@linkcode Family} `$1 $2`: it
 * sends SIGTERM and, after `$3` seconds, SIGKILL. Each line of standard input
 * contains the number of seconds until SIGTERM. A new line replaces the
 * previous one. At the end of standard input, the script ends the processes at
 * once.
 *
 * A replaced timer is only flagged, and exits when its `sleep` does. Killing it
 * would reparent the `sleep` to PID 1, which in a container is this process and
 * cannot reap orphans.
 *
 * The script has its own process group. `kill 0` ends it with all its timers.
 */
const GUARD = `${FUNCTIONS}
grace=$3
end() {
  send TERM &
  sleep "$grace"
  sweep
  kill -s KILL 0
}
while read -r seconds; do
  if [ -n "$timer" ]; then kill -s USR1 "$timer"; fi
  (trap exit USR1; sleep "$seconds"; end) &
  timer=$!
done
end
`;

/**
 * The environment of this process. The copy is made when the program starts,
 * because `main.ts` changes a variable for its own requests.
 */
const environment = { ...process.env };

/** Options of {@linkcode GuardedProcess}. */
export interface GuardedProcessOptions {
  /** Additional environment variables of the command. */
  readonly env: Readonly<Record<string, string>>;
  /**
   * Time at which the command gets SIGTERM, see {@linkcode performance.now}.
   */
  readonly deadline: number;
  /** Time between SIGTERM and SIGKILL, in milliseconds. */
  readonly graceMs: number;
}

/**
 * A command in its own session. It inherits this process's standard streams.
 */
export class GuardedProcess {
  /**
   * Resolves with the exit code of the command, when it has ended and the
   * processes that it has left behind have been killed. If a signal ended the
   * command, the code is 128 plus the number of the signal. Rejects if the
   * system has no shell.
   */
  readonly ended: Promise<number>;
  /** False if the deadline passed before the command could start. */
  readonly hasStarted: boolean;
  readonly #command: ChildProcess;
  /** The process that ends the command at the deadline. */
  readonly #guard: ChildProcess;
  readonly #family: Family;
  /** Resolves when all signals so far have been sent, in their order. */
  #signals: Promise<void> = Promise.resolve();
  #deadline = Infinity;
  #hasEnded = false;

  /** Starts a command, unless the deadline has passed. */
  constructor(command: readonly string[], options: GuardedProcessOptions) {
    const { deadline, env, graceMs } = options;
    // The marker is unique, so that a nested `kv lock` does not overwrite it.
    const marker = `BALSA_LOCK_RUN_${crypto.randomUUID().replaceAll("-", "")}`;
    this.#command = spawn("sh", ["-c", GATE, "sh", ...command], {
      detached: true,
      stdio: ["inherit", "inherit", "inherit", "pipe"],
      env: { ...environment, ...env, [marker]: "1" },
    });
    this.#family = [`${this.#command.pid}`, marker];
    this.ended = waitForExit(this.#command).finally(() => this.#end());
    const args = [...this.#family, formatSeconds(graceMs)];
    this.#guard = spawn("sh", ["-c", GUARD, "sh", ...args], {
      detached: true,
      stdio: ["pipe", "ignore", "ignore"],
    });
    const abandon = () => {
      if (!this.#hasEnded) kill(this.#command, "SIGKILL");
    };
    this.#guard.on("error", abandon).on("exit", abandon);
    this.#guard.stdin?.on("error", () => {});
    this.#setDeadline(deadline);
    const gate = this.#command.stdio[3];
    if (gate instanceof Writable) gate.on("error", () => {});
    // This process may have been suspended since the caller set the deadline.
    this.hasStarted = !this.isLate;
    if (gate instanceof Writable) gate.end(this.hasStarted ? "\n" : "");
  }

  /** True if the deadline has passed. */
  get isLate(): boolean {
    return performance.now() >= this.#deadline;
  }

  /** Postpones the deadline, unless it has already passed. */
  extend(deadline: number): void {
    if (deadline > this.#deadline && !this.isLate) this.#setDeadline(deadline);
  }

  /** Ends the command: SIGTERM now, SIGKILL after the grace period. */
  stop(): void {
    if (!this.isLate) this.#setDeadline(performance.now());
  }

  /** Sends a signal to all processes in the session of the command. */
  signal(signal: NodeJS.Signals): void {
    this.#signals = this.#signals.then(async () => {
      if (!this.#hasEnded) await signalSession(this.#family, signal);
    });
  }

  #setDeadline(deadline: number): void {
    this.#deadline = deadline;
    const ms = Math.max(0, deadline - performance.now());
    this.#guard.stdin?.write(`${formatSeconds(ms)}\n`);
  }

  /** Kills the guard and any processes that outlived the command. */
  async #end(): Promise<void> {
    this.#hasEnded = true;
    if (this.#command.pid !== undefined) await killAll(this.#family);
    kill(this.#guard, "SIGKILL");
  }
}

/** Sends a signal to the process group of a child. */
function kill({ pid }: ChildProcess, signal: NodeJS.Signals): void {
  if (pid === undefined) return;
  try {
    process.kill(-pid, signal);
  } catch {
    // The group has ended.
  }
}

function waitForExit(child: ChildProcess): Promise<number> {
  return new Promise((resolve, reject) => {
    child.on("error", reject);
    child.on("exit", (code, signal) => {
      resolve(code ?? 128 + (signal === null ? 0 : constants.signals[signal]));
    });
  });
}

/** Formats milliseconds as an argument of `sleep`. */
function formatSeconds(ms: number): string {
  return (ms / 1_000).toFixed(3);
}
