/**
 * Scripts that complete commands and flags in bash and zsh. They contain the
 * table of all commands, so that the shells do not have to start this program.
 *
 * @module
 */
import type { Command, Commands } from "./client_command.ts";
import { choicesOf, type FlagSpec } from "../config/flags.ts";

/** A word that the shell offers. */
interface Choice {
  readonly name: string;
  /** Shown by zsh. */
  readonly help: string;
}

/** The parts of a script that differ between the shells. */
interface Shell {
  /** Writes a choice as an element of an array. */
  readonly quote: (choice: Choice) => string;
  /** The script. `CASES` stands for the result of {@linkcode casesOf}. */
  readonly script: string;
}

/**
 * Both scripts set `line` to the words between `kv` and the current word, and
 * `before` to the last of them. The cases then set `args` and `flags` to the
 * possible words, and `files` if the name of a file can follow.
 */
const SHELLS: Readonly<Record<"bash" | "zsh", Shell>> = {
  bash: {
    quote: ({ name }) => name,
    script: `# Completes the commands and flags of kv in bash.
_kv() {
  local word="\${COMP_WORDS[COMP_CWORD]}" before="\${COMP_WORDS[COMP_CWORD - 1]}"
  local line="\${COMP_WORDS[*]:1:COMP_CWORD - 1}" args=() flags=() files=
  COMPREPLY=()
CASES
  if [[ $word == -* ]]; then
    COMPREPLY=($(compgen -W "\${flags[*]}" -- "$word"))
  elif [[ -n $files ]]; then
    compopt -o default 2>/dev/null
  else
    COMPREPLY=($(compgen -W "\${args[*]}" -- "$word"))
  fi
}
complete -F _kv kv`,
  },
  zsh: {
    quote: ({ help, name }) =>
      help === ""
        ? name
        : `'${name}:${help.replaceAll("'", String.raw`'\''`)}'`,
    script: `#compdef kv
# Completes the commands and flags of kv in zsh.
_kv() {
  local word="$words[CURRENT]" before="$words[CURRENT-1]"
  local line="\${words[2,CURRENT-1]}" files=
  local -a args flags
CASES
  if [[ $word == -* ]]; then
    _describe -o flag flags
  elif [[ -n $files ]]; then
    _files
  else
    _describe argument args
  fi
}
compdef _kv kv
# As a file in fpath, this script is the function itself.
if [[ $funcstack[1] == _kv ]]; then _kv "$@"; fi`,
  },
};

/** Returns a script that completes the commands in a shell. */
export function completionFor(
  shell: "bash" | "zsh",
  commands: Commands,
): string {
  const { quote, script } = SHELLS[shell];
  return script.replace("CASES", () => casesOf(commands, quote));
}

/** Returns shell code that sets `args`, `flags` and `files`. */
function casesOf(commands: Commands, quote: Shell["quote"]): string {
  const list = (name: string, choices: readonly Choice[]) =>
    choices.length === 0 ? "" : `${name}=(${choices.map(quote).join(" ")}) `;
  /** Offers what can replace a placeholder such as `FILE` or `tcp|http`. */
  const offer = (placeholder: string) =>
    /FILE|DIR/.test(placeholder) ? "files=1 " : list(
      "args",
      choicesOf(placeholder).map((name) => ({ name, help: "" })),
    );
  /**
   * Maps the shell code that completes a value to the flags that take such a
   * value.
   */
  const valued = new Map<string, Set<string>>();
  for (const { name, value } of Object.values(commands).flatMap(flagsOf)) {
    if (value === undefined) continue;
    const code = offer(value) || "return ";
    valued.set(code, (valued.get(code) ?? new Set()).add(name));
  }
  const names = Object.keys(commands);
  // Names with two words come first, because they also match the first word.
  const lines = new Set([
    ...names.filter((name) => name.includes(" ")),
    ...nextWords(commands, "").map(({ name }) => name),
    "",
  ]);
  return [
    "  case $before in",
    ...[...valued].map(([code, flags]) =>
      `    ${[...flags].join("|")}) ${code};;`
    ),
    "    *) case $line in",
    `      *" --"|*" -- "*) files=1 ;;`,
    ...[...lines].map((line) => {
      const command = commands[line || "cluster"];
      const next = nextWords(commands, line === "help" ? "" : line);
      const args = list("args", next) || offer(command?.takes ?? "");
      const pattern = line === "" ? `""|-*` : `"${line}"|"${line} "*`;
      return `      ${pattern}) ${args}${list("flags", flagsOf(command))};;`;
    }),
    "    esac ;;",
    "  esac",
  ].join("\n");
}

/** Returns the words that can follow in the names of commands. */
function nextWords(commands: Commands, line: string): readonly Choice[] {
  const start = line === "" ? "" : `${line} `;
  const words = new Set(
    Object.keys(commands).filter((name) => name.startsWith(start))
      .map((name) => name.slice(start.length).split(" ", 1)[0] ?? ""),
  );
  return [...words].map((name) => ({
    name,
    help: commands[`${start}${name}`]?.help ??
      nextWords(commands, `${start}${name}`).map((next) => next.name)
        .join(", "),
  }));
}

/** Returns the flags of a command with their dashes. */
function flagsOf(command: Command | undefined): readonly FlagSpec[] {
  return command?.flags.map((flag) => ({ ...flag, name: `--${flag.name}` })) ??
    [];
}
