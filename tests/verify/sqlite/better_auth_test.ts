/**
 * Runs the adapter suite that Better Auth publishes on npm, in its newest release.
 * The suite's process is one of three members, whose leader is killed repeatedly.
 */
import { execSync } from "node:child_process";
import { copyFileSync, readFileSync, writeFileSync } from "node:fs";
import { before, describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { buildNpmPackage } from "../../../tools/build_npm.ts";
import { tutorialFile } from "../../support/e2e/docs/tutorial.ts";
import { TestProcess } from "../../support/e2e/process.ts";
import { IDS, startCluster } from "../../support/e2e/sqlite/cluster.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";
import { killLeadersDuring } from "./leader_kills.ts";

const PACKAGES =
  "better-auth @better-auth/test-utils kysely drizzle-orm vitest typescript @types/node";
const SUITE_MEMBER = 3;
const MIN_KILLS = 3;

interface Report {
  readonly testResults: {
    readonly assertionResults: { readonly status: string }[];
  }[];
}

const cwd = temporaryDirectory();

function run(command: string): void {
  execSync(command, { cwd, stdio: "inherit" });
}

before(() => {
  writeFileSync(`${cwd}/package.json`, `{ "type": "module" }`);
  run(`npm install ${buildNpmPackage(cwd)} ${PACKAGES}`);
  const guide = tutorialFile("auth.ts", "docs/guides/sqlite-orms.md");
  writeFileSync(`${cwd}/auth.ts`, guide);
  const suite = new URL("better_auth_suite.js", import.meta.url);
  copyFileSync(suite, `${cwd}/suite.test.js`);
});

describe("Better Auth", () => {
  it("type-checks as the guide sets it up", () =>
    run(
      "npx tsc --noEmit --strict --skipLibCheck --module nodenext --types node auth.ts",
    ));

  for (const orm of ["kysely", "drizzle"]) {
    it(`passes its adapter suite with ${orm} while leaders are killed`, async () => {
      await using cluster = await startCluster();
      await cluster.kill([SUITE_MEMBER]);
      const MEMBER = JSON.stringify({
        id: SUITE_MEMBER,
        members: IDS.map((id) => cluster.address(id)),
        directory: cluster.memberDirectory(SUITE_MEMBER),
        secret: "s".repeat(32),
      });
      const command =
        `node_modules/.bin/vitest run --reporter default --reporter json --outputFile ${orm}.json`;
      const env = { MEMBER, ORM: orm };
      const suite = new TestProcess(command.split(" "), { cwd, env });
      const kills = await killLeadersDuring(cluster, SUITE_MEMBER, suite.ended);

      const { code, err, out } = await suite.ended;
      assertEquals(code, 0, `${out}\n${err}`);
      const report: Report = JSON.parse(
        readFileSync(`${cwd}/${orm}.json`, "utf8"),
      );
      const tests = report.testResults.flatMap((file) => file.assertionResults);
      assertEquals(tests.filter(({ status }) => status !== "passed"), []);
      assert(kills >= MIN_KILLS, `Only ${kills} leaders were killed`);
      console.log(`${orm}: ${tests.length} tests passed, ${kills} kills`);
      await cluster.start([SUITE_MEMBER]);
      await cluster.assertAgreement();
    });
  }
});
