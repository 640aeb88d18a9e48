/**
 * Formats commands that an operator may paste into a POSIX shell.
 *
 * @module
 */
import { escapeControls } from "./log.ts";

/** Values by flag name. `true` is a switch, and a list repeats the flag. */
export type Flags = Readonly<
  Record<string, string | boolean | readonly string[] | undefined>
>;

export function quoteWords(words: readonly string[]): string {
  return words.map((word) => {
    // zsh expands a leading equals sign.
    if (/^(?!=)[\w.:=/,-]+$/.test(word)) return word;
    // Only $'…' decodes the escapes of control characters. A backtick is escaped
    // too, because it would end the command within a message.
    const escape = (text: string) =>
      escapeControls(text).replaceAll("`", "\\x60");
    return escape(word) === word
      ? `'${word.replaceAll("'", `'\\''`)}'`
      : `$'${escape(word.replace(/['\\]/g, "\\$&"))}'`;
  }).join(" ");
}

/**
 * Returns a `balsa` command. One that acts on a group must have the flag `group`,
 * because the default group depends on the admin app.
 */
export function formatCommandLine(
  command: string,
  operands: readonly string[] = [],
  flags: Flags = {},
): string {
  const words = operands.some((one) => one.startsWith("-"))
    ? [...toWords(flags), "--", ...operands]
    : [...operands, ...toWords(flags)];
  return `balsa ${command} ${quoteWords(words)}`.trimEnd();
}

/** Returns a `balsa` command in backticks, for use within a message. */
export function formatCommand(
  command: string,
  operands?: readonly string[],
  flags?: Flags,
): string {
  return `\`${formatCommandLine(command, operands, flags)}\``;
}

/** With `=`, a value that starts with a dash cannot be taken for a flag. */
function toWords(flags: Flags): string[] {
  return Object.entries(flags).flatMap(([name, value = false]) =>
    typeof value === "boolean"
      ? value ? [`--${name}`] : []
      : [value].flat().map((one) => `--${name}=${one}`)
  );
}
