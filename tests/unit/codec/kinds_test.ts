import { Buffer } from "node:buffer";
import { describe, it } from "node:test";
import { assertEquals, assertStringIncludes, assertThrows } from "@std/assert";
import * as fc from "fast-check";
import {
  ADDRESS,
  formatHostPort,
  parseHostPort,
  parseListenAddress,
} from "../../../src/codec/kinds/address.ts";
import { commaList, splitList } from "../../../src/codec/kinds/list.ts";
import { NEW_NAME } from "../../../src/codec/kinds/name.ts";
import { PATH } from "../../../src/codec/kinds/path.ts";
import { describeRefusal } from "../../../src/codec/kinds/slips.ts";
import { decodeText } from "../../../src/codec/kinds/text.ts";

describe("decodeText", () => {
  it("drops a byte order mark", () => {
    assertEquals(decodeText(Buffer.from("\ufeffé"), "it"), "é");
  });

  it("refuses UTF-16", () => {
    assertThrows(
      () => decodeText(Buffer.from("\ufeff{}", "utf16le"), "the file"),
      TypeError,
      "the file is not UTF-8 text",
    );
  });
});

describe("A new name", () => {
  it("is refused with the cause of its slip", () => {
    for (
      const [text, cause] of [
        ["", "is empty"],
        ["acme\r", "carriage return"],
        ["\ufeffacme", "invisible"],
        ["acme ", "space"],
        ['"acme"', "quotes"],
      ] as const
    ) assertStringIncludes(describeRefusal(NEW_NAME, text) ?? "", cause);
  });

  it("may have spaces, apostrophes and any script inside", () => {
    for (const text of ["Acme Ltd", "Joe's", "-Qk7v", "東京", "👩‍💻"]) {
      assertEquals(describeRefusal(NEW_NAME, text), undefined);
    }
  });
});

const word = fc.stringMatching(/^[a-z][\w.-]{0,8}$/);
const blank = fc.constantFrom("", " ", "\t", "\r", " \r\n");
const SEEDED = { seed: 1, numRuns: 50 };

describe("A path", () => {
  const path = fc.tuple(
    fc.constantFrom("", "/", "./", "C:\\"),
    fc.array(
      fc.oneof(word, fc.constantFrom("My Files", "o'neil", "a~", "東")),
      {
        minLength: 1,
      },
    ),
  ).map(([root, names]) => root + names.join("/"));

  it("is kept as it is", async () => {
    await fc.assert(
      fc.property(path, (text) => PATH.parse(text) === text),
      SEEDED,
    );
  });

  it("is refused with a slip, even after a file name was appended", async () => {
    await fc.assert(
      fc.property(path, fc.constantFrom("", "/log.db"), (text, file) => {
        for (
          const typed of [
            `"${text}"`,
            `'${text}'`,
            `${text}\r`,
            `${text} `,
            `~/${text}`,
          ]
        ) {
          assertEquals(PATH.safeParse(typed + file).success, false);
        }
      }),
      SEEDED,
    );
  });
});

describe("A list of addresses", () => {
  const list = commaList(ADDRESS);

  it("ignores whitespace and a comma at the end, whoever splits it", async () => {
    const items = fc.array(fc.tuple(blank, word, blank), { minLength: 1 });
    await fc.assert(
      fc.property(items, fc.constantFrom("", ",", ", \r"), (items, end) => {
        const text = items.map((parts) => parts.join("")).join(",") + end;
        const clean = items.map(([, item]) => item);
        assertEquals(splitList(text), clean);
        assertEquals(list.parse(text.split(",")), clean);
      }),
      SEEDED,
    );
  });

  it("is refused with a missing item or with its quotes", () => {
    for (const text of ["", ",", "a:1,,b:1", ",a:1", '"a:1,b:1"']) {
      assertEquals(list.safeParse(text.split(",")).success, false, text);
      assertEquals(list.safeParse(splitList(text)).success, false, text);
    }
  });
});

describe("An address", () => {
  it("has the same host and port alone and in a URL", async () => {
    const host = fc.oneof(
      fc.ipV4(),
      fc.constantFrom("::1", "fd00::2", "a-b.example"),
    );
    await fc.assert(
      fc.property(host, fc.integer({ min: 1, max: 65_535 }), (host, port) => {
        const text = formatHostPort({ host, port });
        assertEquals(parseHostPort(text), { host, port });
        for (const typed of [`${text}\r`, `http://${text}/`, `wss://${text}`]) {
          assertEquals(parseListenAddress(typed), { hostname: host, port });
        }
      }),
      SEEDED,
    );
  });

  it("has the default port of its URL", () => {
    const ports = ["http", "ws", "https", "wss"]
      .map((scheme) => parseListenAddress(`${scheme}://a`).port);
    assertEquals(ports, [80, 80, 443, 443]);
  });

  it("is refused in any other form", () => {
    for (const text of ["", ":1", "h:", "h", "h:65536", "a b:1", "h:1/"]) {
      assertEquals(parseHostPort(text), undefined);
    }
    assertThrows(() => parseListenAddress("::1:9000"), RangeError, "brackets");
    assertThrows(() => parseListenAddress('"a:1"'), RangeError, "quotes");
  });
});
