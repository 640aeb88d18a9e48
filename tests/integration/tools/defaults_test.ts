/**
 * Compares the defaults that the doc comments and the guides state with the code.
 * Most schemas are private to their modules, so this reads the source text.
 */
import { globSync, readFileSync } from "node:fs";
import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { DEFAULT_CONFIG } from "../../../src/core/config.ts";
import { KV_LIMITS } from "../../../src/machines/kv/limits.ts";
import { listLibraryFiles } from "../../../tools/module_doc.ts";
import { present } from "../../support/present.ts";

type Value = number | string | boolean;

/** The modules that apply the defaults which another module documents. */
const APPLIED_IN: Readonly<Record<string, readonly string[]>> = {
  "src/admin/options.ts": ["src/admin/app.ts"],
  "src/contracts/state_machine.ts": ["src/rsm/machine_runner.ts"],
  "src/host/options.ts": ["src/host/settings.ts", "src/host/reads/reads.ts"],
  "src/machines/define/store/keys.ts": [
    "src/machines/define/state/selection.ts",
  ],
  "src/machines/define/types.ts": ["src/machines/define/releases/release.ts"],
  "src/machines/kv/queries.ts": ["src/machines/kv/machine.ts"],
  "src/simulator/base/workload.ts": ["src/simulator/world/releases.ts"],
  "src/sqlite/types.ts": ["src/sqlite/mod.ts"],
  "storage/kv/kv_storage.ts": ["storage/common/options.ts"],
  "storage/wal/options.ts": ["storage/common/options.ts"],
};

const UNITS: Readonly<Record<string, number>> = {
  ...{ KiB: 2 ** 10, MiB: 2 ** 20, GiB: 2 ** 30 },
  ...{ ms: 1, s: 1_000, seconds: 1_000, minutes: 60_000, hours: 3_600_000 },
  hour: 3_600_000,
};
const FIGURE = String.raw`\d[\d_,]*(?: (?:${Object.keys(UNITS).join("|")}))?`;

const COMMENT = /\/\*\*.*?\*\//gs;
const TAG = /@default \{(?<text>[^}]*)\}[\s*]*\*\/\s*readonly (?<name>\w+)/g;

const SOURCES = new Map(
  listLibraryFiles().map((file) => [file, readFileSync(file, "utf8")]),
);

