/**
 * Runs the KV server as a separate process for tests.
 *
 * @module
 */
import { type ChildProcess, spawn, spawnSync } from "node:child_process";
import { createServer } from "node:net";
import process from "node:process";
import { eachLine } from "../../../examples/kv/server/launcher.ts";
import { ownProgram, type Program } from "../chaos/program.ts";
import { freePorts } from "../../support/ports.ts";
import { sendSignal } from "../../support/processes.ts";
import { withTimeout } from "../../support/waiting.ts";

/** Exit status and output of a process. */
export interface Ended {
  readonly code: number | null;
  readonly signal: string | null;
  readonly out: string;
  readonly err: string;
}

const PATIENCE_MS = 30_000;

/** A running process of the program. */
export class ServerProcess {
  /** Resolves when the process ends, however long this takes. */
  readonly ended: Promise<Ended>;
  readonly #child: ChildProcess;
  readonly #lines: string[] = [];
  readonly #errors: string[] = [];
  /** Callbacks that are called after each new line and at the end. */
  #waiting: (() => void)[] = [];

  /**
   * Starts the program. A shell `script` can change the environment of the
   * program first. It must end with `exec "$@"`.
   */
  constructor(
    args: readonly string[],
    env: Record<string, string> = {},
    script = `exec "$@"`,
    program: Program = ownProgram(),
  ) {
    const command = [program.executable, ...program.args, ...args];
    const child = spawn("sh", ["-c", script, "sh", ...command], {
      stdio: ["pipe", "pipe", "pipe"],
      env: { ...process.env, NO_COLOR: "1", BALSA_DRAIN: "0", ...env },
    });
    this.#child = child;
    child.stdin.on("error", () => {});
    eachLine(child.stdout, (line) => this.#add(this.#lines, line));
    eachLine(child.stderr, (line) => this.#add(this.#errors, line));
    this.ended = new Promise((resolve) => {
      child.on("close", (code, signal) => {
        const out = this.#lines.join("\n");
        resolve({ code, signal, out, err: this.#errors.join("\n") });
        this.#wake();
      });
    });
  }

  /** Waits for a line on standard output that matches. */
  async line(pattern: RegExp): Promise<RegExpExecArray> {
    return await this.#match(this.#lines, pattern);
  }

  /** Waits for a line on standard error that matches. */
  async errorLine(pattern: RegExp): Promise<RegExpExecArray> {
    return await this.#match(this.#errors, pattern);
  }

  /** Waits until the process ends. */
  async end(): Promise<Ended> {
    return await withTimeout(this.ended, PATIENCE_MS, "see the process end");
  }

  /** Sends a signal and waits until the process ends. */
  async signal(signal: NodeJS.Signals): Promise<Ended> {
    this.send(signal);
    return await this.end();
  }

  /** Sends a signal. */
  send(signal: NodeJS.Signals): void {
    sendSignal(this.#child, signal);
  }

  /** Closes the standard input of the process. */
  closeStdin(): void {
    this.#child.stdin?.end();
  }

  async #match(
    lines: readonly string[],
    pattern: RegExp,
  ): Promise<RegExpExecArray> {
    return await withTimeout(
      this.#firstMatch(lines, pattern),
      PATIENCE_MS,
      `see ${pattern}`,
    );
  }

  async #firstMatch(
    lines: readonly string[],
    pattern: RegExp,
  ): Promise<RegExpExecArray> {
    let ended = false;
    this.ended.then(() => ended = true);
    for (let seen = 0;;) {
      for (; seen < lines.length; seen += 1) {
        const match = pattern.exec(lines[seen] ?? "");
        if (match !== null) return match;
      }
      if (ended) {
        throw new Error(
          `Cannot find ${pattern} in the output: the process ended\n${
            [...this.#lines, ...this.#errors].join("\n")
          }`,
        );
      }
      await new Promise<void>((resolve) => this.#waiting.push(resolve));
    }
  }

  #add(lines: string[], line: string): void {
    lines.push(line);
    this.#wake();
  }

  #wake(): void {
    const waiting = this.#waiting;
    this.#waiting = [];
    for (const resolve of waiting) resolve();
  }
}

/**
 * Returns a script that runs a program in a separate namespace for process ids,
 * as a container does. If the system does not allow this, the script runs the
 * program normally.
 */
export function containerScript(): string {
  const unshare = "unshare --pid --fork --kill-child --mount-proc";
  const wrapper = [unshare, `${unshare} --user --map-root-user`].find((it) =>
    spawnSync("sh", ["-c", `${it} true`]).status === 0
  );
  return `exec ${wrapper ?? ""} "$@"`;
}

/** Returns the first port of a range of `count` free ports. */
export async function freeRange(count: number): Promise<number> {
  for (;;) {
    const [first = 0, ...others] = await freePorts(count);
    if (others.every((port, at) => port === first + at + 1)) return first;
  }
}

/** Occupies a port until the returned function is called. */
export function occupy(port: number): Promise<() => Promise<void>> {
  return new Promise((resolve, reject) => {
    const server = createServer();
    server.once("error", reject);
    server.listen(port, "127.0.0.1", () => {
      resolve(() => new Promise((done) => server.close(() => done())));
    });
  });
}
