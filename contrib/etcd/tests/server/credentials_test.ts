/** Tests which requests a server accepts, and how it reads its credentials. */
import {
  assertEquals,
  assertMatch,
  assertStringIncludes,
  assertThrows,
} from "@std/assert";
import { rmSync, statSync, utimesSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { describe, it, mock } from "node:test";
import type { TlsCredentials } from "@balsa/raft/transports/tcp";
import { ExitError } from "../../../../src/cli/exit.ts";
import { KvApp } from "../../server/app.ts";
import { readCredentials } from "../../server/credentials.ts";
import { ReloadedFiles } from "../../../../src/cli/reloaded_files.ts";
import {
  CA,
  HOSTS,
  INTERMEDIATE,
  OTHER_CA,
} from "../../../../tests/support/certificates.ts";
import { temporaryDirectory } from "../../../../tests/support/temporary_directory.ts";

const client = () => ["token-of-clients", "next-token-of-clients"];
const admin = () => ["token-of-operators"];

/**
 * Each case has the server's tokens, the token sent, and the statuses of a
 * client and an admin request. This server has no group, so 503 means accepted.
 */
const CASES = [
  ["no tokens", {}, "", 503, 503],
  ["client tokens", { client }, "", 401, 401],
  ["client tokens", { client }, "wrong-token", 401, 401],
  ["client tokens", { client }, "token-of-clients", 503, 503],
  ["client tokens", { client }, "next-token-of-clients", 503, 503],
  ["an administrator's token", { admin }, "", 503, 401],
  ["an administrator's token", { admin }, "wrong-token", 503, 401],
  ["an administrator's token", { admin }, "token-of-operators", 503, 503],
  ["both", { client, admin }, "", 401, 401],
  ["both", { client, admin }, "wrong-token", 401, 401],
  ["both", { client, admin }, "token-of-clients", 503, 403],
  ["both", { client, admin }, "token-of-operators", 503, 503],
] as const;

describe("KvApp", () => {
  for (const [what, tokens, sent, ofClient, ofAdmin] of CASES) {
    it(`with ${what} responds with ${ofClient} to clients and ${ofAdmin} to operators that send "${sent}"`, async () => {
      const app = new KvApp({ timeoutMs: 1, tokens });
      const headers = { authorization: `Bearer ${sent}` };
      const expected = { status: ofClient, "groups/7": ofAdmin };
      for (const [path, status] of Object.entries(expected)) {
        const method = path === "status" ? "GET" : "DELETE";
        const request = new Request(`http://127.0.0.1/${path}`, {
          method,
          headers,
        });
        const response = await app.fetch(request);
        assertEquals(response.status, status);
        const challenge = response.headers.get("www-authenticate");
        assertEquals(challenge, status === 401 ? "Bearer" : null);
      }
      app.close();
    });
  }

  it("needs no token for health checks", async () => {
    const app = new KvApp({ timeoutMs: 1, tokens: { client, admin } });
    const fetchStatus = async (path: string, method = "GET") =>
      (await app.fetch(new Request(`http://a${path}`, { method }))).status;
    assertEquals(await fetchStatus("/healthz"), 200);
    assertEquals(await fetchStatus("/readyz"), 503);
    assertEquals(await fetchStatus("/kv", "OPTIONS"), 204);
    assertEquals(await fetchStatus("/metrics"), 401);
    assertEquals(await fetchStatus("/unknown"), 401);
    app.close();
  });
});

const directory = temporaryDirectory();

function write(name: string, text: string): string {
  const path = join(directory, name);
  writeFileSync(path, text);
  return path;
}

describe("ReloadedFiles", () => {
  it("reloads changed files after a second, and keeps the old value if they are invalid", () => {
    const path = write("reloaded", "one");
    let now = 0;
    const lines: string[] = [];
    const file = new ReloadedFiles({
      paths: [path],
      parse: (text = "") => {
        if (text.includes("broken")) throw new Error(`it is ${text}`);
        return { text };
      },
      log: (line) => void lines.push(line),
      now: () => now,
    });
    const first = file.value;
    const read = (ms: number) => {
      now += ms;
      return file.value.text;
    };
    assertEquals(read(1_000), "one");
    assertEquals(file.value, first);
    write("reloaded", "second");
    assertEquals([read(999), read(1)], ["one", "second"]);
    write("reloaded", "broken file");
    assertEquals([read(1_000), read(1_000)], ["second", "second"]);
    rmSync(path);
    assertEquals([read(1_000), read(1_000)], ["second", "second"]);
    write("reloaded", "fourth");
    assertEquals(read(1_000), "fourth");
    assertEquals(lines.length, 4);
    assertStringIncludes(lines[0] ?? "", "uses the new content");
    assertStringIncludes(lines[1] ?? "", "it is broken file");
    assertStringIncludes(lines[2] ?? "", "ENOENT");
    assertStringIncludes(lines[3] ?? "", "uses the new content");
  });

  it("detects new content even if the file's size and mtime are unchanged", () => {
    const path = write("same-size", "one");
    const { atime, mtime } = statSync(path);
    let now = 0;
    const file = new ReloadedFiles({
      paths: [path],
      parse: (text = "") => text,
      log: () => {},
      now: () => now,
    });
    write("same-size", "two");
    utimesSync(path, atime, mtime);
    now = 1_000;
    assertEquals(file.value, "two");
  });

  it("tries again after an error that was not caused by the content", () => {
    const path = write("busy", "one");
    const errors = ["EMFILE: too many open files"];
    let now = 0;
    const file = new ReloadedFiles({
      paths: [path],
      parse: (text = "") => {
        const error = text === "one" ? undefined : errors.pop();
        if (error !== undefined) throw new Error(error);
        return text;
      },
      log: () => {},
      now: () => now,
    });
    write("busy", "second");
    const values = [1_000, 2_000].map((ms) => {
      now = ms;
      return file.value;
    });
    assertEquals(values, ["one", "second"]);
  });
});

describe("readCredentials()", () => {
  const { cert, key, ca } = HOSTS.host;
  const pem = (name: string, text: string) => write(name, text);

  it("reads one or two tokens and secrets", () => {
    const secret = "s".repeat(32);
    const { secret: found, tokens, tls } = readCredentials({
      "token-file": write("tokens", "token-one\r\n token-two \n"),
      "secret-file": write("secrets", `${secret}\n${secret}2\n`),
      "tls-cert": pem("cert", cert),
      "tls-key": pem("key", key),
      "tls-ca": pem("ca", ca),
    }, () => {});
    assertEquals(tokens.client?.(), ["token-one", "token-two"]);
    assertEquals(tokens.admin, undefined);
    assertEquals(found?.(), [secret, `${secret}2`]);
    assertEquals(tls?.(), { cert, key, ca });
  });

  it("logs a changed token file without waiting for a request", () => {
    const lines: string[] = [];
    const files = { "token-file": write("changing", "token-one") };
    const { readChanged } = readCredentials(files, (line) => lines.push(line));
    write("changing", "token-one\ntoken-two");
    const later = performance.now() + 1_000;
    const clock = mock.method(performance, "now", () => later);
    readChanged();
    clock.mock.restore();
    assertEquals(lines, [`uses the new content of ${files["token-file"]}`]);
  });

  /** Starts with one HTTP certificate, and then replaces it. */
  async function replace(
    first: TlsCredentials,
    second: TlsCredentials,
    trusted: string | null = ca,
  ) {
    const lines: string[] = [];
    const files = {
      "http-tls-cert": pem("own-cert", first.cert),
      "http-tls-key": pem("own-key", first.key),
      ...trusted === null ? {} : { ca: pem("own-ca", trusted) },
    };
    const { http, httpExpiresAt, readChanged } = readCredentials(
      files,
      (line, level) => level === "warn" && lines.push(line),
      ["127.0.0.1"],
    );
    await readChanged();
    const context = http?.();
    pem("own-cert", second.cert);
    pem("own-key", second.key);
    const later = performance.now() + 1_000;
    const clock = mock.method(performance, "now", () => later);
    await readChanged();
    clock.mock.restore();
    const isValid = (httpExpiresAt() ?? 0) > Date.now();
    return {
      isReplaced: http?.() !== context,
      isValid,
      warnings: lines.join(),
    };
  }

  for (
    const [name, reason] of [
      ["expired", "is valid only from"],
      ["untrusted", "no trusted authority"],
      ["elsewhere", "expected 127.0.0.1"],
    ] as const
  ) {
    it(`keeps the HTTP certificate if clients would refuse the new one: ${name}`, async () => {
      const { warnings, ...state } = await replace(HOSTS.host, HOSTS[name]);
      assertEquals(state, { isReplaced: false, isValid: true });
      assertMatch(warnings, /^keeps its old certificate/);
      assertStringIncludes(warnings, reason);
    });

    it(`warns about an unusable initial HTTP certificate, and accepts its replacement: ${name}`, async () => {
      const { warnings, ...state } = await replace(HOSTS[name], HOSTS.host);
      assertEquals(state, { isReplaced: true, isValid: true });
      assertMatch(warnings, /^uses the certificate in .* may refuse it/);
      assertStringIncludes(warnings, reason);
    });
  }

  for (
    const [flags, trusted] of [["no", null], ["another", OTHER_CA]] as const
  ) {
    const { chained } = HOSTS;
    const bare = { ...chained, cert: chained.cert.replace(INTERMEDIATE, "") };

    it(`keeps the HTTP certificate if the new one lacks its intermediate, with ${flags} --ca`, async () => {
      const { warnings, ...state } = await replace(chained, bare, trusted);
      assertEquals(state, { isReplaced: false, isValid: true });
      assertMatch(warnings, /keeps its old .* add the missing intermediate/);
    });

    it(`renews and repairs an HTTP certificate from an unknown CA, with ${flags} --ca`, async () => {
      for (
        const [first, second] of [
          [HOSTS.host, HOSTS.renewed],
          [HOSTS.host, chained],
          [{ ...chained, cert: chained.cert + CA }, chained],
          [bare, chained],
          [HOSTS.expired, bare],
        ] as const
      ) {
        const { isReplaced, warnings } = await replace(first, second, trusted);
        assertEquals(isReplaced, true, warnings);
      }
    });
  }

  it("accepts a server-only HTTP certificate", async () => {
    assertEquals(await replace(HOSTS.host, HOSTS.serverOnly), {
      isReplaced: true,
      isValid: true,
      warnings: "",
    });
  });

  it("reads several authorities, even without a newline between them", () => {
    const read = (text: string) =>
      readCredentials({ ca: write("authorities", text) }, () => {}).ca?.();
    assertEquals(read(`${ca.trim()}${OTHER_CA}`), ca + OTHER_CA);
    const damaged = ca + OTHER_CA.replace("MII", "---");
    assertThrows(() => read(damaged), ExitError, "Cannot use --ca");
  });

  const wrong = [
    ["token-file", "", "0 lines"],
    ["token-file", "short", "8 to 1000"],
    ["admin-token-file", "with a space", "8 to 1000"],
    ["admin-token-file", "line-one\nline-two\nline-three", "3 lines"],
    ["secret-file", "x".repeat(31), "31 bytes"],
    ["ca", "no certificate", ""],
  ] as const;
  for (const [flag, text, reason] of wrong) {
    it(`refuses --${flag} with ${JSON.stringify(text)}`, () => {
      const files = { [flag]: write("wrong", text) };
      const read = () => readCredentials(files, () => {});
      const { exitCode, message } = assertThrows(read, ExitError);
      assertEquals(exitCode, 2);
      assertStringIncludes(message, `--${flag}`);
      assertStringIncludes(message, reason);
    });
  }

  it("refuses a certificate if the private key belongs to another certificate", () => {
    const files = {
      "http-tls-cert": pem("cert", cert),
      "http-tls-key": pem("key", HOSTS.renewed.key),
    };
    const read = () => readCredentials(files, () => {});
    assertThrows(read, ExitError, "do not belong together");
  });
});
