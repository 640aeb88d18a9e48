/**
 * Suggests commands, and formats them for an operator. A member cannot do that,
 * because it does not know how the operator reaches it.
 *
 * @module
 */
import { partsOf, Phrase, type Words } from "./phrase.ts";
import { type Flags, formatCommand } from "./quote_words.ts";

/** The command that prints a message. */
export interface Reader {
  /** The flags with which it has reached the cluster and the group. */
  readonly flags: Flags;
  /** The names of all flags that it accepts. */
  readonly accepted: readonly string[];
}

/** Suggests a command for the cluster that reports the message. */
export function suggest(
  name: string,
  operands: readonly string[] = [],
  flags: Flags = {},
): Phrase {
  const command = [name, operands, flags] as const;
  return new Phrase({ text: formatCommand(...command), command });
}

/** A command keeps its own flags, and gets those of the reader that it lacks. */
export function formatFor(reader: Reader | undefined, words: Words): string {
  if (reader === undefined) return `${words}`;
  return partsOf(words).map(({ command, option = "", text }) => {
    const flag = option.replace(/[A-Z]/g, "-$&").toLowerCase();
    if (!command) return reader.accepted.includes(flag) ? `--${flag}` : text;
    const [name, operands, own] = command;
    const all = { ...own, ...reader.flags, ...own };
    // These commands name their group in an operand.
    if (name.startsWith("groups")) delete all.group;
    return formatCommand(name, operands, all);
  }).join("");
}
