/**
 * Validates overrides and applies them to the options of a seed.
 *
 * @module
 */
import * as z from "zod/mini";
import { copyOptions, parseOptions, wholeNumber } from "../../codec/options.ts";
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
  TAIL_SHAPES,
} from "./options.ts";
import { isRecord } from "../../util/is_object.ts";

/**
 * With `leaseReads`, this also clamps the clock drift that the seed drew.
 *
 * @throws {TypeError} If an override is unknown or has the wrong type.
 * @throws {RangeError} If an override is out of range.
 */
export function applyOverrides<Options extends SimOptions>(
  drawn: Options,
  overrides: SimOverrides,
): Options {
  const { seed, ...options } = drawn;
  const schema = z.object({ overrides: buildSchema([], options) });
  ({ overrides } = copyOptions({ overrides }, schema.shape));
  parseOptions("Cannot simulate", schema, { overrides });
  const all: Options = { ...drawn, ...deepMerge(drawn, overrides), seed };
  return all.protocol.leaseReads && overrides.clock?.rates === undefined
    ? { ...all, clock: withSmallDrift(all.clock) }
    : all;
}

/** A deep merge in which `second` wins. */
export function deepMerge(
  first: object,
  second: object,
): Record<string, unknown> {
  const options: Record<string, unknown> = { ...first };
  for (const [name, value] of Object.entries(second)) {
    const before = options[name];
    if (value === undefined) continue;
    options[name] = isRecord(before) && isRecord(value)
      ? deepMerge(before, value)
      : value;
  }
  return options;
}

/** Schemas that cannot be inferred from an option's name and type. */
const SCHEMAS: Readonly<Record<string, z.ZodMiniType>> = {
  "members": wholeNumber(1, 7),
  "groups": wholeNumber(1, 20),
  "ticks": wholeNumber(1, 100_000),
  "flags": z.array(
    z.array(z.object({}), { error: "a list with an object for each start" }),
  ),
  "clock.rates": z.array(z.number().check(z.minimum(0.001))),
  "faults.kinds": z.array(z.enum([...FAULT_KINDS, ...LOSS_KINDS])),
  "faults.shapes": z.array(z.enum(PARTITION_SHAPES)).check(z.minLength(1)),
  "protocol.kinds": z.array(z.enum([
    ...CHANGE_KINDS,
    "narrow",
    ...RIVAL_KINDS,
    ...OTHER_KINDS,
    "strandLeader",
    "strandInJoint",
  ])),
  "tail": z.enum(TAIL_SHAPES),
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

/**
 * Returns the schema of an option or an option group.
 *
 * @param drawn The value drawn from the seed. For an option group, its keys are
 * the allowed names.
 */
function buildSchema(path: readonly string[], drawn: unknown): z.ZodMiniType {
  if (isRecord(drawn)) {
    const shape = Object.entries(drawn).map((
      [name, value],
    ) => [name, z.optional(buildSchema([...path, name], value))]);
    return z.strictObject(Object.fromEntries(shape));
  }
  // The core checks the values of its own options.
  if (path[0] === "core") return z.unknown();
  const special = SCHEMAS[path.join(".")];
  if (special !== undefined) return special;
  if (typeof drawn === "boolean") return z.boolean();
  const name = path.at(-1) ?? "";
  if (name.endsWith("Rate")) {
    const error = "a number from 0 to 1";
    return z.number().check(z.minimum(0, { error }), z.maximum(1, { error }));
  }
  return wholeNumber(POSITIVE.includes(name) ? 1 : 0);
}
