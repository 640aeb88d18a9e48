/**
 * Runners for tests, with helpers.
 *
 * @module
 */
import { assert, assertEquals } from "@std/assert";
import type { SessionLimitOptions } from "../../../src/rsm/limits.ts";
import {
  type ApplyOutcome,
  MachineRunner,
} from "../../../src/rsm/machine_runner.ts";
import type { SessionRef } from "../../../src/rsm/session_ref.ts";
import { Journal, type Line } from "./journal.ts";
import { commandEntry, readAll } from "./support.ts";
import type { CommandEntry } from "../../../src/core/types.ts";
import type { RaftError } from "../../../src/contracts/errors.ts";

/** A runner with a journal. */
export type Runner = MachineRunner<Line, unknown, "lines", readonly string[]>;

/**
 * Describes an entry to create: the text of its command, and optionally the
 * session as `client/sequence` or `client/sequence/afterIndex`.
 */
export type Spec = readonly [text: string, session?: string];

/** Parses `client/sequence` or `client/sequence/afterIndex`. */
export function refOf(session: string): SessionRef {
  const [client = "", sequence, after] = session.split("/");
  const afterIndex = after === undefined ? null : Number(after);
  return { client, nonce: 0, sequence: Number(sequence), afterIndex };
}

/** Returns a runner with a new journal. */
export function start(
  journal: Journal = new Journal(),
  options: SessionLimitOptions = {},
): Runner {
  return new MachineRunner(journal, options);
}

/**
 * Creates the next entries for a runner. They start after index `after`, by
 * default after the applied index.
 */
export function entriesFor(
  runner: Runner,
  specs: readonly Spec[],
  after?: number,
): CommandEntry[] {
  const base = after ?? runner.appliedIndex;
  return specs.map(([text, session], at) => {
    const ref = session === undefined ? undefined : refOf(session);
    return commandEntry(base + at + 1, runner.codec.encode({ text }, ref));
  });
}

/** Applies the next entries. The machine must be synchronous. */
export function applyNow(
  runner: Runner,
  ...specs: readonly Spec[]
): ApplyOutcome<unknown>[] {
  const outcomes = runner.apply(entriesFor(runner, specs));
  assert(!(outcomes instanceof Promise));
  return outcomes;
}

/**
 * Returns one value for each outcome: the result, the error code, or `null` if
 * the outcome has neither.
 */
export function brief(outcomes: readonly ApplyOutcome<unknown>[]): unknown[] {
  return outcomes.map((outcome) => {
    switch (outcome.type) {
      case "result":
        return outcome.result;
      case "refused":
        return outcome.error.code;
      case "none":
        return null;
    }
  });
}

/** Checks the code of an error and returns the error. */
export function assertCode(error: RaftError, code: string): RaftError {
  assertEquals(error.code, code);
  return error;
}

/** Returns the bytes of a snapshot of the current state. */
export async function snapshotOf(runner: Runner): Promise<Uint8Array> {
  return await readAll(runner.snapshot());
}
