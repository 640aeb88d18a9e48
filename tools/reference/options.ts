/**
 * The options of the library, each with the first sentence of its docstring and
 * its `@default`, from `deno doc --json`.
 *
 * @module
 */
import { execFileSync } from "node:child_process";
import { GROUP_TUNING } from "../../src/host/settings.ts";
import { code, table } from "./markdown.ts";

const SOURCES = [
  "src/core/config.ts",
  "src/host/options.ts",
  "src/member/mod.ts",
  "src/member/start_member.ts",
  "src/rsm/limits.ts",
  "src/sqlite/types.ts",
];

/** The parts of the output of `deno doc --json` that this module reads. */
interface Output {
  readonly nodes: Record<string, {
    symbols: { name: string; declarations: { def?: Partial<Shape> }[] }[];
  }>;
}

interface Shape {
  readonly properties: Property[];
}

interface Property {
  readonly name: string;
  readonly optional?: boolean;
  readonly jsDoc?: { doc?: string; tags?: { kind: string; value?: string }[] };
  readonly tsType: Type;
}

type Type =
  | { kind: "union" | "intersection"; value: Type[] }
  | { kind: "typeLiteral"; value: Shape }
  | { kind: "typeRef"; value: { typeName: string } };

const { nodes }: Output = JSON.parse(
  execFileSync(Deno.execPath(), ["doc", "--json", ...SOURCES], {
    encoding: "utf8",
    maxBuffer: 64 << 20,
  }),
);

/** Lists the options of `startMember`, a host, a group and a database. */
export function optionTables(): string[] {
  // Its other properties only merge the options of the host and the group.
  const withOwnDefault = propertiesOf("MemberOptions").filter(defaultOf);
  return [
    [...propertiesOf("ServerMemberOptions"), ...withOwnDefault],
    propertiesOf("RaftHostOptions"),
    propertiesOf("GroupOptions"),
    propertiesOf("DatabaseOptions"),
  ].map((options) =>
    table(["Option", "Default", "Description"], rowsOf(options))
  );
}

function propertiesOf(name: string): Property[] {
  // A re-export has the same name, but no properties.
  const properties = Object.values(nodes).flatMap(({ symbols }) => symbols)
    .filter((symbol) => symbol.name === name)
    .flatMap(({ declarations }) => declarations[0]?.def?.properties ?? []);
  if (properties.length > 0) return properties;
  throw new Error(`Cannot find the interface ${name} in ${SOURCES.join(", ")}`);
}

function rowsOf(options: readonly Property[], prefix = ""): string[][] {
  return options.flatMap((option) => {
    const name = prefix + option.name;
    const nested = nestedIn(option.tsType);
    if (nested.length > 0) return rowsOf(nested, `${name}.`);
    const [summary = ""] = (option.jsDoc?.doc ?? "")
      .replace(/\s+\(thesis\s[^)]*\)/g, "")
      .replace(/\{@linkcode\s+([^}]+)\}/g, "`$1`")
      .split(/(?<=\.)\s/);
    const value = defaultOf(option) ?? (option.optional ? "" : "required");
    return [[code(name), value, summary]];
  });
}

/** Returns the options inside a section such as `tuning`. */
function nestedIn(type: Type): Property[] {
  switch (type.kind) {
    case "union":
    case "intersection":
      return type.value.flatMap(nestedIn);
    case "typeLiteral":
      return type.value.properties;
    case "typeRef": {
      const { typeName } = type.value;
      if (typeName === "SessionLimitOptions") return propertiesOf(typeName);
      // `deno doc` does not evaluate this mapped type.
      return typeName === "CoreOptions"
        ? propertiesOf("CoreConfig").filter(({ name }) => name in GROUP_TUNING)
        : [];
    }
    default:
      return [];
  }
}

function defaultOf({ jsDoc }: Property): string | undefined {
  const value = jsDoc?.tags?.find(({ kind }) => kind === "default")?.value;
  return value?.replace(/^([\d_]+|true|false|".*"|\[\]|\w+\(\))$/, code);
}
