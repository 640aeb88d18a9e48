/** Checks what the sources of the server import. */
import { assertEquals } from "@std/assert";
import { readFileSync } from "node:fs";
import { before, describe, it } from "node:test";
import {
  type Import,
  readModuleGraph,
} from "../../../../tools/module_graph.ts";

const ROOT = "contrib/etcd/";
const INTERNAL = `${ROOT}internal.ts`;

/** A file may import from its own folder and from those after it. */
const ORDER: readonly string[] = [
  "main.ts",
  "server/",
  "etcd/",
  "http/",
  "http2/",
  "config/",
  "util/",
  "internal.ts",
  "deno.json",
];

/** Remove names from this list when you can, but do not add any. */
const PRIVATE_NAMES = `
  ADDRESS AccessTokens CREDENTIAL_FILES CliExitCode CommandIo ConnectionLimits
  Connections EXIT ExitError FlagSpec HOST_NAMES HostPort MEMBER_NAMES PATH
  PeerTrust Program RangeIndex ReloadedFiles SOCKET_OPTIONS STALLED_MS Slab
  SortRange Throttle TlsProblem allowKeepAlive checkTlsCredentials clip contains
  createHttpServer decodeText describeSlip dropExpired exitCodeOf findJsonLoss
  formatCommandLine formatHostPort hasAccess hasWildcardHost hashBytes hashText
  httpsOptions isExposed isHealthCheck isWebSocketUrl joinBytes onStopRequest
  openProcessIo parseCertificates parseHostPort parseTime prepareProcess
  resolveDataPath runListener runProgram scheduler toSortKey toSortRange
  trustOptions usage variableName viewOf
`.trim().split(/\s+/);

function isSource(path: string): boolean {
  return path.startsWith(ROOT) && !/^contrib\/etcd\/(docs|tests)\//.test(path);
}

function describeImport({ from, to }: Import): string {
  return `${from} -> ${to}`;
}

describe("The sources of the etcd server", () => {
  let files: readonly string[];
  /** Only those of files in this repository. */
  let imports: readonly Import[];
  before(async () => {
    const graph = await readModuleGraph();
    files = graph.files.filter(isSource);
    imports = graph.imports.filter((it) => it.isLocal && isSource(it.from));
  });

  it("use exactly the listed private names of the library", () => {
    const code = readFileSync(INTERNAL, "utf8")
      .replace(/\/\*.*?\*\/|^\/\/.*?$/gms, "");
    const reexport = /^export \{([^}]*)\} from "[^"]+";$/gm;
    // Any other statement, such as `export *`, could hide further names.
    assertEquals(code.replace(reexport, "").trim(), "");
    const names = [...code.matchAll(reexport)]
      .flatMap(([, list = ""]) => list.match(/\b(?!type\b)\w+/g) ?? []);
    assertEquals(names.sort(), PRIVATE_NAMES);
  });

  it("import private paths only in internal.ts", () => {
    const wrong = imports.filter(({ from, specifier, to }) =>
      from !== INTERNAL && !isSource(to) &&
      !/^@balsa\/raft(?:\/|$)/.test(specifier)
    );
    assertEquals(wrong.map(describeImport), []);
  });

  it("have no imports from lower to higher folders", () => {
    const levelOf = (path: string) =>
      ORDER.findIndex((name) => path.startsWith(ROOT + name));
    assertEquals(files.includes(INTERNAL), true);
    assertEquals(files.filter((path) => levelOf(path) < 0), []);
    const upward = imports.filter(({ from, to }) =>
      isSource(to) && levelOf(to) < levelOf(from)
    );
    assertEquals(upward.map(describeImport), []);
  });
});
