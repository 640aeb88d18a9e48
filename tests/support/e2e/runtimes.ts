/** Commands that run a script on Deno, Bun or Node, for tests that run on Deno. */
import process from "node:process";
import { findBun, findNode24 } from "../../../tools/programs.ts";
import type { Command } from "./process.ts";

export const RUNTIMES = ["deno", "bun", "node"] as const;
/** The system's Node may be too old for the SQLite machine. */
export const SQLITE_RUNTIMES = ["deno", "bun", "node24"] as const;
export type Runtime = typeof RUNTIMES[number] | "node24";

/** Installs the runtime if necessary. */
export function commandFor(runtime: Runtime, ...args: string[]): Command {
  if (runtime === "deno") return [process.execPath, "run", "-A", ...args];
  if (runtime === "node") return ["node", ...args];
  if (runtime === "node24") return [findNode24(), ...args];
  return [findBun(), ...args];
}
