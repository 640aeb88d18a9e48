/**
 * Runs a program from its table of commands. Commander parses the arguments and
 * writes the help.
 *
 * @module
 */
import { Command as Parser, CommanderError, Option } from "commander";
import { messageOf } from "../contracts/errors.ts";
import {
  argumentSpecs,
  type Command,
  type Commands,
  type FlagSpec,
  Invocation,
  type ParsedCommand,
  type Program,
} from "./command.ts";
import { EXIT, ExitError, usage } from "./exit.ts";
import { checkForm } from "./forms.ts";
import type { CommandIo } from "./process_io.ts";
import { type Lines, lostOutput, Terminal } from "./terminal.ts";

/** The commands that every program has. */
const BUILT_IN: Commands = {
  help: {
    takes: "[COMMAND…]",
    help: "print a command's flags and usage examples",
    flags: [],
    examples: ["", "completion"],
    run: ({ args, io, program }) => {
      const [first = ""] = args;
      if (args.length > 0 && namesBelow(program, first).length === 0) {
        throw usage(`Cannot find "${first}": unknown command`);
      }
      parseCommand(program, [...args, "--help"], (lines) => io.out(lines));
      return Promise.resolve(EXIT.ok);
    },
  },
  completion: {
    takes: "bash|zsh|fish",
    help: "print a shell completion script",
    flags: [],
    examples: ["bash >> ~/.bashrc", "zsh >> ~/.zshrc"],
    notes:
      `The program must be in your PATH. For bash, also install the bash-completion
package. For zsh, put the script after the call to compinit in your .zshrc.`,
    run: async ({ args: [shell = ""], io, program }) => {
      const { completionScript } = await import("./completion.ts");
      io.out(completionScript(program.name, shell).split("\n"));
      return EXIT.ok;
    },
  },
};

/** Returns a program's sections, plus the one for built-in commands. */
export function allSections(program: Program): Program["sections"] {
  return { ...program.sections, Help: BUILT_IN };
}

/** Returns all commands of a program by their names. */
export function allCommands(program: Program): Commands {
  return Object.assign({}, ...Object.values(allSections(program)));
}

/**
 * Runs a program and returns its exit code. Never rejects.
 *
 * @param report Gets the message of a failure, unless `--json` is set. It must
 *   escape the message.
 */
export async function runProgram(
  program: Program,
  args: readonly string[],
  io: CommandIo,
  report?: (message: string) => void,
): Promise<number> {
  const terminal = new Terminal(io);
  try {
    return await runCommand(program, args, io);
  } catch (error) {
    const { exitCode, json, message } = error instanceof ExitError
      ? error
      : new ExitError(EXIT.failed, messageOf(error));
    if (args.includes("--json")) terminal.err(json);
    else if (report === undefined) terminal.err(message);
    else report(message);
    return exitCode;
  }
}

/**
 * Runs the command in the arguments and returns its exit code.
 *
 * @throws {ExitError} If the command fails. With code 2, the message says which
 *   help to read.
 */
async function runCommand(
  program: Program,
  args: readonly string[],
  io: CommandIo,
): Promise<number> {
  // Called by the shell completion scripts, which need the tabs unescaped.
  if (args[0] === "complete" && args[1] === "--") {
    const { completions } = await import("./completion.ts");
    io.out(completions(allCommands(program), args.slice(2)));
    return await finish(EXIT.ok, io);
  }
  const terminal = new Terminal(io);
  const parsed = parseCommand(program, args, (lines) => terminal.out(lines));
  if (parsed === undefined) return await finish(EXIT.ok, io);
  const { command, name } = parsed;
  const call = new Invocation(parsed, terminal);
  try {
    const code = await command.run(call);
    return command.isServer === true ? code : await finish(code, io);
  } catch (error) {
    throw withHint(error, program, name);
  }
}

/**
 * Finds the command in the arguments and checks them. Flags may come before,
 * between and after the other arguments.
 *
 * @param print Gets the help or the version, if the arguments ask for it. The
 *   result is then `undefined`.
 * @throws {ExitError} Code 2, if the arguments are wrong.
 */
