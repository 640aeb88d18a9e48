/**
 * Draws what happens to each command of the scenario `remote`.
 *
 * @module
 */
import type { SimRandom } from "../../../../../src/simulator/base/prng.ts";
import type { JournalInput } from "./journal.ts";

/** What `authorize` does each time that it sees a command. */
type Policy = "admit" | "deny" | "throw" | "throwOnce" | "vary";

export interface CommandPlan extends Omit<JournalInput, "id"> {
  /** Its headers. */
  readonly user: string;
  /** The identity that `authorize` returns. A user has two. */
  readonly caller: string;
  readonly policy: Policy;
  readonly authorizeMs: number;
  /** When its caller gives up, by a signal or by a short `timeoutMs`. */
  readonly abortMs?: number | undefined;
  readonly timeoutMs?: number | undefined;
}

/** The fraction of a run's commands that have each trait. */
export interface TraitRates {
  readonly abort: number;
  readonly slowAuthorize: number;
  readonly refusal: number;
  readonly slowHandler: number;
  readonly largeResult: number;
  readonly otherIdentity: number;
}

/** Below the time after which a client also asks another member. */
export const MAX_AUTHORIZE_MS = 2_500;
/** The leader cuts a batch after a handler that takes this long. */
export const SLOW_HANDLER_MS = 11;
/** The leader cuts a batch after two of these. */
const LARGE_BYTES = 70_000;

/** Most runs have all traits. The others keep frequent traits from hiding rare bugs. */
export function drawRates(random: SimRandom): TraitRates {
  return {
    abort: random.pick([0, 0.02, 0.05, 0.1, 0.3]),
    slowAuthorize: random.pick([0, 0.01, 0.02, 0.05, 0.1]),
    refusal: random.pick([0, 0.02, 0.02, 0.05, 0.2]),
    slowHandler: random.pick([0, 0.1, 0.1, 0.3, 1]),
    largeResult: random.pick([0, 0, 0, 0.02, 0.2]),
    otherIdentity: random.pick([0, 0.05, 0.5]),
  };
}

export function drawPlan(
  random: SimRandom,
  rates: TraitRates,
  user: string,
): CommandPlan {
  const endsMs = random.below(random.pick([1, 30, 300, 3_000]));
  const ending = random.chance(0.7)
    ? { abortMs: endsMs }
    : { timeoutMs: endsMs + 1 };
  return {
    user,
    caller: random.chance(rates.otherIdentity) ? `clerk of ${user}` : user,
    policy: random.chance(rates.refusal)
      ? random.pick(["deny", "throw", "throwOnce", "vary"] as const)
      : "admit",
    authorizeMs: random.chance(rates.slowAuthorize)
      ? random.below(random.pick([40, 400, MAX_AUTHORIZE_MS]))
      : 0,
    costMs: random.chance(rates.slowHandler)
      ? random.pick([3, SLOW_HANDLER_MS, SLOW_HANDLER_MS])
      : 0,
    resultBytes: random.chance(rates.largeResult) ? LARGE_BYTES : 0,
    isRefused: random.chance(0.02),
    ...random.chance(rates.abort) && ending,
  };
}

/** True if its caller may give up before the default timeout. */
export function isImpatient({ abortMs, timeoutMs }: CommandPlan): boolean {
  return (abortMs ?? timeoutMs) !== undefined;
}