/** Reads `10_000`, `10^12`, `4 MiB`, `true` or `"voter"`, but no description. */
function parse(text: string): Value | undefined {
  if (/^(?:true|false|"[^"]*")$/.test(text)) return JSON.parse(text);
  if (/^10\^\d+$/.test(text)) return 10 ** Number(text.slice(3));
  if (!new RegExp(`^${FIGURE}$`).test(text)) return undefined;
  const [digits = "", unit = "ms"] = text.split(" ");
  return Number(digits.replace(/[_,]/g, "")) * present(UNITS[unit]);
}

/** Evaluates a literal, a constant, a product or a shift. */
function evaluate(expression: string, file: string): Value | undefined {
  const [, left, operator, right = ""] =
    /^(\S+) (\*|<<) (.+)$/.exec(expression) ?? [];
  if (left !== undefined) {
    const [a, b] = [left, right].map((it) => Number(evaluate(it, file)));
    return operator === "*"
      ? present(a) * present(b)
      : present(a) << present(b);
  }
  const [owner, key = ""] = expression.split(".");
  if (owner === "DEFAULT_CONFIG") return Reflect.get(DEFAULT_CONFIG, key);
  if (owner === "KV_LIMITS") return Reflect.get(KV_LIMITS, key);
  if (!/^[A-Z_]+$/.test(expression)) return parse(expression);
  for (const path of [file, ...SOURCES.keys()]) {
    const prefix = path === file ? "const" : "export const";
    const pattern = `${prefix} ${expression}(?:: \\w+)? = ([^;]+);`;
    const found = new RegExp(pattern).exec(present(SOURCES.get(path)))?.[1];
    if (found !== undefined) return evaluate(found, path);
  }
  return undefined;
}

/** Returns the values that a module gives to an option that is missing. */
function appliedDefaults(name: string, file: string): Value[] {
  const code = present(SOURCES.get(file)).replace(COMMENT, "")
    .replace(/\s+/g, " ");
  const value = String.raw`([^,;(){}?]+?) ?[,;)}]`;
  const schema = String
    .raw`(?:[^(),]|\((?:[^()]|\((?:[^()]|\([^()]*\))*\))*\))+`;
  const constant = name.replace(/[A-Z]/g, "_$&").toUpperCase();
  return [
    `(?:${name}:|const ${constant}: [^=]+=) z\\._default\\(${schema}, ${value}`,
    `${name} \\?\\? ${value}`,
    `(?:[{,] |#)${name} = (?:Math\\.max\\()?${value}`,
  ].flatMap((pattern) => [...code.matchAll(new RegExp(pattern, "g"))])
    .flatMap(([, expression = ""]) => evaluate(expression, file) ?? []);
}

const STATED = [...SOURCES].flatMap(([file, source]) =>
  [...source.matchAll(TAG)].flatMap(
    ({ groups: { name = "", text = "" } = {} }) => {
      const value = parse(text);
      return value === undefined ? [] : [{ file, name, value }];
    },
  )
);

describe("the defaults", () => {
  it("in @default tags are those of the code", () => {
    const wrong = STATED.flatMap(({ file, name, value }) => {
      const applied = file === "src/core/config.ts"
        ? [Reflect.get(DEFAULT_CONFIG, name)]
        : [file, ...APPLIED_IN[file] ?? []]
          .flatMap((path) => appliedDefaults(name, path));
      // Code that tests for a flag or a string names no default.
      const isImplied = applied.length === 0 && typeof value !== "number";
      const isRight = applied.length > 0 && applied.every((it) => it === value);
      return isImplied || isRight
        ? []
        : `${file}: ${name} is documented as ${value}, found [${applied}]`;
    });
    assert(STATED.length > 100, `Found only ${STATED.length} tags`);
    assertEquals(wrong, []);
  });

  it("in the prose of doc comments are those of the code", () => {
    const option = (name: string, file: string) =>
      Number(appliedDefaults(name, file)[0]);
    const long = evaluate("LONG_TIMEOUT_MS", "src/sqlite/database.ts");
    const expected = {
      "src/catalog/types.ts": [
        evaluate("RESTORE_MS", "src/catalog/catalog.ts"),
      ],
      "src/host/defined/named_calls.ts": [
        option("retentionMs", "src/machines/define/releases/release.ts"),
      ],
      "src/host/raft_group.ts": [
        evaluate("REQUEST_MS", "src/host/raft_host.ts"),
      ],
      "src/rpc/client.ts": [evaluate("TIMEOUT_MS", "src/rpc/protocol.ts")],
      "src/sqlite/types.ts": [long, long],
    };
    const claim = new RegExp(
      `(${FIGURE}) by default|[Dd]efaults?(?::| to| \\w+ is| is)? \`?(${FIGURE})`,
      "g",
    );
    const found = [...SOURCES].flatMap(([file, source]) => {
      const prose = source.match(COMMENT)?.join().replace(/\s+\* /g, " ") ?? "";
      const values = [...prose.matchAll(claim)]
        .map(([, before, after]) => parse(before ?? present(after)));
      return values.length > 0 ? [[file, values]] : [];
    });
    assertEquals(Object.fromEntries(found), expected, "Prefer a @default tag");
  });

  it("in the help of the command line are those of the code", () => {
    const help = present(SOURCES.get("src/cli/commands.ts"));
    const figures = help.match(/(?<= \()\d{2,}(?=[;)])/g)?.map(Number);
    assertEquals(figures, [
      evaluate("DEFAULT_SKIP", "src/rsm/restore_group.ts"),
      evaluate("DEFAULT_ROWS", "src/cli/data_commands.ts"),
    ]);
  });

  it("that the guides put after the name of an option belong to such an option", () => {
    const claim = new RegExp(
      `\`(?:\\w+\\.)?(\\w+)\` \\((${FIGURE})(?: by default)?\\)`,
      "g",
    );
    const claims = globSync(["README.md", "docs/*/*.md"]).flatMap((page) =>
      [...readFileSync(page, "utf8").replace(/\s+/g, " ").matchAll(claim)]
        .map(([text, name, figure = ""]) => ({ figure, name, page, text }))
    ).filter(({ name }) => STATED.some((it) => it.name === name));
    const wrong = claims.filter(({ figure, name }) =>
      !STATED.some((it) => it.name === name && it.value === parse(figure))
    );
    assert(claims.length > 0);
    assertEquals(wrong.map(({ page, text }) => `${page}: ${text}`), []);
  });
});
