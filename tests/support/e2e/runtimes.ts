/** Commands that run a script on Deno, Bun or Node, for tests that run on Deno. */
import process from "node:process";
import { findBun } from "../../../tools/programs.ts";
import type { Command } from "./process.ts";

export const RUNTIMES = ["deno", "bun", "node"] as const;
export type Runtime = typeof RUNTIMES[number];

/** Installs the runtime if necessary. */
export function commandFor(runtime: Runtime, ...args: string[]): Command {
  if (runtime === "deno") return [process.execPath, "run", "-A", ...args];
  if (runtime === "node") return ["node", ...args];
  return [findBun(), ...args];
}
