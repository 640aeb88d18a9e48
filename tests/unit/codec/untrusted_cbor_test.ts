import { describe, it } from "node:test";
import { assert, assertEquals, assertThrows } from "@std/assert";
import { encodeCbor } from "../../../src/codec/cbor.ts";
import { decodeUntrusted } from "../../../src/codec/untrusted_cbor.ts";
import {
  checkSize,
  MAX_INPUT_VALUES,
  TooLargeError,
} from "../../../src/codec/value_size.ts";
import { seededRandom } from "../../../src/util/random.ts";
import { scaled } from "../../support/effort.ts";

const LEAVES = [
  ...[
    undefined,
    null,
    true,
    0,
    -0,
    0.5,
    NaN,
    2 ** 53 - 1,
    -(2 ** 32),
    -(2 ** 40),
  ],
  ...[
    "",
    "é",
    "\ud800",
    "\ufeffa",
    0n,
    -(2n ** 512n),
    2n ** 512n - 1n,
    2n ** 512n,
  ],
  ...[new Date(-1), new Date(8.64e15), Uint8Array.of(1, 2)],
];
const KEYS = ["a", "b", "7", "", "\udc00", "constructor", "__proto_"];

const decode = (bytes: Uint8Array) => decodeUntrusted(bytes, 1_000);
const range = (length: number) => Array.from({ length }, (_, at) => at);

function generate(random: () => number, depth = 0): unknown {
  const pick = <T>(items: T[]) => items[random() * items.length | 0] as T;
  if (random() < depth / 4) return pick(LEAVES);
  const items = range(random() * 4 | 0).map(() => generate(random, depth + 1));
  const record = () =>
    Object.fromEntries(items.map((item) => [pick(KEYS), item]));
  return pick<() => unknown>([
    () => items,
    record,
    () => Object.setPrototypeOf(record(), null),
    () => new Set(items),
    () => new Map(items.map((item) => [pick(LEAVES), item])),
  ])();
}

describe("decodeUntrusted()", () => {
  it("reads whatever the writer writes", () => {
    for (const seed of range(scaled(500))) {
      const bytes = encodeCbor(generate(seededRandom(seed)));
      assertEquals(encodeCbor(decode(bytes)), bytes, `seed ${seed}`);
    }
  });

  it("refuses damaged bytes, or returns a value that the writer accepts", () => {
    const counts = { read: 0, refused: 0 };
    for (const seed of range(scaled(5_000))) {
      const random = seededRandom(seed);
      const bytes = [...encodeCbor(generate(random))];
      do {
        const added = range(random() * 2 | 0).map(() => random() * 256 | 0);
        bytes.splice(random() * bytes.length | 0, random() * 2 | 0, ...added);
      } while (random() < 0.4);
      let value;
      try {
        value = decode(new Uint8Array(bytes));
      } catch {
        counts.refused++;
        continue;
      }
      counts.read++;
      const again = encodeCbor(value);
      assertEquals(encodeCbor(decode(again)), again, `seed ${seed}`);
    }
    assert(counts.read > 0 && counts.refused > 0);
  });

  it("refuses what only cbor-x would read", () => {
    const forms = {
      "a regular expression": "d81b8266526567457870612e",
      "a shared reference": "d81c81d81d00",
      "a record definition": "d9dfff8319e00081616101",
      "a typed array": "d845420100",
      "an indefinite array": "9f01ff",
      "a short float": "f93c00",
      "an unsafe integer": "1b0020000000000000",
      "a Set of a text": "d901026161",
      "a Map of an array": "d9010380",
      "an array without a prototype": "da0062616e80",
      "an invalid date": "c1fb7ff8000000000000",
      "a slow bigint": `c25841${"ff".repeat(65)}`,
      "a number as a key": "a10101",
      "a duplicate key": "a2616101616102",
      "a duplicate key in UTF-16": "a2616101da0062616c42006102",
      "the key __proto__": `a1${encodeCbor("__proto__").toHex()}01`,
      "a second item": "0101",
      "a false length": "9affffffff",
    };
    for (const [name, hex] of Object.entries(forms)) {
      assertThrows(
        () => decode(Uint8Array.fromHex(hex)),
        Error,
        "Cannot decode CBOR",
        name,
      );
    }
  });

  it("accepts as many values and levels as a member does", () => {
    const largest = [range(MAX_INPUT_VALUES - 1), 2n ** 159_984n - 1n];
    for (const value of largest) {
      checkSize(value, Infinity, MAX_INPUT_VALUES);
      assertEquals(decode(encodeCbor(value)), value);
    }
    for (const value of [range(MAX_INPUT_VALUES), 2n ** 160_100n]) {
      assertThrows(() => decode(encodeCbor(value)), TooLargeError);
    }
    assert(Array.isArray(decode(Uint8Array.fromHex(`${"81".repeat(256)}01`))));
    assertThrows(
      () => decode(Uint8Array.fromHex(`${"81".repeat(257)}01`)),
      TypeError,
    );
  });

  it("shares one budget among all Sets and Maps", () => {
    const sets = (...sizes: number[]) =>
      sizes.map((size) => new Set(range(size)));
    assertEquals(decode(encodeCbor(sets(600, 800))), sets(600, 800));
    assertThrows(() => decode(encodeCbor(sets(600, 801))), RangeError);
  });
});
