/**
 * Validates options with zod schemas, which also hold their defaults and ranges.
 *
 * The `error` of a schema completes the phrase "expected …" of the message.
 *
 * @module
 */
import * as z from "zod/mini";
import { toDotPath } from "zod/v4/core";
import {
  closestTo,
  describeFound,
  describeValue,
} from "../util/describe_value.ts";
import { isObject, isRecord } from "../util/is_object.ts";
import { nameOption, phrase, phraseError, type Words } from "../util/phrase.ts";
import { isUtf8Text, UTF8_TEXT } from "../util/utf8_text.ts";

/**
 * A schema for each option in `T`. Use it with `satisfies`, so that the
 * compiler reports any mismatch between `T` and the schemas.
 *
 * @typeParam Parsed What the schemas return
 */
export type OptionShape<
  T,
  Parsed extends Partial<Record<keyof T, unknown>> = Record<keyof T, unknown>,
> = {
  readonly [Name in keyof Required<T>]:
    & z.ZodMiniType<Parsed[Name], T[Name]>
    & (undefined extends T[Name] ? AcceptsOmission : unknown);
};

/** A schema for each option of a call, for {@linkcode checkOptions}. */
export type CallShape<T> = Readonly<Record<keyof T, z.ZodMiniType>>;

/** The options `T` with their defaults filled in. */
export type WithDefaults<T> = {
  readonly [Name in keyof T]-?: Exclude<T[Name], undefined>;
};

/** Options that belong to another function and are easily passed by mistake. */
export interface ForeignOptions {
  /** Name of that function. */
  readonly owner: string;
  readonly names: readonly string[];
}

export interface AcceptsOmission {
  readonly _zod: { readonly optin: string };
}

/**
 * Parameters for a length check on untrusted data. By default, zod also compares the
 * `length` of a value of the wrong type, which throws for `{ length: { toString: 1 } }`.
 */
export const IF_VALID: object = {
  when: ({ issues }: z.core.ParsePayload) => issues.length === 0,
};

/** A safe integer from `least` to `most`. */
export function wholeNumber(
  least = 1,
  most: number = Infinity,
): z.ZodMiniNumberFormat {
  const error = most === Infinity
    ? `a whole number of at least ${least}`
    : `a whole number from ${least} to ${most}`;
  return z.int({ error }).check(
    z.minimum(least, { error }),
    z.maximum(most, { error }),
  );
}

/** A number that passes `test`. Unlike `z.number`, it may be `Infinity`. */
export function numberWhere(
  test: (value: number) => boolean,
  error: string,
): z.ZodMiniType<number, number> {
  return ofType<number>(error, (value) => typeof value === "number").check(
    z.refine(test, { error }),
  );
}

/** A string that is not empty. Without `most`, its length has no limit. */
export function text(most: number = Infinity): z.ZodMiniString<string> {
  const error = most === Infinity ? "at least 1" : `1 to ${most}`;
  return z.string().check(
    z.minLength(1, { ...IF_VALID, error }),
    z.maxLength(most, { ...IF_VALID, error }),
  );
}

/** Like {@linkcode text}, for a name or an address that is sent to other hosts. */
export function utf8Text(most?: number): z.ZodMiniString<string> {
  return text(most).check(z.refine(isUtf8Text, { error: UTF8_TEXT }));
}

/** A function. Unlike `z.function`, the schema does not wrap it. */
export function callback<T>(): z.ZodMiniType<T, T> {
  return ofType("a function", (value) => typeof value === "function");
}

/** An `AbortSignal`. */
export function abortSignal(): z.ZodMiniType<AbortSignal, AbortSignal> {
  return ofType("an AbortSignal", (value) => value instanceof AbortSignal);
}

/**
 * A value that passes `test`. Any other value causes a `TypeError`.
 *
 * @param found Replaces the value in the message, because it may be a secret.
 */
export function ofType<T>(
  error: string,
  test: (value: unknown) => boolean,
  found?: string,
): z.ZodMiniType<T, T> {
  return z.custom<T>(test, { error, params: { isTypeError: true, found } });
}

/** An implementation of the interface `T`. The object is not copied. */
export function withMethods<T>(
  ...methods: readonly (keyof T & string)[]
): z.ZodMiniType<T, T> {
  return z.custom<T>().check(({ value, issues }) => {
    const missing = methods.filter((method) =>
      !isObject(value) || typeof value[method] !== "function"
    );
    if (missing.length === 0) return;
    const found = missing.length < methods.length
      ? `is missing ${missing.join(", ")}`
      : undefined;
    issues.push({
      code: "custom",
      input: value,
      message: `an object with the methods ${methods.join(", ")}`,
      params: { isTypeError: true, found },
    });
  });
}

/**
 * Returns a copy of the options with the defaults filled in. It reads them as
 * {@linkcode copyOptions} does, so use only the copy.
 *
 * @param action Start of the error message, such as "Cannot start a host".
 * @throws {TypeError} If an option is unknown, missing or of the wrong type.
 * @throws {RangeError} If a value is not allowed.
 */
