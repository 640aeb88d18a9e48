/**
 * Replaces randomly chosen options and checks the replacements.
 *
 * @module
 */
import {
  checkOptions,
  describeFound,
  describeValue,
} from "../../../util/option_checks.ts";
import { withSmallDrift } from "./draw_options.ts";
import {
  CHANGE_KINDS,
  FAULT_KINDS,
  LOSS_KINDS,
  OTHER_KINDS,
  PARTITION_SHAPES,
  RIVAL_KINDS,
  type SimOptions,
  type SimOverrides,
  STATE_KINDS,
  TAIL_SHAPES,
} from "./options.ts";

/**
 * Replaces some of the randomly chosen options. If the result has `leaseReads`,
 * also limits the randomly chosen errors of the clocks.
 *
 * @throws {TypeError} If an override has an unknown name or is not an object
 * where an object is expected.
 * @throws {RangeError} If an option does not allow the value.
 */
export function overridden(
  drawn: SimOptions,
  overrides: SimOverrides,
): SimOptions {
  const { seed, ...options } = drawn;
  checkGroup("overrides", overrides, options);
  const all: SimOptions = { ...drawn, ...merged(drawn, overrides), seed };
  return all.protocol.leaseReads && overrides.clock?.ratePermille === undefined
    ? { ...all, clock: withSmallDrift(all.clock) }
    : all;
}

/** Merges two objects and their nested objects. `second` has priority. */
export function merged(
  first: object,
  second: object,
): Record<string, unknown> {
  const options: Record<string, unknown> = { ...first };
  for (const [name, value] of Object.entries(second)) {
    const before = options[name];
    if (value === undefined) continue;
    options[name] = isGroup(before) && isGroup(value)
      ? merged(before, value)
      : value;
  }
  return options;
}

/** Returns true for objects except arrays and `null`. */
export function isGroup(
  value: unknown,
): value is { readonly [name: string]: unknown } {
  return typeof value === "object" && value !== null && !Array.isArray(value);
}

/**
 * Returns `undefined` if the value is allowed, or else a description of the
 * allowed values.
 */
type Rule = (value: unknown) => string | undefined;

/** Rules that do not follow from the name of the option and its type. */
const RULES: Readonly<Record<string, Rule>> = {
  "overrides.members": integer(1, 7),
  "overrides.groups": integer(1, 20),
  "overrides.ticks": integer(1, 100_000),
  "overrides.flags": (value) =>
    Array.isArray(value) &&
      value.every((starts) => Array.isArray(starts) && starts.every(isGroup))
      ? undefined
      : "a list for each member, with an object for each start",
  "overrides.clock.ratePermille": (value) =>
    Array.isArray(value) &&
      value.every((rate) => integer(1)(rate) === undefined)
      ? undefined
      : "a list of whole numbers of at least 1",
  "overrides.faults.kinds": listOf([
    ...FAULT_KINDS,
    ...LOSS_KINDS,
    ...STATE_KINDS,
  ]),
  "overrides.faults.shapes": (value) =>
    Array.isArray(value) && value.length === 0
      ? "at least one shape"
      : listOf(PARTITION_SHAPES)(value),
  "overrides.protocol.kinds": listOf([
    ...CHANGE_KINDS,
    "narrow",
    ...RIVAL_KINDS,
    ...OTHER_KINDS,
    "strandLeader",
    "strandInJoint",
  ]),
  "overrides.tail": oneOf(TAIL_SHAPES),
};

/** Numbers that must be at least 1. All other numbers may be 0. */
const POSITIVE: readonly string[] = [
  "batchCount",
  "count",
  "gapMs",
  "maxClients",
  "maxIds",
  "maxMembers",
  "maxPendingBytes",
  "maxPendingCount",
  "maxResults",
  "maxResultsPerClient",
  "sendCount",
  "snapshotBytes",
  "thinkMs",
  "tickMs",
  "timeoutMs",
];

/** @param drawn The randomly chosen value of the option. */
function ruleFor(path: string, name: string, drawn: unknown): Rule {
  // The core checks the values of its own options.
  if (path === "overrides.core") return () => undefined;
  const rule = RULES[`${path}.${name}`];
  if (rule !== undefined) return rule;
  if (typeof drawn === "boolean") return oneOf([true, false]);
  if (name.endsWith("Permille")) return integer(0, 1000);
  return integer(POSITIVE.includes(name) ? 1 : 0);
}

function integer(least: number, most?: number): Rule {
  return (value) => {
    const isValid = Number.isSafeInteger(value) && Number(value) >= least &&
      Number(value) <= (most ?? Infinity);
    if (isValid) return undefined;
    return most === undefined
      ? `a whole number of at least ${least}`
      : `a whole number from ${least} to ${most}`;
  };
}

function oneOf(values: readonly unknown[]): Rule {
  return (value) =>
    values.includes(value)
      ? undefined
      : `one of ${values.map(describeValue).join(", ")}`;
}

function listOf(values: readonly string[]): Rule {
  return (value) =>
    Array.isArray(value) && value.every((item) => values.includes(item))
      ? undefined
      : `a list of some of ${values.map(describeValue).join(", ")}`;
}

/**
 * Checks the names and values of a group of options.
 *
 * @param path Place of the group, such as "overrides.faults".
 * @param known The randomly chosen options. They contain every allowed name.
 */
function checkGroup(
  path: string,
  given: unknown,
  known: object,
): void {
  if (!isGroup(given)) {
    throw new TypeError(
      `Cannot simulate: ${path} is ${describeItems(given)}, expected an object`,
    );
  }
  const names = Object.keys(known).map((name) => [name, null]);
  checkOptions(
    `Cannot simulate with ${path}`,
    given,
    Object.fromEntries(names),
  );
  for (const [name, value] of Object.entries(given)) {
    if (value === undefined) continue;
    const place = `${path}.${name}`;
    const before: unknown = Reflect.get(known, name);
    if (isGroup(before)) {
      checkGroup(place, value, before);
      continue;
    }
    const expected = ruleFor(path, name, before)(value);
    if (expected === undefined) continue;
    throw new RangeError(
      `Cannot simulate: ${place} is ${
        describeItems(value)
      }, expected ${expected}`,
    );
  }
}

function describeItems(value: unknown): string {
  if (Array.isArray(value)) return `[${value.map(describeItems).join(", ")}]`;
  return typeof value === "string"
    ? describeValue(value)
    : describeFound(value);
}
