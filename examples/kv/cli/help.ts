/**
 * The help of the program and of each command.
 *
 * @module
 */
import type { Commands } from "./client_command.ts";
import { describeFlags, type FlagSpec, usage } from "../config/flags.ts";

/**
 * Returns the help of a command, or of all commands that begin with this word,
 * such as `lease`. Without a name, returns the overview.
 *
 * @throws {ExitError} Code 2, if there is no such command.
 */
export function helpFor(
  name: string,
  sections: Readonly<Record<string, Commands>>,
): string {
  if (name === "") return overview(sections);
  const found = Object.values(sections).flatMap((commands) =>
    Object.entries(commands)
  ).filter(([each]) => each === name || each.startsWith(`${name} `));
  if (found.length === 0) throw usage(`Cannot find "${name}": unknown command`);
  const flags = new Map<string, FlagSpec>();
  for (const [, command] of found) {
    for (const flag of command.flags) flags.set(flag.name, flag);
  }
  const examples = found.flatMap(([each, command]) =>
    command.examples.map((example) => `  kv ${each} ${example}`.trimEnd())
  );
  return [
    describeCommands(Object.fromEntries(found), "kv "),
    `Examples:\n${examples.join("\n")}`,
    ...(flags.size === 0
      ? []
      : [`Flags:\n${describeFlags([...flags.values()])}`]),
    ...found.flatMap(([, { notes }]) => notes ?? []),
  ].join("\n\n");
}

function overview(sections: Readonly<Record<string, Commands>>): string {
  return `A replicated key-value store, and the client for it.
Usage: kv COMMAND [ARGUMENTS] [FLAGS]

${
    Object.entries(sections).map(([title, commands]) =>
      `${title}:\n${describeCommands(commands, "")}`
    ).join("\n")
  }

kv help COMMAND prints the flags of a command, and examples.`;
}

/** Formats the commands, one on each line. */
function describeCommands(commands: Commands, program: string): string {
  const heads = Object.entries(commands).map(([name, { help, takes }]) =>
    [`  ${program}${name} ${takes}`, help] as const
  );
  const width = Math.max(...heads.map(([head]) => head.length), 26);
  return heads.map(([head, help]) => `${head.padEnd(width)}  ${help}`)
    .join("\n");
}
