/**
 * Makes a suggested command reach the same cluster and group as the command that
 * prints it.
 *
 * @module
 */
import { completeCommands } from "../util/quote_words.ts";
import type { Invocation } from "./command.ts";

/** Environment variables need no repeating, because the shell still has them. */
const REPEATED = ["group", "endpoint", "token-file", "ca", "cert", "cert-key"];

/** Adds the flags of `call` to the commands in a message that accept them. */
export function repeatFlags(
  { flags, program }: Pick<Invocation, "flags" | "program">,
  message: string,
): string {
  const sections = Object.values(program.sections);
  const commands = new Map(sections.flatMap((one) => Object.entries(one)));
  return completeCommands(message, ([first = "", second]) => {
    const command = commands.get(`${first} ${second}`) ?? commands.get(first);
    const accepted = command?.flags.map(({ name }) => name) ?? [];
    return Object.fromEntries(
      REPEATED.filter((name) => accepted.includes(name))
        .map((name) => [name, flags.get(name)]),
    );
  });
}
