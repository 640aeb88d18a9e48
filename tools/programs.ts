/**
 * Builds programs for other runtimes. The caller must run on Deno in the root of
 * the repository.
 *
 * @module
 */
import { spawnSync } from "node:child_process";
import process from "node:process";

/**
 * Returns the path of the Bun executable. If npx started Bun, killing npx would
 * not kill Bun.
 */
export function findBun(): string {
  const script = "console.log(process.execPath)";
  return run("npx", ["-y", "bun@1.4.5", "-e", script]).trim();
}

/** Runs `deno bundle` with these arguments. */
export function bundle(...args: readonly string[]): void {
  run(process.execPath, ["bundle", "--quiet", "--platform=deno", ...args]);
}

/** Compiles a bundle into an executable, like `deno task build:bun`. */
export function compile(bundle: string, executable: string): void {
  const files = [bundle, "--outfile", executable];
  run(findBun(), ["build", "--compile", "--minify", ...files]);
}

/**
 * Runs a command and returns its output.
 *
 * @throws {Error} If the command fails.
 */
export function run(command: string, args: readonly string[]): string {
  const { status, stdout, stderr, error } = spawnSync(command, [...args], {
    encoding: "utf8",
  });
  if (status === 0) return stdout;
  throw new Error(
    `Cannot build a program: ${command} ended with ${status}: ${
      error?.message ?? stderr
    }`,
  );
}
