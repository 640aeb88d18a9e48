/**
 * Converts between a machine's plain data and JSON. As in MongoDB's Extended
 * JSON, a value that JSON cannot represent becomes an object with one tag:
 *
 * `{"$date": "2030-01-31T12:00:00Z"}`, `{"$bigint": "7"}`, `{"$bytes": "AQI="}`,
 * `{"$map": [[1, 2]]}`, `{"$set": [1]}`, `{"$number": "NaN"}`, `{"$undefined": true}`
 *
 * A property with the name of a tag is escaped with another `$`.
 *
 * @module
 */
import { isInstance, isPlainObject } from "../util/realm.ts";
import { MAX_DEPTH, tooDeepError } from "./cbor_writer.ts";
import { KeyBudget } from "./key_budget.ts";

const TAG = /^\$+(?:date|bigint|bytes|map|set|number|undefined)$/;
/** Requires a time zone, so that all members read the same instant. */
const DATE = /^[+-]?\d{4,6}-\d\d-\d\d(?:T[\d:.]{5,18}(?:Z|[+-]\d\d:\d\d))?$/;
/** Parsing a bigint takes more than linear time. */
const INPUT_LIMITS = { depth: MAX_DEPTH, bigint: /^-?\d{1,10000}$/ };
type Limits = typeof INPUT_LIMITS & { readonly keys?: KeyBudget };
const NO_LIMITS: Limits = { depth: Infinity, bigint: /^-?\d+$/ };
const NUMBER = /^(?:NaN|-?Infinity|-0)$/;

/**
 * Returns a copy for `JSON.stringify`, which as usual omits `undefined` properties
 * and turns `-0` into `0`. Bound an application's value with `checkSize` first.
 *
 * @throws {TypeError | RangeError} If the value is not plain data.
 */
export function toJson(value: unknown): unknown {
  return convert(value, toJson);
}

/** Also keeps `undefined` properties and `-0`, for a value that may be written back. */
export function toExactJson(value: unknown): unknown {
  return convert(value, toExactJson);
}

/**
 * Also marks an object without a prototype, with `"__proto__": null`. Only
 * {@linkcode fromOwnJson} reads that.
 */
export function toTypedJson(value: unknown): unknown {
  return convert(value, toTypedJson);
}

function convert(value: unknown, recurse: typeof toJson): unknown {
  switch (typeof value) {
    case "string":
    case "boolean":
      return value;
    case "number":
      if (Object.is(value, -0)) {
        return recurse === toJson ? 0 : { $number: "-0" };
      }
      return Number.isFinite(value) ? value : { $number: `${value}` };
    case "bigint":
      return { $bigint: `${value}` };
    case "undefined":
      return { $undefined: true };
  }
  if (value === null) return null;
  if (Array.isArray(value)) return Array.from(value, recurse);
  if (isInstance(value, Date)) return { $date: value.toISOString() };
  if (isInstance(value, Map)) return { $map: Array.from(value, recurse) };
  if (isInstance(value, Set)) return { $set: Array.from(value, recurse) };
  if (isInstance(value, Uint8Array)) return { $bytes: value.toBase64() };
  if (!isPlainObject(value)) {
    const prototype = Object.getPrototypeOf(value);
    throw new TypeError(
      `Found an instance of ${prototype.constructor?.name}, expected plain data`,
    );
  }
  const isBare = recurse === toTypedJson && !Object.getPrototypeOf(value);
  // A computed key creates a property, instead of setting the prototype.
  const json: Record<string, unknown> = isBare ? { ["__proto__"]: null } : {};
  for (const [key, item] of Object.entries(value)) {
    if (item === undefined && recurse === toJson) continue;
    json[TAG.test(key) ? `$${key}` : checkKey(key)] = recurse(item);
  }
  return json;
}

/**
 * Takes a result of `JSON.parse`, which may be untrusted.
 *
 * @param maxKeys See {@linkcode KeyBudget}.
 * @throws {Error} For a malformed tag, the key `__proto__`, or deep nesting.
 */
export function fromJson(json: unknown, maxKeys = Infinity): unknown {
  return revive(json, 0, { ...INPUT_LIMITS, keys: new KeyBudget(maxKeys) });
}

/** Reads whatever {@linkcode toJson} wrote, without the limits on input. */
export function fromOwnJson(json: unknown): unknown {
  return revive(json, 0, NO_LIMITS);
}

function revive(json: unknown, depth: number, limits: Limits): unknown {
  if (typeof json !== "object" || json === null) return json;
  if (depth >= limits.depth) throw tooDeepError(depth);
  if (Array.isArray(json)) {
    return json.map((item) => revive(item, depth + 1, limits));
  }
  const value: Record<string, unknown> = {};
  const entries = Object.entries(json);
  for (const [key, item] of entries) {
    const content = revive(item, depth + 1, limits);
    if (key === "__proto__" && item === null && limits === NO_LIMITS) {
      Object.setPrototypeOf(value, null);
    } else if (!TAG.test(key)) value[checkKey(key)] = content;
    else if (key.startsWith("$$")) value[key.slice(1)] = content;
    else if (entries.length === 1) return parseTag(key, content, limits);
    else {
      throw new TypeError(
        `The tag ${key} must be the only key of its object`,
      );
    }
  }
  return value;
}

function parseTag(tag: string, content: unknown, limits: Limits): unknown {
  if (tag === "$undefined") return undefined;
  if (Array.isArray(content)) {
    limits.keys?.spend(tag, content.length);
    if (tag === "$set") return new Set(content);
    const isPair = (item: unknown) => Array.isArray(item) && item.length === 2;
    if (tag === "$map" && content.every(isPair)) return new Map(content);
  } else if (typeof content === "string") {
    if (tag === "$bigint" && limits.bigint.test(content)) {
      return BigInt(content);
    }
    if (tag === "$number" && NUMBER.test(content)) return Number(content);
    if (tag === "$date") return parseDate(content);
    if (tag === "$bytes") return Uint8Array.fromBase64(content);
  }
  throw new TypeError(`Found a malformed ${tag}`);
}

function parseDate(text: string): Date {
  const [day = ""] = text.split("T", 1);
  const date = new Date(DATE.test(text) ? text : NaN);
  // `Date` would turn February 31 into a day in March.
  if (!isNaN(+date) && new Date(day).getUTCDate() === Number(day.slice(-2))) {
    return date;
  }
  throw new TypeError(
    "Found a malformed $date, expected a date with a time zone, such as 2030-01-31T12:00:00Z",
  );
}

function checkKey(key: string): string {
  if (key !== "__proto__") return key;
  throw new TypeError(`The key "__proto__" is not allowed`);
}
