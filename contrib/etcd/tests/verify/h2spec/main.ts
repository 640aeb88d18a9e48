/**
 * Runs h2spec, the conformance suite for HTTP/2, against the etcd port.
 *
 * @module
 */
import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import process from "node:process";
import { withMembers } from "../../support/etcd/cluster.ts";

/** The number of cases in h2spec 2.6.0. */
const CASES = 146;

/**
 * The cases that do not apply to the etcd port, by reason. h2spec sends no gRPC
 * requests, so the port refuses each one as soon as it has the headers.
 */
const ETCD_EXCEPTIONS = {
  "The case needs a response with a body, and a gRPC error has none": [
    "generic/2/2",
    "generic/2/3",
    "http2/6.5.3/1",
    "http2/6.9.1/1",
    "http2/6.9.2/1",
    "http2/6.9.2/2",
  ],
  "The port has reset the stream already, so it must ignore late frames": [
    "http2/5.1/8",
    "http2/5.1/9",
    "http2/6.9/2",
    "http2/6.9.1/3",
    "http2/8.1/1",
    "http2/8.1.2.1/3",
    "http2/8.1.2.6/1",
    "http2/8.1.2.6/2",
  ],
  "Refused streams end at once, so they never reach the limit": [
    "http2/5.1.2/1",
  ],
};

/** Returns the description of each case that failed or was skipped, by its id. */
async function runH2spec(port: number): Promise<Map<string, string>> {
  const folder = mkdtempSync(join(tmpdir(), "h2spec-"));
  try {
    const path = join(folder, "report.xml");
    const args = ["--port", `${port}`, "--junit-report", path];
    await once(spawn("h2spec", args, { stdio: "ignore" }), "close");
    return parseReport(readFileSync(path, "utf8"));
  } finally {
    rmSync(folder, { recursive: true });
  }
}

function parseReport(xml: string): Map<string, string> {
  const testCase =
    /<testcase package="(.*?)" classname="(.*?)".*?>(.*?)<\/testcase>/gs;
  const cases = [...xml.matchAll(testCase)];
  if (cases.length !== CASES) {
    throw new Error(`h2spec ran ${cases.length} cases, expected ${CASES}`);
  }
  const problems = new Map<string, string>();
  for (const [section, list] of Map.groupBy(cases, ([, name]) => name)) {
    for (const [at, [, , title, result = ""]] of list.entries()) {
      if (result.trim() === "") continue;
      problems.set(`${section}/${at + 1}`, `${title}${result}`);
    }
  }
  return problems;
}

async function check(
  name: string,
  port: number,
  exceptions: readonly string[],
): Promise<void> {
  const problems = await runH2spec(port);
  console.log(`${name}: ${CASES - problems.size} of ${CASES} cases pass`);
  for (const [id, description] of problems) {
    if (exceptions.includes(id)) continue;
    console.error(`${name} fails ${id}: ${description}`);
    process.exitCode = 1;
  }
}

await withMembers(
  1,
  ({ server }) =>
    check("The etcd port", server.port, Object.values(ETCD_EXCEPTIONS).flat()),
);
