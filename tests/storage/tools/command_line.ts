/** Runs the commands of `balsa` in this process. */
import { runTool } from "@balsa/raft/tools";

/** The exit code and output of a command. */
export interface Ran {
  readonly code: number;
  readonly out: string;
  readonly err: string;
}

/** Runs a command. */
export function balsa(...args: string[]): Promise<Ran> {
  return balsaOn(undefined, args);
}

/**
 * Runs a command. `bar` receives the text of the progress bar, as a terminal
 * would.
 */
export async function balsaOn(
  bar: ((text: string) => void) | undefined,
  args: readonly string[],
): Promise<Ran> {
  const out: string[] = [];
  const err: string[] = [];
  const code = await runTool(args, {
    bar,
    out: (line) => {
      out.push(line);
      return Promise.resolve();
    },
    err: (line) => void err.push(line),
  });
  return { code, out: out.join("\n"), err: err.join("\n") };
}
