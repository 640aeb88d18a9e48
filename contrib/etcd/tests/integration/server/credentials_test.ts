/** Tests how a server reads its credentials. */
import {
  assertEquals,
  assertMatch,
  assertStringIncludes,
  assertThrows,
} from "@std/assert";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { describe, it, mock } from "node:test";
import type { TlsCredentials } from "@balsa/raft/transports/tcp";
import { ExitError } from "../../../../../src/cli/exit.ts";
import { readCredentials } from "../../../server/credentials.ts";
import {
  CA,
  HOSTS,
  INTERMEDIATE,
  OTHER_CA,
} from "../../../../../tests/support/certificates.ts";
import { temporaryDirectory } from "../../../../../tests/support/temporary_directory.ts";

const directory = temporaryDirectory();

function write(name: string, text: string): string {
  const path = join(directory, name);
  writeFileSync(path, text);
  return path;
}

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

    it(`keeps the HTTP certificate if the new one is missing its intermediate, with ${flags} --ca`, async () => {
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
    ["token-file", "", "is empty"],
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
    assertThrows(read, ExitError, "is not the private key");
  });
});
