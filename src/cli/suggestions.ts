/**
 * Makes a suggested command reach the same cluster and group as the command that
 * prints it.
 *
 * @module
 */
import { completeCommands, type Flags } from "../util/quote_words.ts";

/** The part of an `Invocation` that a suggestion depends on. */
interface PrintingCall {
  readonly flags: { get(name: string): Flags[string] };
  readonly program: { readonly sections: Readonly<Record<string, Commands>> };
}

type Commands = Readonly<
  Record<string, { readonly flags: readonly { readonly name: string }[] }>
>;

/** Environment variables need no repeating, because the shell still has them. */
const REPEATED = ["group", "endpoint", "token-file", "ca", "cert", "cert-key"];

/** Adds the flags of `call` to the commands in a message that accept them. */
export function repeatFlags(
  { flags, program }: PrintingCall,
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