export function parseOptions<Schema extends z.ZodMiniType>(
  action: string,
  schema: Schema,
  options: unknown,
  foreign?: ForeignOptions,
): z.output<Schema> {
  const parsed = schema.safeParse(copyOption(options, schema), {
    error: expectation,
    reportInput: true,
    // Most schemas run once, so compiling them would not pay off.
    jitless: true,
  });
  if (parsed.success) return parsed.data;
  const issues = parsed.error.issues.flatMap(withinUnion);
  // Report unknown options first: a typo often explains a missing option.
  const unknown = issues.find((issue) => issue.code === "unrecognized_keys");
  if (unknown !== undefined) {
    throw new TypeError(
      `${action}: ${describeUnknown(schema, unknown, issues, foreign)}`,
    );
  }
  const [issue] = issues;
  if (issue === undefined) throw parsed.error;
  const words = phrase`${action}: ${describeIssue(issue)}`;
  throw phraseError(isTypeError(issue) ? TypeError : RangeError, words);
}

/**
 * Like {@linkcode parseOptions}, but treats every option as optional and runs only
 * the schemas of those that are set, because calls are a hot path.
 */
export function checkOptions<Options extends object>(
  action: string,
  options: Options,
  shape: Readonly<Record<string, z.ZodMiniType>>,
): Options {
  if (typeof options !== "object" || options === null) {
    parseOptions(action, z.strictObject(shape), options);
  }
  const copy = copyOptions(options, shape);
  for (const name of Object.keys(copy)) {
    const value: unknown = Reflect.get(copy, name);
    const schema = Object.hasOwn(shape, name) ? shape[name] : undefined;
    if (value === undefined || schema?.safeParse(value).success) continue;
    // `z.partial` would make a client's bundle larger.
    const optional = Object.fromEntries(
      Object.entries(shape).map(([key, one]) => [key, z.optional(one)]),
    );
    parseOptions(action, z.strictObject(optional), { [name]: value });
  }
  return copy;
}

/**
 * Reads each option once into a plain object, at every level of the schemas. Unlike
 * spreading, it finds getters and inherited options. It validates nothing, and
 * keeps unknown options for the function that will refuse them.
 */
export function copyOptions<Options>(
  options: Options,
  shape: z.core.$ZodShape,
): Options {
  // A remote caller may send bytes, each of which would become a property.
  if (!isRecord(options) || ArrayBuffer.isView(options)) return options;
  const copy: Record<string, unknown> = { ...options };
  for (const name in options) {
    if (!Object.hasOwn(copy, name)) copy[name] = options[name];
  }
  for (const name of Object.keys(shape)) {
    const value = Object.hasOwn(copy, name) ? copy[name] : options[name];
    if (value === undefined && !(name in options)) continue;
    copy[name] = copyOption(value, shape[name]);
  }
  return copy as Options;
}

function copyOption(value: unknown, schema?: z.core.$ZodType): unknown {
  if (!isObject(value) || schema === undefined) return value;
  const { def } = (schema as z.core.$ZodTypes)._zod;
  if (def.type === "object") return copyOptions(value, def.shape);
  if (def.type === "union") {
    return def.options.reduce<unknown>(copyOption, value);
  }
  if (def.type === "pipe") {
    return [def.in, def.out].reduce<unknown>(copyOption, value);
  }
  if (def.type === "array" && Array.isArray(value)) {
    return value.map((item) => copyOption(item, def.element));
  }
  return "innerType" in def ? copyOption(value, def.innerType) : value;
}

/**
 * If a value has the type of exactly one alternative of a union, returns the
 * issues of that alternative, which are more precise.
 */
function withinUnion(issue: z.core.$ZodIssue): z.core.$ZodIssue[] {
  if (issue.code !== "invalid_union") return [issue];
  const [meant, ...others] = issue.errors.filter((issues) =>
    issues.every(({ code, path }) =>
      path.length > 0 || code === "unrecognized_keys"
    )
  );
  if (meant === undefined || others.length > 0) return [issue];
  return meant.flatMap((inner) =>
    withinUnion({ ...inner, path: [...issue.path, ...inner.path] })
  );
}

/** Supplies the "expected …" text for a schema without its own `error`. */
function expectation(
  issue: z.core.$ZodRawIssue,
): ReturnType<z.core.$ZodErrorMap> {
  switch (issue.code) {
    case "invalid_type":
      if (issue.expected === "boolean") return "true or false";
      return `${
        /^[aeiou]/i.test(issue.expected) ? "an" : "a"
      } ${issue.expected}`;
    case "invalid_value":
      return `one of ${issue.values.map(describeValue).join(", ")}`;
    case "too_small":
      return `${issue.inclusive ? "at least" : "more than"} ${issue.minimum}`;
    case "too_big":
      return `${issue.inclusive ? "at most" : "less than"} ${issue.maximum}`;
    default:
      // Zod's English locale would add 1 kB to the client.
      return "a valid value";
  }
}

