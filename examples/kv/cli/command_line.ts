/**
 * Finds the command in the arguments, checks them and runs the command.
 *
 * @module
 */
import { parseArgs } from "node:util";
import { Call, type Command } from "./client_command.ts";
import { COMMANDS, SECTIONS } from "./commands.ts";
import { EXIT, ExitError } from "../util/exit.ts";
import {
  expectedForm,
  optionsOf,
  type ParsedFlags,
  parseFlags,
  usage,
} from "../config/flags.ts";
import { helpFor } from "./help.ts";
import { lostOutput } from "./output.ts";
import type { ProcessIo } from "../util/process_io.ts";

/**
 * The commands that run until a signal. Their settings come from several
 * sources, so `config.ts` checks them.
 */
const SERVERS: readonly string[] = ["cluster", "serve"];

/**
 * Runs the program with these arguments.
 *
 * @returns The exit code.
 * @throws {ExitError} Code 2, if the arguments are wrong. The message says which
 *   help to read.
 */
export async function runCommand(
  args: readonly string[],
  io: ProcessIo,
): Promise<number> {
  let name = "";
  try {
    const [found, rest] = splitCommand(args);
    name = found;
    return await runNamed(name, rest, io);
  } catch (error) {
    const isUsage = error instanceof ExitError && error.exitCode === EXIT.usage;
    if (!isUsage) throw error;
    const isKnown = namesBelow(name).length > 0;
    throw usage(`${error.message}; see kv help${isKnown ? ` ${name}` : ""}`);
  }
}

/**
 * Splits the arguments into the name of the command and the rest. Flags may come
 * before and between the words of the name.
 */
function splitCommand(
  args: readonly string[],
): readonly [name: string, rest: readonly string[]] {
  // `deno task` passes the separator `--` on to the program.
  if (args[0] === "--") return splitCommand(args.slice(1));
  // A flag takes a value either in all commands or in none.
  const specs = Object.values(COMMANDS).flatMap(({ flags }) => flags);
  const options = optionsOf(specs);
  const { tokens } = parseArgs({
    args: [...args],
    options,
    strict: false,
    tokens: true,
  });
  const end = tokens.findIndex(({ kind }) => kind === "option-terminator");
  const [first, second] = tokens.slice(0, end < 0 ? undefined : end)
    .filter((token) => token.kind === "positional");
  if (first === undefined) {
    return /^(--help|-h)$/.test(args[0] ?? "")
      ? ["help", []]
      : ["cluster", args];
  }
  // The word after an unknown flag may be its value, so report the flag.
  if (namesBelow(first.value).length === 0) {
    parseFlags(args.slice(0, first.index), specs);
  }
  const pair = `${first.value} ${second?.value}`;
  const words = Object.hasOwn(COMMANDS, pair) ? [first, second] : [first];
  return [
    words.length === 2 ? pair : first.value,
    args.filter((_, at) => !words.some((word) => word?.index === at)),
  ];
}

/** Returns the commands with this name or first word. */
function namesBelow(name: string): readonly string[] {
  return Object.keys(COMMANDS).filter((each) =>
    each === name || each.startsWith(`${name} `)
  );
}

async function runNamed(
  name: string,
  args: readonly string[],
  io: ProcessIo,
): Promise<number> {
  const command = Object.hasOwn(COMMANDS, name) ? COMMANDS[name] : undefined;
  const isHelp = args.includes("--help") || args.includes("-h");
  if (command === undefined && !isHelp) {
    const names = namesBelow(name);
    throw usage(
      names.length === 0
        ? `Cannot run "${name}": unknown command`
        : `Cannot run "${[name, ...args].join(" ")}": expected ${
          names.join(", ")
        }`,
    );
  }
  const parsed = parseFlags(command ? args : [], command?.flags ?? []);
  if (command === undefined || parsed.help) {
    io.out(helpFor(name, SECTIONS));
    return await finish(EXIT.ok, io);
  }
  checkArguments(name, command, parsed);
  const code = await command.run(new Call(parsed, io));
  return SERVERS.includes(name) ? code : await finish(code, io);
}

/**
 * Waits until the output is read, because it is the purpose of the command.
 *
 * @returns The exit code.
 * @throws {ExitError} Code 1, if the output of a successful command is lost.
 */
async function finish(code: number, io: ProcessIo): Promise<number> {
  await io.written();
  const { outputError } = io;
  if (code !== EXIT.ok || outputError === undefined) return code;
  throw lostOutput(outputError);
}

/** Checks the number and the form of the arguments and flags. */
export function checkArguments(
  name: string,
  { flags: specs, takes }: Command,
  { flags, positionals }: ParsedFlags,
): void {
  const expected = takes.split(" ").filter((word) => /\w/.test(word));
  const least = expected.filter((word) => !word.startsWith("[")).length;
  const most = takes.includes("…") ? Infinity : expected.length;
  const { length } = positionals;
  if (length < least || length > most) {
    throw usage(
      `Cannot ${name}: ${length} ${
        length === 1 ? "argument" : "arguments"
      } given, expected ${takes || "none"}`,
    );
  }
  if (SERVERS.includes(name)) return;
  const check = (
    what: string,
    placeholder: string | undefined,
    value: string,
  ) => {
    const form = expectedForm(placeholder, value);
    if (form === undefined) return;
    throw usage(`Cannot ${name}: ${what} is "${value}", expected ${form}`);
  };
  for (const [at, value] of positionals.entries()) {
    const word = (expected[at] ?? expected.at(-1) ?? "").replace(/[[\]…]/g, "");
    check(word, word, value);
  }
  for (const { name, value } of specs) {
    const given = flags.get(name);
    if (given !== undefined) check(`--${name}`, value, given);
  }
}
