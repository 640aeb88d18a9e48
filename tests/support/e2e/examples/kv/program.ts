/**
 * Builds and starts the key-value example.
 *
 * @module
 */
import { join } from "node:path";
import process from "node:process";
import {
  bundle,
  bundleOf,
  executableOf,
} from "../../../../../tools/programs.ts";
import { extractCommit } from "../../../history.ts";
import {
  type Command,
  type ProcessOptions,
  TestProcess,
} from "../../process.ts";
import { commandFor, type Runtime, RUNTIMES } from "../../runtimes.ts";

/** The server runs as a bundle on a runtime, or as a compiled executable. */
export type Form = typeof RUNTIMES[number] | "exe";

/** The HTTP servers that the example can use. */
export const LISTENERS = [
  { name: "Deno.serve", runtime: "deno", flags: [] },
  { name: "Bun.serve", runtime: "bun", flags: [] },
  { name: "node:http", runtime: "node", flags: [] },
  { name: "--node-http on Deno", runtime: "deno", flags: ["--node-http"] },
] as const;

const SOURCE = "examples/kv/main.ts";
const bundles = new Map<string, string>();

export function isForm(text: string): text is Form {
  return [...RUNTIMES, "exe"].includes(text);
}

/** Without a form, the server runs on the same runtime as the test. */
export function buildProgram(form?: Form): Command {
  return bundleProgram(SOURCE, form);
}

/** Like {@linkcode buildProgram}, for any program. */
export function bundleProgram(source: string, form?: Form): Command {
  if (form === "exe") return [executableOf(source)];
  const file = bundles.get(source) ?? bundleOf(source);
  bundles.set(source, file);
  return form !== undefined || "Deno" in globalThis
    ? commandFor(form ?? "deno", file)
    : [process.execPath, file];
}

/** Builds the server of an earlier commit of this repository. */
export function buildRelease(runtime: Runtime, commit: string): Command {
  const root = extractCommit(commit);
  const [source, file] = [join(root, SOURCE), join(root, "dist/kv.mjs")];
  if (runtime === "deno") return commandFor(runtime, source);
  bundle("-o", file, source);
  return commandFor(runtime, file);
}

/**
 * Runs `kv` with these arguments. A server stops without a drain period, and
 * accepts admin requests even if it has no token.
 */
export function startKv(
  args: readonly string[],
  options: ProcessOptions = {},
): TestProcess {
  const insecure = args[0] === "serve" && { BALSA_INSECURE: "true" };
  const env = { BALSA_DRAIN: "0", ...insecure, ...options.env };
  return new TestProcess([...buildProgram(), ...args], { ...options, env });
}
