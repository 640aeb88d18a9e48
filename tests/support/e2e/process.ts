/**
 * Runs a program in the background and collects its output.
 *
 * @module
 */
import { type ChildProcessWithoutNullStreams, spawn } from "node:child_process";
import { EventEmitter, once } from "node:events";
import process from "node:process";
import type { Readable } from "node:stream";
import { sendSignal } from "../processes.ts";
import { withTimeout } from "../waiting.ts";

/** An executable and its arguments. */
export type Command = readonly string[];

export interface ProcessOptions {
  /** Added to the environment of the test. */
  readonly env?: Readonly<Record<string, string>> | undefined;
  readonly cwd?: string;
  /** A shell script that runs the command, as in `ulimit -n 9; exec "$@"`. */
  readonly script?: string | undefined;
}

/** Exit status and output of a process. */
export interface Ended {
  readonly code: number | null;
  readonly signal: string | null;
  readonly out: string;
  readonly err: string;
}

const TIMEOUT_MS = 60_000;

const running = new Set<TestProcess>();

function killAll(): void {
  for (const child of running) child.send("SIGKILL");
}

// `deno test` ends each file with `unload` instead of `exit`. Both listeners run
// before those that remove the temporary directories.
process.prependOnceListener("exit", killAll);
globalThis.addEventListener?.("unload", killAll, { capture: true });

/** A child process that is killed, at the latest, when this process exits. */
export class TestProcess {
  readonly command: Command;
  /** Unlike {@linkcode end}, has no timeout. */
  readonly ended: Promise<Ended>;
  readonly #child: ChildProcessWithoutNullStreams;
  readonly #lines: Record<"out" | "err", string[]> = { out: [], err: [] };
  readonly #events = new EventEmitter();

  constructor(command: Command, options: ProcessOptions = {}) {
    const { cwd, env, script = `exec "$@"` } = options;
    this.command = command;
    const child = this.#child = spawn("sh", ["-c", script, "sh", ...command], {
      cwd,
      env: { ...process.env, NO_COLOR: "1", ...env },
    });
    running.add(this);
    child.stdin.on("error", () => {});
    for (const stream of ["out", "err"] as const) {
      eachLine(child[`std${stream}`], (line) => {
        const isConsumed = this.#events.emit(stream, line) && stream === "out";
        if (!isConsumed) this.#lines[stream].push(line);
        this.#events.emit("change");
      });
    }
    this.ended = once(child, "close").then(([code, signal]) => {
      running.delete(this);
      this.#events.emit("change");
      const { err, out } = this.#lines;
      return { code, signal, out: out.join("\n"), err: err.join("\n") };
    });
  }

  get pid(): number {
    return this.#child.pid ?? NaN;
  }

  get isRunning(): boolean {
    return running.has(this);
  }

  /** A listener for standard output consumes its lines, so they are not kept. */
  onLine(stream: "out" | "err", listener: (line: string) => void): void {
    this.#events.on(stream, listener);
  }

  /** Waits for the first matching line, which may already have been printed. */
  line(
    pattern: RegExp,
    stream: "out" | "err" = "out",
  ): Promise<RegExpExecArray> {
    const match = this.#find(pattern, this.#lines[stream]);
    return withTimeout(match, TIMEOUT_MS, `see ${pattern}`);
  }

  /** Waits until the process ends. */
  end(): Promise<Ended> {
    return withTimeout(this.ended, TIMEOUT_MS, "see the process end");
  }

  /** Sends a signal and waits until the process ends. */
  signal(signal: NodeJS.Signals): Promise<Ended> {
    this.send(signal);
    return this.end();
  }

  send(signal: NodeJS.Signals): void {
    if (this.isRunning) sendSignal(this.#child, signal);
  }

  write(text: string): void {
    this.#child.stdin.write(text);
  }

  closeStdin(): void {
    this.#child.stdin.end();
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.signal("SIGKILL");
  }

  async #find(pattern: RegExp, lines: readonly string[]) {
    for (let seen = 0;; await once(this.#events, "change")) {
      while (seen < lines.length) {
        const match = pattern.exec(lines[seen++] ?? "");
        if (match !== null) return match;
      }
      if (this.isRunning) continue;
      const { code, err, out, signal } = await this.ended;
      const reason = `the process ended with ${signal ?? code}`;
      throw new Error(`Cannot see ${pattern}: ${reason}\n${out}\n${err}`);
    }
  }
}

/** Calls `take` for each line of a stream. */
function eachLine(stream: Readable, take: (line: string) => void): void {
  let rest = "";
  stream.setEncoding("utf8");
  stream.on("data", (text: string) => {
    const lines = (rest + text).split("\n");
    rest = lines.pop() ?? "";
    for (const line of lines) take(line);
  });
  stream.on("end", () => {
    if (rest !== "") take(rest);
  });
}
