/** Tests `groups backup` and `groups restore` over sockets. */
import { assert, assertEquals } from "@std/assert";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { describe, it } from "node:test";
import type { Catalog } from "@balsa/raft/catalog";
import { verifyBackup } from "@balsa/raft/recovery";
import {
  has,
  type KvGroup,
  put,
  withHosts,
} from "../../support/catalog/hosts.ts";
import { holdMove } from "../../support/catalog/moves.ts";
import { operate } from "../../support/cli/operator.ts";
import { balsa, withServer } from "../../support/cli/run.ts";
import { RecordingLogger } from "../../support/logger.ts";
import { assertMentions } from "../../support/messages.ts";
import { present } from "../../support/present.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";

const NAME = "a/b c";

interface Setup {
  readonly catalog: Catalog<KvGroup>;
  readonly file: string;
  readonly log: RecordingLogger;
  groups(...args: string[]): Promise<string>;
}

/** The tenant's backup has three parts. */
function withTenant(test: (setup: Setup) => Promise<void>): Promise<void> {
  return withHosts(1, async (hosts) => {
    const log = new RecordingLogger();
    const { catalog } = await hosts.start(1, { host: { log } });
    const tenant = await catalog.create(NAME);
    for (const key of "vwxyz") {
      await tenant.propose({
        type: "put",
        key,
        value: new Uint8Array(500_000),
      });
    }
    const file = join(temporaryDirectory(), "backup");
    const groups = (...args: string[]) => operate(catalog, "groups", ...args);
    await test({ catalog, file, groups, log });
  }, { realIo: true });
}

describe("balsa groups backup and restore", () => {
  it("replace a group once for each idempotency key", () =>
    withTenant(async ({ catalog, file, groups, log }) => {
      assertMentions(await groups("backup", NAME, file), `group "${NAME}" in`);
      assertMentions((await balsa("verify-backup", file)).out, `"${NAME}",`);
      for (const [key, isKept] of [["1", false], ["1", true], ["2", false]]) {
        await put(present(catalog.get(NAME)), "later");
        const flags = ["--replace", `--idempotency-key=${key}`];
        assertMentions(
          await groups("restore", NAME, file, ...flags),
          "restored",
        );
        assertEquals(await has(catalog.get(NAME), "later"), isKept);
        assert(await has(catalog.get(NAME), "z"));
      }
      assertMentions(log.problems.join(), `replace group "${NAME}": done`);
    }));

  it("clone from a cluster's backup, and report refusals during the upload", () =>
    withTenant(async ({ catalog, file, groups }) => {
      await operate(catalog, "backup", file);
      assertMentions((await balsa("verify-backup", file)).out, ", 2 groups\n");
      const restore = (name: string, ...flags: string[]) =>
        groups("restore", name, file, "--json", ...flags);
      assertMentions(await restore(NAME), "groupExists", "use --replace");
      assertMentions(await restore("copy"), "badRequest", "no group");
      assertMentions(await groups("restore", "copy", file), "with --from");
      await restore("copy", "--from", NAME);
      assert(await has(catalog.get("copy"), "z"));
      writeFileSync(file, readFileSync(file).fill(7, 9_000, 9_001));
      assertMentions(
        await restore(NAME, "--replace"),
        '"corrupt"',
        "Cannot restore group",
      );
      assert(await has(catalog.get(NAME), "z"));
    }));

  it("offer no retry if the group to replace is fenced", () =>
    withHosts(1, async (hosts) => {
      const { catalog, host } = await hosts.start(1);
      await catalog.create("a");
      const file = join(temporaryDirectory(), "backup");
      await operate(catalog, "groups", "backup", "a", file);
      await holdMove(host, "a");
      const args = ["groups", "restore", "a", file, "--replace"];
      const text = await operate(catalog, ...args);
      assertMentions(text, "moving");
      assert(!text.includes("--idempotency-key"), text);
    }, { realIo: true }));

  it("print the key for a retry if the outcome is unknown", async () => {
    const file = join(temporaryDirectory(), "backup");
    writeFileSync(file, "data");
    let key: unknown;
    await withServer((request, response) => {
      key ??= request.headers["idempotency-key"];
      if (request.method === "PUT") response.statusCode = 502;
      response.end(JSON.stringify({ upload: crypto.randomUUID(), offset: 0 }));
    }, async (address) => {
      const { err } = await balsa(
        "groups",
        "restore",
        "a",
        file,
        "--endpoint",
        address,
      );
      assertMentions(err, `--idempotency-key=${key}`);
    });
  });

  it("name flags in errors, like balsa restore", () =>
    withTenant(async ({ catalog, file }) => {
      await operate(catalog, "backup", file);
      const { manifest } = await verifyBackup(file);
      const restore = async (flag: string) =>
        (await balsa(
          ...["restore", file, `--data=${file}.data`, "--address=a:1", flag],
          `--deployment=${manifest.deployment}`,
        )).err;
      assertMentions(await restore("--json"), 'name with --same-deployment"');
      assertMentions(
        await restore(`--skip-revisions=${10 ** 14}`),
        ": --skip-revisions is",
      );
      assertMentions(await restore("--members=1=a:1,1=b:1"), ": --members has");
    }));

  it("are what balsa restore suggests for a tenant's backup", () =>
    withTenant(async ({ file, groups }) => {
      await groups("backup", NAME, file);
      const args = [
        "restore",
        file,
        `--data=${file}.data`,
        "--deployment=new",
        "--address=a:1",
      ];
      assertMentions((await balsa(...args)).err, "balsa groups restore");
      assertEquals((await balsa(...args, "--as-group=1")).code, 0);
    }));
});
