/**
 * Formats commands that an operator may paste into a POSIX shell.
 *
 * @module
 */
import { escapeControls } from "./log.ts";

export function quoteWords(words: readonly string[]): string {
  return words.map((word) => {
    if (/^[\w.:=-]+$/.test(word)) return word;
    // Control characters are printed as escapes, which only $'…' decodes.
    return escapeControls(word) === word
      ? `'${word.replaceAll("'", `'\\''`)}'`
      : `$'${escapeControls(word.replace(/['\\]/g, "\\$&"))}'`;
  }).join(" ");
}

/**
 * Returns a `balsa` command for a message. It always names the group, because
 * the default group depends on the admin app.
 */
export function formatCommand(
  group: string,
  command: string,
  operand: string,
  ...flags: string[]
): string {
  flags.push(`--group=${group}`);
  const words = operand.startsWith("-")
    ? [...flags, "--", operand]
    : [operand, ...flags];
  return `\`balsa ${command} ${quoteWords(words)}\``;
}
