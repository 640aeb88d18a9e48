/**
 * A script holds everything that determines a run: a seed, the settings, and what
 * the visitor did at which time. All times are virtual milliseconds.
 *
 * @module
 */
import * as z from "zod/mini";

// These limits bound the work that a link from a stranger can cause.
export const MAX_TIME_MS = 60_000;
export const MAX_ACTIONS = 300;
export const MAX_MEMBERS = 7;

const between = (min: number, max: number) =>
  z.int().check(z.minimum(min), z.maximum(max));

const MEMBER = between(1, MAX_MEMBERS);

export const TIME = between(0, MAX_TIME_MS);

export const ACTION = z.union([
  z.tuple([z.enum(["write", "crash", "restart", "campaign", "add"]), MEMBER]),
  z.tuple([z.enum(["cut", "heal"]), MEMBER, MEMBER]),
  z.tuple([z.literal("drop"), z.int().check(z.positive())]),
]);

export const SETUP = z.object({
  seed: between(0, 999_999),
  size: between(1, MAX_MEMBERS),
  rules: z.enum(["balsa", "paper"]),
});

/**
 * A verb and its members, or `drop` and the id of a message. The member of
 * `write` and `add` is the one that receives the request.
 */
export type Action = z.output<typeof ACTION>;

export type Setup = z.output<typeof SETUP>;

export interface TimedAction {
  readonly at: number;
  readonly action: Action;
}

export interface Script extends Setup {
  /** In the order of their times. */
  readonly actions: readonly TimedAction[];
}
