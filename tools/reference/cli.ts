/**
 * The commands and flags of `balsa`, from the tables behind `--help`.
 *
 * @module
 */
import type { Command, FlagSpec } from "../../src/cli/command.ts";
import {
  BALSA,
  ENDPOINT,
  GROUP,
  JSON_FORM,
  TLS_FILES,
  TOKEN_FILE,
} from "../../src/cli/commands.ts";
import { allSections, formatFlag } from "../../src/cli/program.ts";
import { code } from "./markdown.ts";

/** The page explains these flags once, not for each command. */
const COMMON = [ENDPOINT, TOKEN_FILE, ...TLS_FILES, GROUP, JSON_FORM];

export function commonFlags(): string {
  return flagList(COMMON);
}

export function commands(): string {
  return Object.entries(allSections(BALSA)).flatMap(([title, section]) => [
    `## ${title}`,
    ...Object.entries(section).flatMap(describe),
  ]).join("\n\n");
}

function describe([name, command]: [string, Command]): string[] {
  const { examples, flags, help, notes = "", takes } = command;
  const lines = examples.filter((example) => example !== "")
    .map((example) => `balsa ${name} ${example}`);
  return [
    `### ${code(`${name} ${takes}`)}`,
    `${sentence(help)} ${markUp(notes)}`,
    flagList(flags.filter((flag) => !COMMON.includes(flag))),
    lines.length === 0 ? "" : ["```sh", ...lines, "```"].join("\n"),
  ];
}

/** Lists flags with their help texts, defaults and ranges. */
export function flagList(
  flags: readonly (FlagSpec & { readonly range?: string | undefined })[],
): string {
  return flags.map((flag) => {
    // A help text ends with the flag's default in parentheses, if it has one.
    const help = sentence(flag.help.replace(/ \(([^()]+)\)$/, ". Default: $1"));
    const range = flag.range === undefined ? "" : ` Must be ${flag.range}.`;
    return `- ${code(formatFlag(flag))}: ${help}${range}`;
  }).join("\n");
}

function sentence(help: string): string {
  return `${markUp(help).replace(/^./, (first) => first.toUpperCase())}.`;
}

/** Formats the flags, variables and URLs in a help text as code. */
function markUp(help: string): string {
  return help.replace(/(?<!`)(--[a-z-]+|BALSA_\w+|\b\w+:\/\/[\w:/]*)/g, code);
}
