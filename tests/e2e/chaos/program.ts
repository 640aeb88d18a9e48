/**
 * Builds the key-value server and returns the command that starts it.
 *
 * @module
 */
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import process from "node:process";
import {
  bundle,
  bundleOf,
  compile,
  findBun,
  run,
} from "../../../tools/programs.ts";

/**
 * How the server runs: from source on Deno, as a bundle on Bun or Node, or
 * compiled.
 */
export type Form = "deno" | "bun" | "node" | "exe";

/** The command that starts the server, without the server's arguments. */
export interface Program {
  readonly executable: string;
  readonly args: readonly string[];
}

const SOURCE = "examples/kv/main.ts";
const BUNDLE = "dist/kv.mjs";
const EXECUTABLE = "dist/kv";

/** Returns true if `text` is a {@linkcode Form}. */
export function isForm(text: string): text is Form {
  return ["deno", "bun", "node", "exe"].includes(text);
}

/**
 * Returns the program in the given form, and builds it if necessary. The caller
 * must run on Deno in the root of the repository.
 *
 * @param root Directory of the sources, if they are from another release. Not
 * possible for `exe`.
 */
export function buildProgram(form: Form, root = ""): Program {
  const deno = process.execPath;
  const source = join(root, SOURCE);
  const file = join(root, BUNDLE);
  if (form === "deno") return { executable: deno, args: ["run", "-A", source] };
  bundle("-o", file, source);
  if (form === "node") return { executable: "node", args: [file] };
  if (form === "bun") return { executable: findBun(), args: [file] };
  compile(BUNDLE, EXECUTABLE);
  return { executable: `./${EXECUTABLE}`, args: [] };
}

/**
 * Builds the program of an earlier release.
 *
 * @param commit A commit of this repository, as git names it.
 */
export function buildRelease(form: Form, commit: string): Program {
  const root = mkdtempSync(join(tmpdir(), "balsa-release-"));
  process.on("exit", () => rmSync(root, { recursive: true, force: true }));
  run("sh", ["-c", 'git archive "$1" | tar x -C "$2"', "sh", commit, root]);
  return buildProgram(form, root);
}

/** Returns the program on the current runtime. */
export function ownProgram(): Program {
  const entry = bundleOf(SOURCE);
  const args = "Deno" in globalThis ? ["run", "-A", entry] : [entry];
  return { executable: process.execPath, args };
}
