/**
 * Writes the reference in `docs/reference/cli.md` from the table of commands, and
 * `docs/server/settings.md` from the settings of the key-value server. With `--check`,
 * writes nothing and fails if a page is out of date.
 *
 * @module
 */
import { CLUSTER, SERVE, SHARED } from "../examples/kv/config/settings.ts";
import { flagsOf, type Settings } from "../examples/kv/config/sources.ts";
import {
  type Command,
  type FlagSpec,
  variableOf,
} from "../src/admin/cli/command.ts";
import {
  ANY_GROUP,
  BALSA,
  ENDPOINT,
  JSON_FORM,
  TLS_FILES,
  TOKEN_FILE,
} from "../src/admin/cli/commands.ts";
import { sectionsOf, termOf } from "../src/admin/cli/program.ts";
import { writePage } from "./generated_page.ts";

const PAGE = "docs/reference/cli.md";
const MARK =
  "<!-- `deno task doc:cli` writes the rest of this page from src/admin/cli/commands.ts. -->";
/** The page explains these flags once. */
const COMMON = [ENDPOINT, TOKEN_FILE, ...TLS_FILES, ANY_GROUP, JSON_FORM];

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

const SETTINGS_PAGE = "docs/server/settings.md";
const SETTINGS_MARK =
  "<!-- `deno task doc:cli` writes the rest of this page from examples/kv/config/settings.ts. -->";

/** Describes the settings, except those that `others` has too. */
function settingsOf(settings: Settings, others?: Settings): string {
  return flagsOf(settings).filter(({ name }) => !others?.shape[name])
    .map((flag) =>
      `- \`${termOf(flag)}\`, \`${variableOf(flag.name)}\`: ${flag.help}${
        flag.range === undefined ? "" : `; ${flag.range}`
      }`
    ).join("\n");
}

writePage(
  SETTINGS_PAGE,
  [
    Deno.readTextFileSync(SETTINGS_PAGE).split(SETTINGS_MARK)[0],
    SETTINGS_MARK,
    "## One member: `kv serve`",
    settingsOf(SERVE, SHARED),
    "## Three members on this host: `kv cluster`",
    settingsOf(CLUSTER, SHARED),
    "## Both commands",
    settingsOf(SHARED),
  ].join("\n\n"),
);
