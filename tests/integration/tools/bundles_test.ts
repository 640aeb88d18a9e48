/**
 * Bundles each portable entry point for the browser, and prints its size.
 *
 * A size is that of all exports with their dependencies, minified and gzipped,
 * in kB of 1,000 bytes. Most of the root bundle is the host and the core, in many
 * small files, so only removing features would shrink it much. Leaving out zod,
 * its compiled object parsers or cbor-x saves little.
 */
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import process from "node:process";
import { describe, it } from "node:test";
import { gzipSync } from "node:zlib";
import { assert, assertEquals } from "@std/assert";
import { readEntryPoints } from "../../../tools/packages.ts";
import { run } from "../../../tools/programs.ts";

interface Portable {
  /** Set only where users feel the size, and with a tenth of room to grow. */
  readonly maxKb?: number;
  /** Exports that open files, and load `node:` modules when they are called. */
  readonly except?: readonly string[];
}

/** The entry points that need only web standards. */
const PORTABLE: Readonly<Record<string, Portable>> = {
  "@balsa/raft": {},
  "@balsa/raft/client": { maxKb: 40 },
  "@balsa/raft/rpc": {},
  "@balsa/raft/core": { maxKb: 26 },
  "@balsa/raft/catalog": {},
  "@balsa/raft/machines/kv": {},
  "@balsa/raft/storage/kv": {
    except: ["openDenoKv", "openSqliteKv"],
  },
  "@balsa/raft/transports/websocket": {},
  "@balsa/raft/transports/link": {},
  "@balsa/raft/durable-object": {},
  "@balsa/raft/metrics": {},
  "@balsa/raft/testing": {},
  "@balsa/raft/simulator": {},
};

/** The entry points that need Deno, Bun or Node. */
const NOT_PORTABLE: readonly string[] = [
  "@balsa/raft/member",
  "@balsa/raft/sqlite",
  "@balsa/raft/storage/wal",
  "@balsa/raft/transports/tcp",
  "@balsa/raft/transports/http",
  "@balsa/raft/workers",
  "@balsa/raft/admin",
  "@balsa/raft/recovery",
  "@balsa/raft/cli",
];

function bundle(program: string): string {
  // Only files within the workspace can import its packages by name.
  mkdirSync("dist", { recursive: true });
  const folder = mkdtempSync("dist/bundle-");
  try {
    writeFileSync(`${folder}/main.ts`, program);
    return run(process.execPath, [
      ...["bundle", "--quiet", "--platform=browser", "--minify"],
      ...["--external=node:*", "--external=cloudflare:*", `${folder}/main.ts`],
    ]);
  } finally {
    rmSync(folder, { recursive: true });
  }
}

function nodeImportsOf(code: string): string[] {
  return code.match(/(?<=\b(?:from|import)\s*\(?")node:[^"]+/g) ?? [];
}

/** The classic API adds 12 kB, and sets the global locale of zod. */
function hasClassicZod(code: string): boolean {
  return code.includes('"ZodType"');
}

function assertFits(name: string, code: string, maxKb = Infinity): void {
  const kb = gzipSync(code).length / 1000;
  console.log(`${kb.toFixed(1).padStart(6)} kB  ${name}`);
  assertEquals(nodeImportsOf(code), []);
  assert(kb <= maxKb, `${name} has ${kb} kB, expected at most ${maxKb}`);
}

async function exportsOf(name: string, { except }: Portable): Promise<string> {
  if (except === undefined) return "*";
  const all = Object.keys(await import(name));
  return `{ ${all.filter((one) => !except.includes(one)).join(", ")} }`;
}

describe("Each entry point", () => {
  it("is listed as either portable or not", () => {
    assertEquals(
      [...Object.keys(PORTABLE), ...NOT_PORTABLE].sort(),
      [...readEntryPoints().keys()].sort(),
    );
  });
});

describe("A bundle for the browser", () => {
  for (const [name, entry] of Object.entries(PORTABLE)) {
    const cap = entry.maxKb ? ` and at most ${entry.maxKb} kB` : "";
    it(`of ${name} has no node: import${cap}`, async () => {
      const code = bundle(
        `export ${await exportsOf(name, entry)} from "${name}";`,
      );
      assertFits(name, code, entry.maxKb);
      assert(
        !hasClassicZod(code),
        `${name} imports "zod", expected "zod/mini"`,
      );
    });
  }

  it("of the example with Durable Objects has no node: import", () => {
    const path = "examples/durable_objects/worker.ts";
    assertFits(
      path,
      bundle(`export { default, Member } from "../../${path}";`),
      286,
    );
  });

  it("reveals node: imports in any form, and use of zod's classic API", () => {
    const code = bundle(`
      import "node:fs";
      export { join } from "node:path";
      export { int } from "zod";
      export const load = () => import("node:os");
    `);
    assertEquals(nodeImportsOf(code).sort(), [
      "node:fs",
      "node:os",
      "node:path",
    ]);
    assert(hasClassicZod(code));
  });
});
