/**
 * Compares `@default` tags with what the option parsers fill in.
 *
 * This covers only the interfaces in `PARSED`, and only tags that state a value,
 * such as `true` or `4 MiB`. The other options have private parsers, or get their
 * defaults where they are used, so no test compares their tags with the code.
 */
import { execFileSync } from "node:child_process";
import { describe, it } from "node:test";
import { pathToFileURL } from "node:url";
import { assert, assertEquals } from "@std/assert";
import { parseAdminOptions } from "../../../src/admin/options.ts";
import { resolveConfig } from "../../../src/core/config.ts";
import {
  parseGroupOptions,
  parseHostOptions,
} from "../../../src/host/settings.ts";
import { MEMBER_OPTIONS } from "../../../src/member/start_member.ts";
import { parseLimits } from "../../../src/rsm/limits.ts";
import { MemoryStorage } from "../../../storage/memory.ts";
import { readOptions } from "../../../storage/wal/options.ts";
import { resolveLinkOptions } from "../../../transports/link/options.ts";
import { MemoryNetwork } from "../../../transports/memory.ts";
import { Journal } from "../../support/host/machines.ts";

const host = parseHostOptions({
  deployment: "test",
  storage: new MemoryStorage(),
  transport: new MemoryNetwork().transport(),
});
const group = parseGroupOptions({ group: 1, machine: new Journal() });
const member = {
  group: MEMBER_OPTIONS.group.parse(undefined),
  deployment: MEMBER_OPTIONS.deployment.parse(undefined),
};
const wal = readOptions({ directory: "data" });
const link = resolveLinkOptions({});

/** The file and name of each interface, and its options after parsing. */
const PARSED: readonly [string, string, object][] = [
  ["src/admin/options.ts", "AdminOptions", parseAdminOptions({})],
  ["src/core/config.ts", "CoreConfig", resolveConfig({})],
  ["src/host/options.ts", "RaftHostOptions", host],
  ["src/host/options.ts", "GroupOptions", group],
  ["src/member/start_member.ts", "MemberOptions", member],
  ["src/rsm/limits.ts", "SessionLimitOptions", parseLimits({})],
  // These two parsers move the options of `tuning` to the top level.
  ["storage/wal/options.ts", "WalStorageOptions", { ...wal, tuning: wal }],
  ["transports/link/options.ts", "LinkOptions", { ...link, tuning: link }],
];

/** The admin app applies these defaults after it has parsed its options. */
const APPLIED_LATER = ["AdminOptions.group", "AdminOptions.insecure"];

/** An interface or a type in the output of `deno doc --json`. */
interface DocType {
  readonly properties?: readonly {
    readonly name: string;
    readonly jsDoc?: { tags?: { kind: string; value?: string }[] };
    readonly tsType: DocType;
  }[];
  /** The members of a union or an intersection, or the body of an object type. */
  readonly value?: DocType | DocType[];
}

/** Returns the stated value, or `undefined` if the tag describes one in words. */
function parseTag(text: string): unknown {
  if (/^(?:true|false|"[^"]*")$/.test(text)) return JSON.parse(text);
  const [, digits, isMiB] = /^([\d_]+)( MiB)?$/.exec(text) ?? [];
  if (digits === undefined) return undefined;
  return Number(digits.replaceAll("_", "")) * (isMiB ? 2 ** 20 : 1);
}

/** Pairs each tag with the parsed value, also in sections such as `tuning`. */
function* pairDefaults(
  path: string,
  type: DocType,
  parsed: unknown,
): Generator<{ path: string; documented: unknown; actual: unknown }> {
  for (const part of [type.value ?? []].flat()) {
    yield* pairDefaults(path, part, parsed);
  }
  for (const { jsDoc, name, tsType } of type.properties ?? []) {
    const tag = jsDoc?.tags?.find(({ kind }) => kind === "default");
    const documented = parseTag(tag?.value ?? "");
    const actual = Object(parsed)[name];
    if (documented !== undefined) {
      yield { path: `${path}.${name}`, documented, actual };
    }
    yield* pairDefaults(`${path}.${name}`, tsType, actual);
  }
}

describe("the @default tags", () => {
  for (const [file, name, parsed] of PARSED) {
    it(`of ${name} match its parser`, () => {
      const { nodes } = JSON.parse(
        execFileSync(Deno.execPath(), ["doc", "--json", file], {
          encoding: "utf8",
          maxBuffer: Infinity,
        }),
      );
      const { declarations } = nodes[pathToFileURL(file).href].symbols
        .find((symbol: { name: string }) => symbol.name === name);
      const pairs = [...pairDefaults(name, declarations[0].def, parsed)]
        .filter(({ path }) => !APPLIED_LATER.includes(path));
      assert(pairs.length > 0, `Found no tags in ${name}`);
      assertEquals(pairs.filter((it) => it.documented !== it.actual), []);
    });
  }
});