export function parseCommand(
  program: Program,
  words: readonly string[],
  print: (lines: Lines) => void,
): ParsedCommand | undefined {
  // `deno task` passes the separator `--` on to the program.
  const args = words[0] === "--" ? words.slice(1) : [...words];
  let parsed: ParsedCommand | undefined;
  const parser = () => createParser(program, print, (found) => parsed = found);
  try {
    const { operands, unknown } = parser().parseOptions(args);
    const isUnnamed = operands.length + unknown.length === 0;
    if (isUnnamed) args.unshift("help");
    parser().parse(args, { from: "user" });
    if (parsed !== undefined) checkCommand(parsed, args);
    return parsed;
  } catch (error) {
    if (error instanceof CommanderError) return undefined;
    throw parsed === undefined ? error : withHint(error, program, parsed.name);
  }
}

/**
 * Builds the parser of a program. After it has printed the help or the version,
 * it throws a `CommanderError`. If the arguments are wrong, it throws an
 * `ExitError`.
 */
function createParser(
  program: Program,
  print: (lines: Lines) => void,
  found: (parsed: ParsedCommand) => void,
): Parser {
  const commands = allCommands(program);
  const names = new Map<Parser, string>();
  const placeholders = new Map<Option, string>();
  const findCommand = (parser: Parser) => commands[names.get(parser) ?? ""];
  const below = (parser: Parser): Parser[] =>
    parser.commands.flatMap((each) => [each, ...below(each)]);
  const root = new Parser(program.name)
    .description(program.about)
    .usage("COMMAND [ARGUMENTS] [FLAGS]")
    .version(program.version, "--version", "print the version")
    .helpOption("-h, --help", "print this help")
    .helpCommand(false)
    .configureOutput({
      writeOut: (text) => print(text.trimEnd().split("\n")),
      writeErr: () => {},
    })
    .configureHelp({
      visibleCommands: (parser) => below(parser).filter(findCommand),
      subcommandTerm: (parser) =>
        `${names.get(parser)} ${findCommand(parser)?.takes}`.trimEnd(),
      optionTerm: (option) => placeholders.get(option) ?? option.flags,
      minWidthToWrap: 30,
    })
    .exitOverride(refusal(program, ""));

  const given = collectFlags(root, commands);
  for (const [title, section] of Object.entries(allSections(program))) {
    for (const [name, command] of Object.entries(section)) {
      let parser = root;
      for (const word of name.split(" ")) {
        const path = `${names.get(parser) ?? ""} ${word}`.trimStart();
        parser = parser.commands.find((each) => each.name() === word) ??
          parser.command(word).helpGroup(`${title}:`)
            .usage("COMMAND [ARGUMENTS] [FLAGS]")
            .exitOverride(refusal(program, path));
        names.set(parser, path);
      }
      for (
        const { isOptional, placeholder, repeats } of argumentSpecs(command)
      ) {
        const term = `${placeholder}${repeats ? "..." : ""}`;
        parser.argument(isOptional ? `[${term}]` : `<${term}>`);
      }
      for (const flag of command.flags) {
        const option = toOption(flag);
        placeholders.set(option, formatFlag(flag));
        parser.addOption(option);
      }
      parser.description(command.help)
        .usage(`[FLAGS] ${command.takes}`.trimEnd())
        .addHelpText("after", helpFooter(`${program.name} ${name}`, command))
        .action(() =>
          found({ program, name, command, args: parser.args, given })
        );
    }
  }
  return root;
}

/**
 * Registers all flags on the root command, so that their position does not
 * matter. Subcommands only list them in their help.
 *
 * @returns A list that the root fills while it parses.
 */
function collectFlags(
  root: Parser,
  commands: Commands,
): ParsedCommand["given"] {
  const given: [name: string, value: string][] = [];
  const flags = Object.values(commands).flatMap(({ flags }) => flags);
  for (const flag of new Map(flags.map((flag) => [flag.name, flag])).values()) {
    const switches = flag.value === undefined ? ["true", "false"] : [];
    const spellings = [
      [toOption(flag), "true"] as const,
      ...switches.map((value) =>
        [new Option(`--${flag.name}=${value}`), value] as const
      ),
    ];
    for (const [option, implied] of spellings) {
      root.addOption(option.hideHelp()).on(
        `option:${option.name()}`,
        (value?: string) => given.push([flag.name, value ?? implied]),
      );
    }
  }

  return given;
}

