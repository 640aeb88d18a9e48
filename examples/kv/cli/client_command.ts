/**
 * What the client commands share: their arguments, their requests and the form
 * of their output.
 *
 * @module
 */
import { readFileSync } from "node:fs";
import process from "node:process";
import type * as z from "zod";
import { parseTime } from "../config/config.ts";
import { parseCertificates, parseTokens } from "../server/credentials.ts";
import { EXIT, type ExitCode, messageOf } from "../util/exit.ts";
import {
  type FlagSpec,
  type ParsedFlags,
  usage,
  variableOf,
} from "../config/flags.ts";
import { parseOrNull } from "../util/json.ts";
import { escapeControls } from "@balsa/raft/internal";
import type { ProcessIo } from "../util/process_io.ts";
import { ReloadedFiles } from "../util/reloaded_files.ts";
import { type CallInit, Servers, showError } from "../http/servers.ts";

/** A command of the program. */
export interface Command {
  /**
   * The arguments, as the help shows them. `[…]` marks an optional argument.
   * `…` means that the preceding argument can be repeated. The program checks
   * the number and form of the arguments.
   */
  readonly takes: string;
  /** Description in the help. */
  readonly help: string;
  readonly flags: readonly FlagSpec[];
  /** Arguments and flags of examples, each after `kv` and the command. */
  readonly examples: readonly string[];
  /** More text for the help. */
  readonly notes?: string | undefined;
  /** Runs the command and returns the exit code. */
  readonly run: (call: Call) => Promise<number>;
}

/** Commands by their names. A name can have two words, such as `lease grant`. */
export type Commands = Readonly<Record<string, Command>>;

/** Turns the JSON of a response into text for people. */
export type Describe = (json: string) => string;

/**
 * Returns a function that describes responses of this form. If the JSON has
 * another form, for example because it comes from a later release, the function
 * only escapes control characters.
 */
export function inWords<T>(
  schema: z.ZodType<T>,
  describe: (body: T) => string,
): Describe {
  return (json) => {
    const { data, success } = schema.safeParse(parseOrNull(json));
    return success ? describe(data) : escapeControls(json);
  };
}

function isJson(text: string): boolean {
  return parseOrNull(text) !== null;
}

/** A command as the user has entered it. Its arguments have the right form. */
export class Call {
  /** All arguments as the user has entered them. */
  readonly words: readonly string[];
  /** The arguments that are not flags. */
  readonly args: readonly string[];
  readonly flags: ReadonlyMap<string, string>;
  readonly io: ProcessIo;
  /** The form of the output. */
  readonly form: "json" | "words";
  #servers: Servers | undefined;

  /** Creates a call with checked arguments. */
  constructor({ flags, positionals, words }: ParsedFlags, io: ProcessIo) {
    this.words = words;
    this.args = positionals;
    this.flags = flags;
    this.io = io;
    this.form = flags.has("json") ? "json" : "words";
  }

  /**
   * The members that get the requests.
   *
   * @throws {ExitError} Code 2, if an address or a file is wrong.
   */
  get servers(): Servers {
    return this.#servers ??= new Servers({
      endpoints: this.#find("endpoint")?.value,
      group: this.flags.get("group"),
      token: this.#read(
        (text) => parseTokens(text)[0],
        "admin-token-file",
        "token-file",
      ),
      ca: this.#read(parseCertificates, "ca"),
    });
  }

  /** Returns the value of a flag as a number. */
  number(flag: string): number | undefined {
    const value = this.flags.get(flag);
    return value === undefined ? undefined : Number(value);
  }

  /** Returns the value of a flag in milliseconds. */
  time(flag: string): number | undefined {
    const value = this.flags.get(flag);
    return value === undefined ? undefined : parseTime(value);
  }

  /**
   * Returns a path with query parameters: those in `query`, and the `flags` that
   * the user has set.
   */
  path(
    path: string,
    flags: readonly string[],
    query: Readonly<Record<string, string>> = {},
  ): string {
    const parameters = new URLSearchParams(query);
    for (const flag of flags) {
      const value = this.flags.get(flag);
      if (value !== undefined) parameters.set(flag, value);
    }
    return parameters.size === 0 ? path : `${path}?${parameters}`;
  }

  /** Sends a request and prints the response. */
  async send(
    path: string,
    describe: Describe,
    init?: CallInit,
  ): Promise<ExitCode> {
    return await this.show(await this.servers.call(path, init), describe);
  }

  /**
   * Prints a response, or its error to standard error. A response that
   * `isExpected` refuses is an error, because it comes from another program, for
   * example from a proxy that asks for a login.
   */
  async show(
    response: Response,
    describe: Describe,
    isExpected: (text: string) => boolean = isJson,
  ): Promise<ExitCode> {
    const text = await response.clone().text();
    if (!response.ok || !isExpected(text)) {
      return await showError(response, this.io, this.form);
    }
    this.io.out(this.form === "json" ? text : describe(text));
    return EXIT.ok;
  }

  /**
   * Returns the first of these flags that is set, or else the first of their
   * environment variables. An empty variable counts as unset.
   *
   * @throws {ExitError} Code 2, if a flag is empty. Scripts do this by mistake,
   *   and the command could then use another cluster.
   */
  #find(
    ...flags: readonly string[]
  ): { readonly name: string; readonly value: string } | undefined {
    for (const flag of flags) {
      const value = this.flags.get(flag);
      if (value === "") throw usage(`Cannot use --${flag}: it is empty`);
      if (value !== undefined) return { name: `--${flag}`, value };
    }
    for (const name of flags.map(variableOf)) {
      const value = process.env[name] ?? "";
      if (value !== "") return { name, value };
    }
    return undefined;
  }

  /**
   * Parses the file that one of these flags names. The returned function reads
   * the file again when it changes, because a command such as `kv lock` can run
   * for a long time.
   */
  #read<T>(
    parse: (text?: string) => T,
    ...flags: readonly string[]
  ): (() => T) | undefined {
    const file = this.#find(...flags);
    if (file === undefined) return undefined;
    const log = (line: string) => this.io.err(`This command ${line}`);
    try {
      const found = new ReloadedFiles({ paths: [file.value], parse, log });
      return () => found.value;
    } catch (error) {
      throw usage(`Cannot use ${file.name} ${file.value}: ${messageOf(error)}`);
    }
  }
}

/**
 * Reads a file that the user has named.
 *
 * @throws {ExitError} Code 2, if this is impossible.
 */
export function readInputFile(file: string): Uint8Array<ArrayBuffer> {
  try {
    return readFileSync(file);
  } catch (error) {
    throw usage(`Cannot read the file "${file}": ${messageOf(error)}`);
  }
}
