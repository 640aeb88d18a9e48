/**
 * Writes the reference in `docs/cli.md` from the table of commands. With
 * `--check`, writes nothing and fails if the page is out of date.
 *
 * @module
 */
import type { Command, FlagSpec } from "../src/admin/cli/command.ts";
import {
  ANY_GROUP,
  BALSA,
  CA,
  ENDPOINT,
  JSON_FORM,
  TOKEN_FILE,
} from "../src/admin/cli/commands.ts";
import { sectionsOf, termOf } from "../src/admin/cli/program.ts";
import { writePage } from "./generated_page.ts";

const PAGE = "docs/cli.md";
const MARK =
  "<!-- `deno task doc:cli` writes the rest of this page from src/admin/cli/commands.ts. -->";
/** The page explains these flags once. */
const COMMON = [ENDPOINT, TOKEN_FILE, CA, ANY_GROUP, JSON_FORM];

function listOf(flags: readonly FlagSpec[]): string {
  return flags.map((flag) => `- \`${termOf(flag)}\`: ${flag.help}`).join("\n");
}

function describe([name, command]: [string, Command]): string[] {
  const { examples, flags, help, notes = "", takes } = command;
  const common = flags.filter((flag) => COMMON.includes(flag))
    .map(({ name }) => `\`--${name}\``).join(", ");
  const lines = examples.map((example) => `balsa ${name} ${example}`.trim());
  return [
    `### ${`${name} ${takes}`.trim().replaceAll("[", "\\[")}`,
    `${help.replace(/^./, (first) => first.toUpperCase())}. ${notes}`,
    listOf(flags.filter((flag) => !COMMON.includes(flag))) +
    (common === "" ? "" : `\n- ${common}`),
    ["```sh", ...lines, "```"].join("\n"),
  ];
}

const [introduction] = Deno.readTextFileSync(PAGE).split(MARK);
const sections = Object.entries(sectionsOf(BALSA)).flatMap((
  [title, commands],
) => [`## ${title}`, ...Object.entries(commands).flatMap(describe)]);
const common = [
  "## Common flags",
  "Defaults are in parentheses.",
  listOf(COMMON),
];
writePage(PAGE, [introduction, MARK, ...common, ...sections].join("\n\n"));
