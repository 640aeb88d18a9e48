import { describe, it } from "node:test";
import { assertEquals, assertStrictEquals, assertThrows } from "@std/assert";
import * as z from "zod/mini";
import {
  callback,
  type OptionShape,
  parseOptions,
  text,
  wholeNumber,
  withMethods,
} from "../../../src/codec/options.ts";

interface Door {
  open(): void;
  close(): void;
}

interface Options {
  readonly name: string;
  readonly mode?: "fast" | "safe" | undefined;
  readonly sync?: boolean | undefined;
  readonly door?: Door | undefined;
  readonly onOpen?: (() => void) | undefined;
  readonly peers?: readonly { readonly id: number }[] | undefined;
  readonly snapshots?: { readonly entries?: number | undefined } | undefined;
}

const OPTIONS = z.strictObject(
  {
    name: text(8),
    mode: z._default(z.enum(["fast", "safe"]), "safe"),
    sync: z.optional(z.boolean()),
    door: z.optional(withMethods<Door>("open", "close")),
    onOpen: z.optional(callback<() => void>()),
    peers: z.optional(z.array(z.strictObject({ id: wholeNumber() }))),
    snapshots: z.prefault(
      z.strictObject({ entries: z._default(wholeNumber(2, 9), 5) }),
      {},
    ),
  } satisfies OptionShape<Options>,
);

const parse = (options: unknown) => parseOptions("Cannot go", OPTIONS, options);

describe("parseOptions", () => {
  it("fills in defaults, and passes objects and functions on as they are", () => {
    const door = { open() {}, close() {} };
    const parsed = parse({ name: "a", mode: undefined, door, onOpen: parse });
    assertEquals([parsed.mode, parsed.snapshots], ["safe", { entries: 5 }]);
    assertStrictEquals(parsed.door, door);
    assertStrictEquals<unknown>(parsed.onOpen, parse);
  });

  it("reports the length of a list that is too short", () => {
    const schema = z.object({
      urls: z.array(z.string()).check(z.minLength(1)),
    });
    const go = () => parseOptions("Cannot go", schema, { urls: [] });
    assertThrows(go, RangeError, "urls has 0 items, expected at least 1");
  });

  it("refuses options that are not an object", () => {
    assertThrows(() => parse(null), TypeError, "options are null");
    assertThrows(() => parse(undefined), TypeError, "options are missing");
  });

  it("names the right function when an option is passed to the wrong one", () => {
    const foreign = { owner: "stop()", names: ["force"] };
    const go = () => parseOptions("Cannot go", OPTIONS, { force: 1 }, foreign);
    assertThrows(go, TypeError, "it belongs to stop()");
  });

  const cases: readonly [object, typeof TypeError, string][] = [
    [{ name: undefined }, TypeError, "name is missing, expected a string"],
    [{ name: "top secret" }, RangeError, "has 10 characters, expected 1 to 8"],
    [{ mode: "slow" }, RangeError, '"slow", expected one of "fast", "safe"'],
    [{ sync: "no" }, TypeError, '"no" (a string), expected true or false'],
    [{ door: { open() {} } }, TypeError, "door is missing close, expected"],
    [{ door: 1 }, TypeError, "door is 1, expected an object with"],
    [{ onOpen: {} }, TypeError, "onOpen is an object, expected a function"],
    [{ peers: [{ id: 0 }] }, RangeError, "peers[0].id is 0, expected a whole"],
    [{ peers: [{ id: NaN }] }, RangeError, "peers[0].id is NaN"],
    [{ peers: [{ id: "1" }] }, TypeError, 'peers[0].id is "1" (a string)'],
    [{ snapshots: { entries: 2.5 } }, RangeError, "number from 2 to 9"],
    [{ snapshots: { entries: 10 } }, RangeError, "snapshots.entries is 10"],
    [{ name: undefined, nmae: "a" }, TypeError, 'did you mean "name"?'],
    [{ name: undefined, title: "a" }, TypeError, 'and "name" is missing'],
    [{ peers: [{ key: 1 }] }, TypeError, 'and "peers[0].id" is missing'],
    [{ role: "a" }, TypeError, "expected one of name"],
    [{ snapshots: "top secret" }, TypeError, "is a string, expected an object"],
    [{ entries: 3 }, TypeError, 'did you mean "snapshots.entries"?'],
    [{ snapshotEntries: 3 }, TypeError, 'did you mean "snapshots.entries"?'],
    [{ snapshots: { sync: true } }, TypeError, 'did you mean "sync"?'],
    [{ snapshots: { colour: 1 } }, TypeError, "expected one of entries"],
  ];
  for (const [options, kind, message] of cases) {
    it(`reports ${message} for ${JSON.stringify(options)}`, () => {
      assertThrows(() => parse({ name: "a", ...options }), kind, message);
    });
  }
});
