/**
 * Shell completion with `@bomb.sh/tab`. The shell script calls
 * `PROGRAM complete -- WORD…` on each press of the tab key.
 *
 * @module
 */
import { type Complete, RootCommand, ShellCompDirective } from "@bomb.sh/tab";
import { argumentSpecs, type Commands } from "./command.ts";
import { parseChoices } from "./forms.ts";

export function completionScript(name: string, shell: string): string {
  return printedBy(() => new RootCommand().setup(name, name, shell)).join("\n")
    // Let bash fall back to paths. Drop `readonly`, so that several completion
    // scripts can be loaded.
    .replace(/^complete -F/m, "complete -o default -F")
    .replace(/^readonly /gm, "");
}

/**
 * Returns the words that may replace the last of `words`, in the format of the
 * scripts. If there are none, the shell completes paths.
 */
export function completions(
  commands: Commands,
  words: readonly string[],
): string {
  const root = new RootCommand();
  for (const [name, command] of Object.entries(commands)) {
    // The library completes `row set` only if `row` is registered too.
    const [family = ""] = name.split(" ");
    if (!root.commands.has(family)) root.command(family, "");
    const completed = root.command(name, command.help);
    for (const { help, name, value } of command.flags) {
      completed.option(name, help, value === undefined ? value : offer(value));
    }
    for (const { placeholder, repeats } of argumentSpecs(command)) {
      completed.argument(placeholder, offer(placeholder), repeats);
    }
  }
  const lines = printedBy(() => root.parse([...words]));
  // The last line is a directive that turns off path completion, so keep it
  // only if there are suggestions.
  if (lines.length > 1) return lines.join("\n");
  return `:${ShellCompDirective.ShellCompDirectiveDefault}`;
}

function offer(placeholder: string): (complete: Complete) => void {
  return (complete) => {
    for (const choice of parseChoices(placeholder)) complete(choice, "");
  };
}

/** Collects the output of the library, which can only print to the console. */
function printedBy(run: () => void): string[] {
  const lines: string[] = [];
  // deno-lint-ignore balsa/no-console-in-library -- to keep the lines off the console
  const printer = console;
  const { log } = printer;
  printer.log = (line: string) => lines.push(line);
  try {
    run();
  } finally {
    printer.log = log;
  }
  return lines;
}
