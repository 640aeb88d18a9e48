/** Each HTTP client names the target of a redirect, and nothing secret in it. */
import assert from "node:assert/strict";
import { describe, it } from "node:test";
import * as fc from "fast-check";
import { fetchBackup } from "../../../../src/recovery/backup/fetch_backup.ts";
import { connect } from "../../../../src/rpc/client/mod.ts";
import { describeRedirect } from "../../../../src/util/redirects.ts";
import { balsa, withServer } from "../../../support/cli/run.ts";
import { scaled } from "../../../support/effort.ts";
import type { newCounter } from "../../../support/rpc/machine.ts";
import { temporaryDirectory } from "../../../support/temporary_directory.ts";

const LOCATION = "https://ada:secret@new.example/x;id=secret?a=secret#secret";

function callAll(client: ReturnType<typeof connect<typeof newCounter>>) {
  return [
    client.commands.add(1),
    client.queries.total(),
    client.live.total()[Symbol.asyncIterator]().next(),
    client.watch()[Symbol.asyncIterator]().next(),
  ].map(toMessage);
}

function toMessage(call: Promise<unknown>): Promise<string> {
  return call.then(() => "no error", ({ message }) => message);
}

function describeLocation(location: string, status = 308) {
  const response = new Response(null, { headers: { location }, status });
  return describeRedirect(response, "https://ada:secret@old.example/a/b");
}

describe("The error for a redirect", () => {
  for (const status of [301, 302, 303, 307, 308]) {
    it(`names the target of a ${status}`, () =>
      withServer((request, response) => {
        request.resume();
        response.writeHead(status, { location: LOCATION }).end(LOCATION);
      }, async (address) => {
        const url = `http://${address}`;
        const run = async (...args: string[]) =>
          (await balsa(...args, "--endpoint", address)).err;
        const messages = await Promise.all([
          ...callAll(connect<typeof newCounter>(url)),
          toMessage(fetchBackup({ url, file: `${temporaryDirectory()}/b` })),
          run("status"),
          run("add", "2=127.0.0.1:1"),
        ]);
        for (const message of messages) {
          assert.match(message, /\(30\d\) to https:\/\/new\.example\/x[.;] /);
          assert.doesNotMatch(message, /secret/);
        }
      }));
  }

  it("says so if a browser hides the target", async () => {
    const fetch = () =>
      Object.defineProperties(new Response(null), {
        ok: { value: false },
        status: { value: 0 },
        type: { value: "opaqueredirect" },
      });
    const client = connect<typeof newCounter>("http://a", { fetch });
    for (const message of await Promise.all(callAll(client))) {
      assert.match(message, /a redirect, whose target the browser/);
    }
  });

  it("resolves a relative target, and ignores other statuses", () => {
    const expected = "a redirect (308) to https://old.example/a/c";
    assert.equal(describeLocation("c"), expected);
    assert.equal(describeLocation("c", 201), undefined);
  });

  it("hides the secrets of any target", async () => {
    const locations = fc.tuple(
      fc.constantFrom("https://", "HTTP://", "//", "ftp://", ""),
      fc.constantFrom("", "ada:secret@", "ada:a@secret@"),
      fc.constantFrom("a.example", "[::1]:8", "[", "a:99999"),
      fc.constantFrom("", "/", "/a;secret/b", `/${"a".repeat(999)}`),
      fc.constantFrom("", "?secret", "?a=b c&d=secret", "#secret"),
    );
    await fc.assert(
      fc.property(locations, (parts) => {
        assert.match(`${describeLocation(parts.join(""))}`, /^.{20,250}$/);
        assert.doesNotMatch(`${describeLocation(parts.join(""))}`, /secret/);
      }),
      { seed: 1, numRuns: scaled(1_000) },
    );
  });
});
