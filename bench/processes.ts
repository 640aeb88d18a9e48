/**
 * Starts and stops the processes of a benchmark on the chosen runtime, and
 * reads their output.
 *
 * @module
 */
import { type ChildProcess, spawn } from "node:child_process";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import process from "node:process";
import { createInterface } from "node:readline";
import { fileURLToPath } from "node:url";
import { bundle, bundleOf, compile, findBun, run } from "../tools/programs.ts";

/** The runtimes. `exe` compiles each server, and runs the benchmarks on Bun. */
export const RUNTIMES = ["deno", "bun", "node", "exe"] as const;
/** Name of a runtime. */
export type RuntimeName = typeof RUNTIMES[number];

/** The benchmarks, the key-value example and the etcd server. */
export type ProgramName = "bench" | "kv" | "etcd";

/** Describes how to start programs on a runtime. */
export interface Runtime {
  readonly name: RuntimeName;
  readonly version: string;
  /** The command that starts each program, without the program's arguments. */
  readonly programs: Readonly<Record<ProgramName, readonly string[]>>;
}

const ROOT = fileURLToPath(new URL("..", import.meta.url));
const SOURCES: Readonly<Record<ProgramName, string>> = {
  bench: join(ROOT, "bench/entry.ts"),
  kv: join(ROOT, "examples/kv/main.ts"),
  etcd: join(ROOT, "contrib/etcd/main.ts"),
};

/**
 * Finds a runtime. If it cannot run TypeScript, bundles the programs into
 * `directory`.
 */
export function prepareRuntime(name: RuntimeName, directory: string): Runtime {
  if (name === "deno") return denoRuntime();
  const command = name === "node" ? "node" : findBun();
  const bundled = (program: ProgramName) => {
    const file = join(directory, `${program}.mjs`);
    bundle("-o", file, SOURCES[program]);
    return file;
  };
  const server = (program: ProgramName) => {
    if (name !== "exe") return [command, bundled(program)];
    const executable = join(directory, program);
    compile(bundled(program), executable);
    return [executable];
  };
  return {
    name,
    version: run(command, ["--version"]).trim().replace(/^v/, ""),
    programs: {
      bench: [command, "--expose-gc", bundled("bench")],
      kv: server("kv"),
      etcd: server("etcd"),
    },
  };
}

/** Returns a runtime that runs a bundle of `source` instead of `entry.ts`. */
export function withEntry(
  runtime: Runtime,
  source: string,
): Runtime {
  const bench = runtime.programs.bench.with(-1, bundleOf(source));
  return { ...runtime, programs: { ...runtime.programs, bench } };
}

/** Returns the runtime of this process. */
export function denoRuntime(): Runtime {
  const deno = [process.execPath, "run", "-A"];
  return {
    name: "deno",
    version: process.versions["deno"] ?? "unknown",
    programs: {
      bench: [...deno, "--v8-flags=--expose-gc", SOURCES.bench],
      kv: [...deno, SOURCES.kv],
      etcd: [...deno, SOURCES.etcd],
    },
  };
}

/** Number of lines that are kept from a process's standard error. */
const MAX_KEPT_LINES = 20;

/** A running process and its output lines. */
export class Child {
  readonly #process: ChildProcess;
  readonly #name: string;
  /**
   * The latest lines of standard error. They are shown if the process fails.
   */
  readonly #errors: string[] = [];
  readonly #lines: AsyncIterator<string>;
  readonly #exited: Promise<void>;

  /** Starts a command. `name` is for messages, and `killSignal` for `killAll`. */
  constructor(
    name: string,
    [file = "", ...args]: readonly string[],
    killSignal: NodeJS.Signals = "SIGKILL",
  ) {
    this.#name = name;
    const child = spawn(file, args, { cwd: ROOT });
    // If the process has ended, `line` reports it.
    child.stdin.on("error", () => {});
    this.#process = child;
    children.set(child, killSignal);
    this.#exited = new Promise((resolve) => {
      child.once("close", () => {
        children.delete(child);
        resolve();
      });
    });
    const lines = createInterface({ input: child.stdout });
    this.#lines = lines[Symbol.asyncIterator]();
    createInterface({ input: child.stderr }).on("line", (line) => {
      this.#errors.push(line);
      if (this.#errors.length > MAX_KEPT_LINES) this.#errors.shift();
    });
  }

  /** Process id, for measuring CPU time. */
  get pid(): number {
    return this.#process.pid ?? this.#fail("it has no process id");
  }

  /** @throws {Error} With the process's last messages, if it has ended. */
  assertRunning(): void {
    if (!children.has(this.#process)) this.#fail("it has ended");
  }

  /**
   * Waits for a line that starts with `word` and returns the rest of the line.
   */
  async line(word: string): Promise<string> {
    for (;;) {
      const { value, done } = await this.#lines.next();
      if (done) return this.#fail(`it ended without a line "${word}"`);
      if (value.startsWith(`${word} `)) return value.slice(word.length + 1);
    }
  }

  /** Sends a line of JSON to the process, and returns its reply. */
  async ask(request: unknown): Promise<unknown> {
    this.#process.stdin?.write(`${JSON.stringify(request)}\n`);
    return JSON.parse(await this.line("reply"));
  }

  /** Waits for the result of the process, and stops it. */
  async result(): Promise<unknown> {
    const result = await this.line("result");
    await this.stop();
    return JSON.parse(result);
  }

  /** Stops the process with a signal, and after 5 s with SIGKILL. */
  async stop(first: NodeJS.Signals = "SIGTERM"): Promise<void> {
    signal(this.#process, first);
    // A paused process does not handle signals.
    signal(this.#process, "SIGCONT");
    const timer = setTimeout(() => signal(this.#process, "SIGKILL"), 5_000);
    await this.#exited;
    clearTimeout(timer);
  }

  #fail(problem: string): never {
    const said = this.#errors.map((line) => `\n  ${line}`).join("");
    throw new Error(`Cannot run ${this.#name}: ${problem}${said}`);
  }
}

const children = new Map<ChildProcess, NodeJS.Signals>();

/** Kills all processes that are still running. */
export function killAll(): void {
  for (const [child, name] of children) signal(child, name);
}

/** Returns the resident memory of a process on Linux. */
export function readResidentBytes(pid: number): number {
  const status = readFileSync(`/proc/${pid}/status`, "utf8");
  return Number(/^VmRSS:\s+(\d+) kB/m.exec(status)?.[1]) * 1_024;
}

/**
 * Sends a signal to a process, if it is still running. On Deno, the method
 * `kill` of a child process sends only one signal.
 */
function signal({ pid }: ChildProcess, name: NodeJS.Signals): void {
  if (pid === undefined) return;
  try {
    process.kill(pid, name);
  } catch {
    // The process has ended.
  }
}

/** Starts a benchmark command. */
export function startBench(
  runtime: Runtime,
  command: string,
  options: unknown,
): Child {
  return new Child(`"${command}" on ${runtime.name}`, [
    ...runtime.programs.bench,
    command,
    JSON.stringify(options),
  ]);
}
