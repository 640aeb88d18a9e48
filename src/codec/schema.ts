/**
 * Zod schemas for configurations and their parts, and the limits of messages.
 *
 * @module
 */
import * as z from "zod/mini";
import { $ZodError } from "zod/v4/core";
import type { ConfChange, ConfState } from "../core/types.ts";
import { messageOf } from "../contracts/errors.ts";
import { compile, parseWith } from "./parse.ts";

const MAX_MEMBERS = 1_000;
/** The highest `clusterId` of a configuration. */
const MAX_CLUSTER_ID = 2 ** 32 - 1;

/**
 * Maximum number of entries in one `appendEntries`. An empty entry counts as 32
 * bytes, so this is sufficient for 8 MiB.
 */
export const MAX_MESSAGE_ENTRIES = 262_144;
/** Maximum number of commands in one `propose`. */
export const MAX_MESSAGE_COMMANDS = 65_536;
/** Maximum size of a request between two hosts, and of its response. */
export const MAX_HOST_MESSAGE_BYTES: number = 1 << 20;

/**
 * An array of items that need no conversion. It stops at the first wrong item,
 * whereas `z.array` would describe each of a hostile peer's million (H134).
 */
export function list<T>(
  item: z.ZodMiniType<T, T>,
  maxLength: number,
): z.ZodMiniType<readonly T[], readonly T[]> {
  const compiled = compile(item);
  return z.custom<readonly T[]>(
    (value) =>
      Array.isArray(value) && value.length <= maxLength &&
      value.every((element) => z.validate(compiled, element)),
    `Expected an array of at most ${maxLength} valid items`,
  );
}

export const natural = z.int().check(z.minimum(0));
export const id = z.int().check(z.minimum(1));
const ids = list(id, MAX_MEMBERS);
export const address = z.string().check(z.minLength(1), z.maxLength(512));

/** The id of a data directory. */
export const storageId = z.string().check(z.minLength(1), z.maxLength(128));

const stepType = z.enum([
  "addVoter",
  "addLearner",
  "addStaging",
  "addWitness",
  "remove",
  "update",
]);

const confStep = z.union([
  z.tuple([stepType, id]),
  z.tuple([stepType, id, address]),
  z.tuple([z.literal("register"), id, storageId]),
]);

const confChange = z.tuple([
  z.enum(["auto", "simple", "implicit", "explicit"]),
  list(confStep, MAX_MEMBERS),
]);

/** 0 means that the cluster id is unknown. */
export const clusterId = natural.check(z.maximum(MAX_CLUSTER_ID));

const confState = z.tuple([
  ids,
  ids,
  ids,
  ids,
  ids,
  z.boolean(),
  list(id, 1_000_000),
  list(z.tuple([id, address]), 2 * MAX_MEMBERS),
  natural,
  ids,
  list(z.tuple([id, storageId]), 2 * MAX_MEMBERS),
  z.optional(clusterId),
  // Above 0 only after a restore from a backup.
  z.optional(natural),
  z.optional(list(address, MAX_MEMBERS).check(z.minLength(1))),
]);

/** Validates a decoded membership change. */
export function parseConfChange(input: unknown): ConfChange {
  const [transition, steps] = parseWith(confChange, input);
  return {
    transition,
    steps: steps.map(([type, member, text]) => {
      if (text === undefined) return { type, id: member };
      return type === "register"
        ? { type, id: member, storageId: text }
        : { type, id: member, address: text };
    }),
  };
}

/**
 * All configurations share one empty list, because a host can have thousands of
 * configurations.
 */
const NO_MEMBERS: readonly number[] = [];

function shared(ids: readonly number[]): readonly number[] {
  return ids.length === 0 ? NO_MEMBERS : ids;
}

/** Validates a decoded configuration. */
export function parseConfState(input: unknown): ConfState {
  const [
    voters,
    votersOutgoing,
    learners,
    learnersNext,
    witnesses,
    autoLeave,
    removed,
    addresses,
    version,
    staging,
    storageIds,
    clusterId = 0,
    restoredThrough = 0,
    removedAddresses,
  ] = parseWith(confState, input);
  return {
    version,
    voters,
    votersOutgoing: shared(votersOutgoing),
    learners: shared(learners),
    learnersNext: shared(learnersNext),
    staging: shared(staging),
    witnesses: shared(witnesses),
    autoLeave,
    removed: shared(removed),
    addresses: addresses.map(([member, at]) => ({ id: member, address: at })),
    storageIds: storageIds.map(([member, text]) => ({
      id: member,
      storageId: text,
    })),
    clusterId,
    ...(restoredThrough === 0 ? {} : { restoredThrough }),
    ...(removedAddresses === undefined ? {} : { removedAddresses }),
  };
}

/** Describes a failed check in one short line. */
export function describeSchemaError(error: unknown): string {
  if (error instanceof $ZodError) {
    const issue = error.issues[0];
    if (issue !== undefined) {
      return `${issue.message} at [${issue.path.join(".")}]`;
    }
  }
  return messageOf(error);
}
