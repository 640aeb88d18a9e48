/**
 * Finds the command that re-executes this program, which the launcher uses to
 * start members. The program may run from source, a bundle or an executable.
 *
 * @module
 */
import process from "node:process";

/** The command that starts this program, without the program's arguments. */
export interface SelfCommand {
  readonly executable: string;
  /** Arguments that come before the program's own arguments. */
  readonly args: readonly string[];
}

/** Directory where `bun build --compile` mounts the files in an executable. */
const EMBEDDED = /^(\/\$bunfs\/|[A-Za-z]:[\\/]~BUN[\\/])/;

/** Returns the runtime and script, or just the compiled executable. */
export function selfCommand(): SelfCommand {
  const script = process.argv[1] ?? "";
  if ("Deno" in globalThis) return denoCommand();
  if (EMBEDDED.test(script)) return { executable: process.execPath, args: [] };
  return {
    executable: process.execPath,
    args: [...process.execArgv, script],
  };
}

function denoCommand(): SelfCommand {
  const executable = Deno.execPath();
  if (Deno.build.standalone) return { executable, args: [] };
  // Members need the same permissions as the launcher: network, files and
  // signals.
  return { executable, args: ["run", "-A", Deno.mainModule] };
}
