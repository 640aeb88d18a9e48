/**
 * Compares the exports of all entry points with `public_api.json`, so that the
 * public API changes only on purpose.
 */
import { execFileSync } from "node:child_process";
import { readFileSync } from "node:fs";
import { before, describe, it } from "node:test";
import { pathToFileURL } from "node:url";
import { assertEquals } from "@std/assert";
import { isExperimental } from "../../../tools/module_doc.ts";
import { readEntryPoints } from "../../../tools/packages.ts";

/** An export in the output of `deno doc --json`. */
interface DocSymbol {
  readonly name: string;
  readonly declarations: readonly {
    readonly kind: string;
    readonly declarationKind: string;
    readonly location: { readonly filename: string };
  }[];
}

const symbolsOf = new Map<string, readonly DocSymbol[]>();

/** Returns the exported names of the stable or the experimental entry points. */
function exportsOf(kind: "stable" | "experimental"): Record<string, string[]> {
  return Object.fromEntries(
    [...readEntryPoints()]
      .filter(([, file]) => isExperimental(file) === (kind === "experimental"))
      .map((
        [specifier],
      ) => [
        specifier,
        (symbolsOf.get(specifier) ?? []).map(({ name }) => name).sort(),
      ]),
  );
}

describe("The entry points", () => {
  before(() => {
    const entries = readEntryPoints();
    const args = ["doc", "--json", ...entries.values()];
    const { nodes } = JSON.parse(
      execFileSync(Deno.execPath(), args, {
        encoding: "utf8",
        maxBuffer: Infinity,
      }),
    );
    for (const [specifier, file] of entries) {
      const symbols: readonly DocSymbol[] =
        nodes[pathToFileURL(file).href]?.symbols ?? [];
      symbolsOf.set(
        specifier,
        symbols.filter(({ declarations }) =>
          declarations.some(({ declarationKind }) =>
            declarationKind === "export"
          )
        ),
      );
    }
  });

  it("export the names in public_api.json", () => {
    const found = {
      stable: exportsOf("stable"),
      experimental: exportsOf("experimental"),
    };
    const listed = readFileSync(
      "tests/integration/tools/public_api.json",
      "utf8",
    );
    assertEquals(found, JSON.parse(listed));
  });

  it("never export two different declarations under the same name", () => {
    const filesOf = new Map<string, Set<string>>();
    for (const { declarations, name } of [...symbolsOf.values()].flat()) {
      const files = filesOf.get(name) ?? new Set();
      filesOf.set(name, files);
      for (const { kind, location } of declarations) {
        // A reference points to the same export of another entry point.
        if (kind !== "reference") files.add(location.filename);
      }
    }
    assertEquals([...filesOf].filter(([, files]) => files.size > 1), []);
  });
});