/** Returns a flag as the help shows it, for example `--wait TIME`. */
export function formatFlag({ name, value }: FlagSpec): string {
  return value === undefined ? `--${name}` : `--${name} ${value}`;
}

function toOption({ help, name, value }: FlagSpec): Option {
  // Commander treats some characters in our placeholders as syntax.
  return new Option(`--${name}${value === undefined ? "" : " <value>"}`, help);
}

function helpFooter(prefix: string, { examples, notes }: Command): string {
  const lines = examples.map((example) => `  ${prefix} ${example}`.trimEnd());
  return ["", "Examples:", ...lines, ...(notes ? ["", notes] : [])].join("\n");
}

/** Returns the function that commander calls instead of ending the process. */
function refusal(
  program: Program,
  name: string,
): (error: CommanderError) => never {
  return (error) => {
    if (error.exitCode === 0) throw error;
    const reason = error.code === "commander.help"
      ? `a subcommand is missing (${namesBelow(program, name).join(", ")})`
      : error.message.replace(/^error: |\.$/g, "").replace("\n(Did", " (did")
        // A value may be a credential, as in `--token=…`.
        .replace(/^(unknown option '[^=]*)=.*'/s, "$1'")
        .replace(/^(too many arguments[^:]*):.*/s, "$1");
    // Every flag has two dashes, so this may be a name such as -Qk7v.
    const advice = /^unknown option '-(?![a-z]'|-[a-z])/.test(reason)
      ? ". Put arguments that start with a dash last, after --"
      : "";
    const message = `Cannot run "${name || program.name}": ${reason}${advice}`;
    throw withHint(usage(message), program, name);
  };
}

/** Returns the commands with this name or first word. */
function namesBelow(program: Program, name: string): string[] {
  return Object.keys(allCommands(program)).filter((each) =>
    each === name || each.startsWith(`${name} `)
  );
}

/**
 * Checks that the command supports each flag, and that all values are
 * well-formed.
 */
function checkCommand(
  { args, command, given, name }: ParsedCommand,
  words: readonly string[],
): void {
  const refuse = (reason: string) => usage(`Cannot run "${name}": ${reason}`);
  for (const [at, [flag, value]] of given.entries()) {
    const spec = command.flags.find(({ name }) => name === flag);
    if (spec === undefined) throw refuse(`unknown option '--${flag}'`);
    const isRepeated = given.findIndex(([name]) => name === flag) < at;
    if (isRepeated && !spec.repeats) throw refuse(`--${flag} appears twice`);
    // An empty shell variable makes the next flag look like the value.
    if (value.startsWith("--") && !words.includes(`--${flag}=${value}`)) {
      throw refuse(`--${flag} needs a value`);
    }
    if (command.isServer === true) continue;
    if (spec.value !== undefined) checkForm(`--${flag}`, spec.value, value);
    else if (value !== "true") throw refuse(`--${flag} takes no value`);
  }
  const specs = argumentSpecs(command);
  for (const [at, value] of args.entries()) {
    const placeholder = (specs[at] ?? specs.at(-1))?.placeholder ?? "";
    checkForm(placeholder, placeholder, value);
  }
}

/** Appends a pointer to the relevant help to a usage error. */
function withHint(error: unknown, program: Program, name: string): unknown {
  const isUsage = error instanceof ExitError && error.exitCode === EXIT.usage;
  if (!isUsage) return error;
  return usage(`${error.message}; see ${program.name} help ${name}`.trimEnd());
}

/**
 * Flushes the output before the command exits.
 *
 * @returns The exit code.
 * @throws {ExitError} Code 1, if the output of a successful command is lost.
 */
async function finish(code: number, io: CommandIo): Promise<number> {
  await io.written();
  const { outputError } = io;
  if (code !== EXIT.ok || outputError === undefined) return code;
  throw lostOutput(outputError);
}
