/**
 * Messages with fields, which each reader formats in its own way: `balsa` names
 * its flags and completes suggested commands, and the dashboard omits paths.
 *
 * @module
 */
import type { Flags } from "./quote_words.ts";

/** A piece of a message, as plain data. */
export interface PhrasePart {
  /** What the library's errors and the log say. */
  readonly text: string;
  /** The option that the text names. */
  readonly option?: string | undefined;
  /** The arguments of `formatCommand` for the command that the text suggests. */
  readonly command?: readonly [string, readonly string[], Flags] | undefined;
  /** What read access shows instead of a text that may have a path. */
  readonly publicText?: string | undefined;
}

/** In a plain template, a phrase becomes its text and loses its fields. */
export class Phrase {
  readonly parts: readonly PhrasePart[];

  constructor(...parts: readonly PhrasePart[]) {
    this.parts = parts;
  }

  toString(): string {
    return this.parts.map(({ text }) => text).join("");
  }
}

export type Words = Phrase | string;
type Template = [texts: readonly string[], ...values: (Words | number)[]];

/** The key of a message's fields, which JSON and other threads do not get. */
const PHRASE = Symbol.for("@balsa/raft/phrase");

export function partsOf(words: Words | number): readonly PhrasePart[] {
  return typeof words === "object" ? words.parts : [{ text: `${words}` }];
}

/** Tags a template, so that it keeps the fields of its values. */
export function phrase(...[texts, ...values]: Template): Phrase {
  const all = texts.flatMap((text, at) => [text, values[at] ?? ""]);
  return new Phrase(...all.flatMap(partsOf).filter(({ text }) => text !== ""));
}

export function joinWords(all: readonly Words[], separator: string): Phrase {
  return phrase(all.map((_, at) => at === 0 ? "" : separator), ...all);
}

export function nameOption(
  option: string,
  text = `the option \`${option}\``,
): Phrase {
  return new Phrase({ text, option });
}

/** Marks a path, or the message of an error that may quote one. */
export function privately(text: string, publicText = "[see the log]"): Phrase {
  return new Phrase({ text, publicText });
}

/** Like {@linkcode phrase}, but returns the `message` of a problem. */
export function worded(...template: Template): { readonly message: string } {
  const words = phrase(...template);
  return { message: `${words}`, ...{ [PHRASE]: words } };
}

/** Adds the fields of its message to an error. */
export function withPhrase<E extends Error>(error: E, words: Words): E {
  return Object.defineProperty(error, PHRASE, { value: words });
}

/** Creates an error whose message has fields. */
export function phraseError<E extends Error>(
  Class: new (message: string) => E,
  words: Words,
): E {
  return withPhrase(new Class(`${words}`), words);
}

/** Returns the message of an error or a problem, with its fields. */
export function phraseOf(holder: { readonly message: string }): Words {
  return Reflect.get(holder, PHRASE) ?? holder.message;
}

/** Returns the `problem` of a machine's versions, with its fields. */
export function phraseRefusal(
  versions: { readonly problem?: string | undefined } | null,
): Words {
  return phraseOf({ ...versions, message: versions?.problem ?? "" });
}
