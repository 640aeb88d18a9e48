import { describe, it } from "node:test";
import type { ServerResponse } from "node:http";
import process from "node:process";
import { existsSync, readdirSync, readFileSync, writeFileSync } from "node:fs";
import { assert, assertEquals, assertMatch, assertRejects } from "@std/assert";
import { isRaftError } from "@balsa/raft";
import { fetchBackup, ToolError, verifyBackup } from "@balsa/raft/recovery";
import { BALSA } from "../../../src/cli/commands.ts";
import { backupChunks } from "../../../src/codec/backup_format.ts";
import { EMPTY_CONF } from "../../../src/core/types.ts";
import { runAs, withServer } from "../../support/cli/run.ts";
import { type Site, withSite } from "../../support/recovery/support.ts";

const manifest = {
  deployment: "orders",
  group: 1,
  index: 5,
  term: 2,
  conf: { ...EMPTY_CONF, voters: [1] },
  takenAtMs: 1_700_000_000_000,
};

async function* state(): AsyncGenerator<Uint8Array, void, undefined> {
  for (let i = 0; i < 20; i++) {
    await Promise.resolve();
    yield new Uint8Array(50_000).fill(i);
  }
}

/** Runs a test with a server that always sends the same backup. */
async function serving(
  answer: (response: ServerResponse) => Promise<void> | void,
  test: (url: string) => Promise<void>,
): Promise<void> {
  await withServer(
    ({ url }, response) =>
      void (url === "/backup" ? answer(response) : response.end()),
    (address) => test(`http://${address}/backup`),
  );
}

/** Returns the error of `fetchBackup` and checks that no file is left. */
async function failure(site: Site, url: string): Promise<unknown> {
  const file = site.path("file");
  const error = await assertRejects(() => fetchBackup({ url, file }));
  assertEquals(readdirSync(site.directory), []);
  return error;
}

describe("fetchBackup", () => {
  it("writes a complete, verified file", () =>
    withSite(async (site) => {
      const sent: number[] = [];
      await serving(async (response) => {
        for await (const chunk of backupChunks(manifest, state())) {
          sent.push(...chunk);
          response.write(chunk);
        }
        response.end();
      }, async (url) => {
        const file = site.path("file");
        const checked = await fetchBackup({ url, file });
        assertEquals([checked.manifest, checked.bytes], [manifest, 1_000_000]);
        assertEquals([...readFileSync(file)].length, sent.length);
        assertEquals(readdirSync(site.directory), ["file"]);
      });
    }));

  it("does not mistake the dashboard for a corrupt backup", () =>
    withSite((site) =>
      serving((response) => {
        response.writeHead(200, { "content-type": "text/html; charset=utf-8" });
        response.end("<!doctype html>");
      }, async (url) => {
        const error = await failure(site, url);
        assert(isRaftError(error, "unreachable"));
        assertMatch(error.message, /a web page.*\/backup/);
      })
    ));

  it("leaves no file if the connection breaks", () =>
    withSite((site) =>
      serving(async (response) => {
        let count = 0;
        for await (const chunk of backupChunks(manifest, state())) {
          if (count++ === 5) return void response.destroy();
          response.write(chunk);
        }
      }, async (url) => {
        const error = await failure(site, url);
        assert(
          isRaftError(error, "unreachable") || isRaftError(error, "corrupt"),
          String(error),
        );
      })
    ));

  it("leaves no file if the stream ends early without an error", () =>
    withSite((site) =>
      serving(async (response) => {
        let count = 0;
        for await (const chunk of backupChunks(manifest, state())) {
          if (count++ < 5) response.write(chunk);
        }
        response.end();
      }, async (url) => {
        const error = await failure(site, url);
        assert(isRaftError(error, "corrupt"), String(error));
      })
    ));

  it("reports only the message of an admin app's error", () =>
    withSite((site) =>
      serving((response) => {
        response.writeHead(503);
        response.end('{"error":{"code":"noLeader","message":"No leader"}}');
      }, async (url) => {
        assertMatch(`${await failure(site, url)}`, /with 503: No leader/);
      })
    ));

  it("reports an unreachable server, and a server that responds with an error", () =>
    withSite((site) =>
      serving((response) => {
        response.writeHead(503);
        response.end("no leader is known");
      }, async (url) => {
        const error = await failure(site, url);
        assert(isRaftError(error, "unreachable"));
        assertMatch(
          error.message,
          /the server responded with 503: no leader is known/,
        );
        const nobody = await failure(site, "http://127.0.0.1:1/backup");
        assert(isRaftError(nobody, "unreachable"));
      })
    ));

  it("reports an unreachable server if the connection breaks during an error message", () =>
    withSite((site) =>
      serving((response) => {
        response.writeHead(503, { "content-length": "100" });
        response.write("no leader", () => response.destroy());
      }, async (url) => {
        const error = await failure(site, url);
        assert(isRaftError(error, "unreachable"), String(error));
        assertMatch(error.message, /the server responded with 503, but /);
      })
    ));

  it("leaves no file if the user interrupts the command", () =>
    withSite((site) =>
      serving(async (response) => {
        // Send only the first part of the backup.
        const chunks = backupChunks(manifest, state());
        for (let i = 0; i < 5; i++) {
          response.write((await chunks.next()).value);
        }
      }, async (url) => {
        let isInterrupted = false;
        const args = [site.path("file"), "--endpoint", new URL(url).host];
        const { code, err } = await runAs(BALSA, ["backup", ...args], {
          bar: () => {
            if (!isInterrupted) process.emit("SIGTERM");
            isInterrupted = true;
          },
        });
        assertEquals(code, 1);
        assertEquals(err, "Cannot finish: the command was interrupted");
        assertEquals(readdirSync(site.directory), []);
      })
    ));

  it("reports no outage for a malformed URL, an unusable CA or an abort", () =>
    withSite(async (site) => {
      assert(await failure(site, "backup") instanceof TypeError);
      const options = { url: "https://127.0.0.1:1", file: site.path("file") };
      await assertRejects(
        () => fetchBackup({ ...options, ca: "ca.pem" }),
        RangeError,
      );
      const signal = AbortSignal.abort(new EvalError());
      await assertRejects(() => fetchBackup({ ...options, signal }), EvalError);
    }));

  it("never overwrites a file", () =>
    withSite(async (site) => {
      const file = site.path("file");
      writeFileSync(file, "precious");
      const error = await assertRejects(() =>
        fetchBackup({ url: "http://127.0.0.1:1/", file })
      );
      assert(error instanceof ToolError);
      assertEquals(readFileSync(file, "utf8"), "precious");
      assert(!existsSync(`${file}.part`));
    }));

  it("writes one complete file if several calls run concurrently", () =>
    withSite((site) =>
      serving(async (response) => {
        for await (const chunk of backupChunks(manifest, state())) {
          response.write(chunk);
        }
        response.end();
      }, async (url) => {
        const file = site.path("file");
        const results = await Promise.allSettled(
          [1, 2, 3].map(() => fetchBackup({ url, file })),
        );
        const whole = results.filter(({ status }) => status === "fulfilled");
        assertEquals(whole.length, 1);
        for (const result of results) {
          if (result.status === "fulfilled") continue;
          assert(result.reason instanceof ToolError, String(result.reason));
        }
        assertEquals((await verifyBackup(file)).manifest, manifest);
        assertEquals(readdirSync(site.directory), ["file"]);
      })
    ));
});
