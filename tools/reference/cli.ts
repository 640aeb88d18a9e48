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
import { code, codeList } from "./markdown.ts";

/** The page explains these flags once, not for each command. */
const COMMON = [ENDPOINT, TOKEN_FILE, ...TLS_FILES, GROUP, JSON_FORM];

/** Every use of another flag by a command. */
const USES = Object.values(allSections(BALSA))
  .flatMap((section) => Object.values(section))
  .flatMap(({ flags }) => flags)
  .filter((flag) => !COMMON.includes(flag));

export function commonFlags(): string {
  return flagList(COMMON);
}

export function sharedFlags(): string {
  const shared = USES.filter(isShared);
  const distinct = new Map(shared.map((flag) => [formatFlag(flag), flag]));
  return flagList([...distinct.values()]);
}

/** Returns true if several commands take the flag, all with the same meaning. */
function isShared(flag: FlagSpec): boolean {
  const uses = [...COMMON, ...USES]
    .filter((other) => formatFlag(other) === formatFlag(flag));
  return uses.length > 1 && uses.every(({ help }) => help === flag.help);
}

/** Lists the commands. Their notes and examples are left to `balsa help`. */
export function commands(): string {
  return Object.entries(allSections(BALSA)).flatMap(([title, section]) => [
    `## ${title}`,
    ...Object.entries(section).flatMap(describe),
  ]).join("\n\n");
}

function describe([name, { flags, help, takes }]: [string, Command]): string[] {
  const own = flags.filter((flag) => !COMMON.includes(flag));
  const shared = own.filter(isShared).map((flag) => formatFlag(flag));
  return [
    `### ${code(`${name} ${takes}`)}`,
    sentence(help) + (shared.length > 0 ? ` Takes ${codeList(shared)}.` : ""),
    flagList(own.filter((flag) => !isShared(flag))),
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