function isTypeError(issue: z.core.$ZodIssue): boolean {
  if (issue.input === undefined || issue.code === "invalid_union") return true;
  if (issue.code === "custom") return issue.params?.isTypeError === true;
  if (issue.code !== "invalid_type") return false;
  // zod reports 1.5 and NaN as type errors, although they are numbers.
  const expectsNumber = issue.expected === "int" || issue.expected === "number";
  return !(expectsNumber && typeof issue.input === "number");
}

function describeIssue(issue: z.core.$ZodIssue): Words {
  const name = toDotPath(issue.path);
  const subject = issue.path.length === 0
    ? "the options are"
    : nameOption(name, name);
  const verb = issue.path.length === 0 ? "" : "is ";
  const found = describeInput(issue, verb);
  return phrase`${subject} ${found}, expected ${issue.message}`;
}

function describeInput(issue: z.core.$ZodIssue, verb: string): string {
  const { code, input } = issue;
  if (input === undefined) return `${verb}missing`;
  if (code === "custom" && typeof issue.params?.found === "string") {
    return issue.params.found;
  }
  if (code === "too_small" || code === "too_big") {
    // Show only the length, because the text may be a secret.
    if (typeof input === "string") return `has ${input.length} characters`;
    if (Array.isArray(input)) return `has ${input.length} items`;
  }
  if (
    code === "invalid_type" && ["object", "record"].includes(issue.expected)
  ) {
    // Hide the value: it may be a misplaced secret, as in `tcp: secret`.
    if (typeof input === "string") return `${verb}a string`;
  }
  const isPlain = typeof input === "string" && !isTypeError(issue);
  return verb + (isPlain ? describeValue(input) : describeFound(input));
}

/** Names an unknown option, and the one that the caller probably meant. */
function describeUnknown(
  schema: z.core.$ZodType,
  { path, keys: [name = ""] }: z.core.$ZodIssueUnrecognizedKeys,
  issues: readonly z.core.$ZodIssue[],
  foreign: ForeignOptions | undefined,
): string {
  const found = `there is no option "${toDotPath([...path, name])}"`;
  const parent = path.filter((key) => typeof key === "string").join(".");
  const all = listOptions(schema, [], path);
  const siblings = all.filter((one) => one.slice(0, -1).join(".") === parent);
  const nameOf = (option: readonly string[]) => option.at(-1) ?? "";
  const closest = (options: typeof all, spell: typeof nameOf) => {
    const spelling = closestTo(name, options.map(spell));
    return options.find((option) => spell(option) === spelling);
  };
  const misplaced = all.find((option) => nameOf(option) === name);
  if (misplaced === undefined && foreign?.names.includes(name)) {
    return `${found}, it belongs to ${foreign.owner}`;
  }
  const meant = misplaced ??
    closest(siblings, nameOf) ??
    closest(all, nameOf) ??
    // Match flattened paths, such as `snapshotEntries` for `snapshots.entries`.
    closest(all, (option) => option.join(""));
  if (meant !== undefined) {
    return `${found}, did you mean "${meant.join(".")}"?`;
  }
  // The caller may have used a synonym for a required option, such as `state`
  // for `machine`.
  const missing = issues.find((issue) =>
    issue.input === undefined && issue.path.length === path.length + 1 &&
    path.every((key, at) => key === issue.path[at])
  );
  return missing === undefined
    ? `${found}, expected one of ${siblings.map(nameOf).join(", ")}`
    : `${found}, and "${toDotPath(missing.path)}" is missing`;
}

/**
 * Returns the paths of all options in a schema, including nested ones.
 *
 * @param given The path of the caller's option, which supplies the keys of records.
 */
function listOptions(
  schema: z.core.$ZodType,
  path: readonly string[],
  given: readonly PropertyKey[],
): (readonly string[])[] {
  const within = (part: z.core.$ZodType, ...names: string[]) =>
    listOptions(part, [...path, ...names], given);
  // With `instanceof`, every bundle would contain all of these classes.
  const { def } = (schema as z.core.$ZodTypes)._zod;
  switch (def.type) {
    case "object":
      return Object.entries<z.core.$ZodType>(def.shape).flatMap((
        [name, option],
      ) => [[...path, name], ...within(option, name)]);
    case "record": {
      const key = given[path.length];
      const isGiven = path.every((name, at) => name === given[at]);
      return isGiven && typeof key === "string"
        ? within(def.valueType, key)
        : [];
    }
    case "pipe":
      return [def.in, def.out].flatMap((side) => within(side));
    case "union":
      return def.options.flatMap((option) => within(option));
    case "array":
      return within(def.element);
    default:
      return "innerType" in def ? within(def.innerType) : [];
  }
}
