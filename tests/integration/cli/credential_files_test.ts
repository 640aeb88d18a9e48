/** Tests how files with tokens and certificates are parsed and reloaded. */
import { assertEquals, assertStringIncludes, assertThrows } from "@std/assert";
import { rmSync, statSync, utimesSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { describe, it } from "node:test";
import {
  normalizeCertificates,
  parsePair,
  parseTokens,
} from "../../../src/cli/credential_files.ts";
import { ReloadedFiles } from "../../../src/cli/reloaded_files.ts";
import { CA, HOSTS, OTHER_CA } from "../../support/certificates.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";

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

describe("parseTokens()", () => {
  it("reads one or two tokens", () => {
    assertEquals(parseTokens("token-one\n"), ["token-one"]);
    assertEquals(parseTokens("token-one\r\n token-two \n"), [
      "token-one",
      "token-two",
    ]);
  });

  const wrong = [
    ["", "0 lines"],
    ["short", "8 to 1000"],
    ["with a space", "8 to 1000"],
    ["line-one\nline-two\nline-three", "3 lines"],
  ] as const;
  for (const [text, reason] of wrong) {
    it(`refuses ${JSON.stringify(text)}`, () => {
      assertThrows(() => parseTokens(text), Error, reason);
    });
  }
});

describe("normalizeCertificates()", () => {
  it("reads several authorities, even without a newline between them", () => {
    assertEquals(normalizeCertificates(CA.trim() + OTHER_CA), CA + OTHER_CA);
  });

  it("refuses a damaged certificate, and a text without any", () => {
    for (
      const text of [CA + OTHER_CA.replace("MII", "---"), "no certificate"]
    ) {
      assertThrows(() => normalizeCertificates(text));
    }
  });
});

describe("parsePair()", () => {
  it("accepts only the private key of the certificate", () => {
    const { cert, key } = HOSTS.host;
    assertEquals(parsePair(cert, key), { cert, key });
    assertThrows(
      () => parsePair(cert, HOSTS.renewed.key),
      Error,
      "do not belong together",
    );
  });
});
