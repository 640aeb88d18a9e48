/**
 * Parses the arguments of a command.
 *
 * @module
 */
import { parseArgs } from "node:util";
import type { MemberAddress } from "../../../src/core/types.ts";
import { messageOf } from "../../../src/contracts/errors.ts";
import { UsageError } from "./io.ts";

/** The flags of a command, in the format of `parseArgs`. */
export type FlagSpecs = Readonly<
  Record<string, { type: "string" | "boolean"; multiple?: boolean }>
>;

/** The parsed arguments of a command. */
export class Arguments {
  readonly #values: Readonly<Record<string, unknown>>;
  readonly #command: string;
  /** The arguments that are not flags. */
  readonly positionals: readonly string[];

  /**
   * @throws {UsageError} If a flag is unknown or has no value, if the number
   *   of other arguments is wrong, or if an argument is empty. An empty path
   *   would mean the working directory.
   */
  constructor(
    command: string,
    args: readonly string[],
    spec: { readonly flags: FlagSpecs; readonly takes: readonly string[] },
  ) {
    const { flags, takes } = spec;
    this.#command = command;
    try {
      const parsed = parseArgs({
        args: [...args],
        options: { ...flags, json: { type: "boolean" } },
        allowPositionals: true,
        strict: true,
      });
      this.#values = parsed.values;
      this.positionals = parsed.positionals;
    } catch (error) {
      throw new UsageError(`Cannot ${command}: ${messageOf(error)}`);
    }
    if (this.positionals.length !== takes.length) {
      throw new UsageError(
        `Cannot ${command}: ${this.positionals.length} arguments given, expected ${
          takes.join(" ")
        }`,
      );
    }
    if (this.positionals.includes("")) {
      throw new UsageError(
        `Cannot ${command}: an argument is empty, expected ${takes.join(" ")}`,
      );
    }
    for (const [name, value] of Object.entries(this.#values)) {
      if (![value].flat().includes("")) continue;
      throw new UsageError(`Cannot ${command}: --${name} is empty`);
    }
  }

  /** Returns true if a flag without a value is set. */
  has(name: string): boolean {
    return this.#values[name] === true;
  }

  /** Returns the value of a flag. */
  text(name: string): string | undefined {
    const value = this.#values[name];
    return typeof value === "string" ? value : undefined;
  }

  /** @throws {UsageError} If the flag is missing. */
  required(name: string): string {
    return this.text(name) ?? this.#missing(name);
  }

  /** Returns all values of a flag that may be repeated. */
  texts(name: string): readonly string[] {
    const value = this.#values[name];
    return Array.isArray(value) ? value.map(String) : [];
  }

  /** @throws {UsageError} If the value is not a positive integer. */
  integer(name: string): number | undefined {
    const text = this.text(name);
    return text === undefined ? undefined : integerOf(name, text);
  }

  /** @throws {UsageError} If a value is not a positive integer. */
  integers(name: string): readonly number[] {
    return this.texts(name).map((text) => integerOf(name, text));
  }

  /** @throws {UsageError} If the flag is missing or not a positive integer. */
  requiredInteger(name: string): number {
    return this.integer(name) ?? this.#missing(name);
  }

  #missing(name: string): never {
    throw new UsageError(`Cannot ${this.#command}: --${name} is missing`);
  }
}

/**
 * Parses members in the form `ID=HOST:PORT,…`.
 *
 * @throws {UsageError} If the text has another form.
 */
export function membersOf(name: string, text: string): MemberAddress[] {
  return text.split(",").map((item) => {
    const match = /^([1-9]\d{0,14})=(.+)$/.exec(item);
    const address = match?.[2] ?? "";
    if (match === null || !isAddress(address)) {
      throw new UsageError(
        `Cannot use --${name}: it is "${text}", expected ID=HOST:PORT,ID=HOST:PORT,…`,
      );
    }
    return { id: Number(match[1]), address };
  });
}

/**
 * Checks an address in the form `HOST:PORT`.
 *
 * @throws {UsageError} If the text has another form.
 */
export function addressOf(name: string, text: string): string {
  if (isAddress(text)) return text;
  throw new UsageError(
    `Cannot use --${name}: it is "${text}", expected HOST:PORT`,
  );
}

function isAddress(text: string): boolean {
  const match = /^[^\s,=]+:(\d{1,5})$/.exec(text);
  const port = Number(match?.[1] ?? 0);
  return port >= 1 && port <= 65_535;
}

function integerOf(name: string, text: string): number {
  if (/^[1-9]\d{0,14}$/.test(text)) return Number(text);
  throw new UsageError(
    `Cannot use --${name}: it is "${text}", expected a whole number of at least 1`,
  );
}
