/**
 * Compares the public API with `public_api.txt`, so that it changes only on
 * purpose. With `BALSA_UPDATE=1`, this test rewrites that file.
 */
import { execFileSync, spawnSync } from "node:child_process";
import { writeFileSync } from "node:fs";
import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { readEntryPoints } from "../../../tools/packages.ts";
import { describePublicApi } from "../../../tools/public_api.ts";

const RECORD = "tests/integration/tools/public_api.txt";

/** An export in the output of `deno doc --json`. */
interface DocSymbol {
  readonly name: string;
  readonly declarations: readonly {
    readonly kind: string;
    readonly declarationKind: string;
    readonly location: { readonly filename: string };
  }[];
}

describe("The entry points", () => {
  it("have the names and signatures in public_api.txt", () => {
    const found = describePublicApi();
    if (Deno.env.get("BALSA_UPDATE") === "1") writeFileSync(RECORD, found);
    // Unlike `assertEquals`, Git prints only the lines around each change.
    const { error, status, stdout } = spawnSync(
      "git",
      ["diff", "--no-index", "--no-ext-diff", RECORD, "-"],
      { encoding: "utf8", input: found },
    );
    assert(
      status === 0,
      error?.message ??
        `The public API has changed. To record it, set BALSA_UPDATE=1.\n${stdout}`,
    );
  });

  it("never export two different declarations under the same name", () => {
    const args = ["doc", "--json", ...readEntryPoints().values()];
    const nodes: Record<string, { symbols?: DocSymbol[] }> = JSON.parse(
      execFileSync(Deno.execPath(), args, {
        encoding: "utf8",
        maxBuffer: Infinity,
      }),
    ).nodes;
    const exported = Object.values(nodes)
      .flatMap(({ symbols = [] }) => symbols)
      .filter(({ declarations }) =>
        declarations.some(({ declarationKind }) => declarationKind === "export")
      );
    assert(exported.length > 0);
    const filesOf = new Map<string, Set<string>>();
    for (const { declarations, name } of exported) {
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
