/**
 * Determines the outcome of each entry of a batch. First, each entry gets a
 * step, which says what to do with the entry. The outcomes then follow from the
 * steps and the machine's results.
 *
 * @module
 */
import { describeFound } from "../util/option_checks.ts";
import { decodeCbor, encodeCborBriefly } from "../codec/cbor.ts";
import { copyBytes } from "../util/bytes.ts";
import { isRaftError, messageOf, RaftError } from "../contracts/errors.ts";
import type { EntryId, LogIndex } from "../core/types.ts";
import type { SessionRef } from "./session_ref.ts";
import type { StateControlEntry } from "./control_entries.ts";
import type { Admission, Sessions } from "./sessions.ts";
import type { ResultSlot, StoredResults } from "./stored_results.ts";
import type {
  CommittedCommand,
  StateMachine,
} from "../contracts/state_machine.ts";

/**
 * The outcome of a committed entry:
 *
 * - `result`: the result of the machine.
 * - `refused`: the reason why a command of a session was not applied.
 * - `none`: the entry has no command, or a machine with its own disk had
 *   already applied it.
 */
export type ApplyOutcome<R> =
  | { readonly type: "result"; readonly result: R }
  | { readonly type: "refused"; readonly error: RaftError }
  | { readonly type: "none" };

/**
 * Maximum size in bytes of one stored result. The group does not store a larger
 * result, or a result that is not plain data. If a client then repeats the
 * command, the group refuses the repeated command.
 *
 * The limit allows a value of 1 MiB and some more data. Such a result still
 * fits into one frame of a snapshot. `maxResultBytes` of the session limits is
 * the maximum size of all results together.
 */
export const MAX_RESULT_BYTES: number = 1536 * 1024;

const RESULT_NOT_KEPT =
  "the command was already applied, but its result is not stored";

/** The methods with which the members compare their machines. */
export type ComparableMachine = Pick<
  StateMachine<unknown, unknown, unknown, unknown>,
  "checksum" | "items"
>;

/** Compares the machines of the members. */
export interface StateObserver {
  /** True if nothing may depend on the state, because it may be wrong. */
  readonly isSuspect: boolean;
  /**
   * Called when the machine has reached the log entry that contains `control`.
   */
  reached(
    control: StateControlEntry,
    entry: EntryId,
    machine: ComparableMachine,
  ): void;
}

/** What to do with one entry of a batch. */
export type Step =
  | { readonly type: "none" }
  /** The entry is a `ControlEntry`, not a command. It needs no further work. */
  | { readonly type: "control" }
  /** A command without a session. */
  | { readonly type: "apply"; readonly slot: undefined }
  | Extract<Admission, { readonly slot: ResultSlot }>
  | { readonly type: "refused"; readonly error: RaftError };

type Target<C, R> = Pick<StateMachine<C, R, unknown, unknown>, "apply">;

/** The commands of a batch that the machine must apply, in order. */
export class MachineBatch<C, R> {
  /** Commands to apply, in order. */
  readonly commands: CommittedCommand<C>[] = [];
  #breaks: {
    readonly work: () => void | Promise<void>;
    readonly commandsBefore: number;
  }[] | undefined;

  /**
   * Runs `work` after the commands added so far, and before those added later.
   */
  after(work: () => void | Promise<void>): void {
    const commandsBefore = this.commands.length;
    (this.#breaks ??= []).push({ work, commandsBefore });
  }

  /**
   * Applies the batch and returns one result per command. Uses a single call of
   * `apply` if possible.
   *
   * @param assertOpen Throws if the machine was closed during an earlier part.
   */
  applyTo(machine: Target<C, R>, assertOpen: () => void): R[] | Promise<R[]> {
    if (this.#breaks !== undefined) {
      return this.#applyInParts(machine, assertOpen);
    }
    return this.commands.length === 0 ? [] : machine.apply(this.commands);
  }

  async #applyInParts(
    machine: Target<C, R>,
    assertOpen: () => void,
  ): Promise<R[]> {
    const results: R[] = [];
    let start = 0;
    const applyUntil = async (end: number) => {
      const part = this.commands.slice(start, end);
      if (part.length > 0) results.push(...await machine.apply(part));
      start = end;
    };
    for (const { commandsBefore, work } of this.#breaks ?? []) {
      await applyUntil(commandsBefore);
      assertOpen();
      await work();
      assertOpen();
    }
    await applyUntil(this.commands.length);
    return results;
  }
}

/**
 * Returns the outcomes of the steps in order, and stores the results of session
 * commands.
 *
 * @throws {Error} If the number of results differs from the number of commands.
 * @throws {TypeError} If the results are not an array.
 */
export function outcomesOf<R>(
  steps: readonly Step[],
  results: readonly R[],
  { results: stored }: Pick<Sessions, "results">,
  machine: Pick<StateMachine<never, R, never, unknown>, "appliedIndex">,
): ApplyOutcome<R>[] {
  // A machine in plain JavaScript may return anything.
  if (!Array.isArray(results)) {
    throw new TypeError(
      `The machine returned ${
        describeFound(results)
      }, expected an array with one result for each command`,
    );
  }
  // After a restart, a machine with its own disk does not apply its old
  // commands again. So it does not return their results again.
  const isReplayable = machine.appliedIndex === undefined;
  const outcomes: ApplyOutcome<R>[] = [];
  let used = 0;
  for (const step of steps) {
    if (step.type === "apply") {
      if (used === results.length) {
        throw wrongCount(used, commandCount(steps));
      }
      const result = results[used] as R; // A result may be `undefined`.
      used += 1;
      if (step.slot !== undefined) {
        const { index, slot } = step;
        stored.store(slot, encodeResult(result), { index, isReplayable });
      }
      outcomes.push({ type: "result", result });
    } else {
      outcomes.push(answerFromTable(step, stored));
    }
  }
  stored.settle(Infinity);
  if (used !== results.length) {
    throw wrongCount(results.length, used);
  }
  return outcomes;
}

/** Returns what to do with a command after the session table's decision. */
export function stepOf(
  admission: Admission,
  { client, sequence }: SessionRef,
): Step {
  switch (admission.type) {
    case "apply":
    case "repeat":
      return admission;
    case "reused":
      return {
        type: "refused",
        error: new RaftError(
          "sequenceReused",
          `Cannot apply a command of a session: client ${client} has already used sequence ${sequence} for another command`,
          { outcome: "notAppended" },
        ),
      };
    case "expired":
      return {
        type: "refused",
        error: sessionExpired(
          `the results of client ${client} up to sequence ${admission.floor} are no longer stored, and the command has sequence ${sequence}`,
        ),
      };
    case "forgotten":
      return { type: "refused", error: clientForgotten(client, "unknown") };
  }
}

/** Returns the error for a client that the group has forgotten. */
export function clientForgotten(
  client: string,
  outcome: "notAppended" | "unknown",
): RaftError {
  return sessionExpired(
    `client ${client} was forgotten, or its name cannot be distinguished from a forgotten one. Use a new name`,
    outcome,
  );
}

/**
 * The default outcome is `unknown`, because an earlier copy of the command may
 * have been applied.
 */
function sessionExpired(
  what: string,
  outcome: "notAppended" | "unknown" = "unknown",
): RaftError {
  return new RaftError(
    "sessionExpired",
    `Cannot apply a command of a session: ${what}`,
    { outcome },
  );
}

/** Returns the outcome of an entry that the machine did not receive. */
function answerFromTable<R>(
  step: Exclude<Step, { readonly type: "apply" }>,
  stored: StoredResults,
): ApplyOutcome<R> {
  // A `ControlEntry` has no result, but the member that proposed it needs an
  // outcome.
  if (step.type === "control") {
    return { type: "result", result: undefined as R };
  }
  if (step.type !== "repeat") {
    return step;
  }
  const bytes = stored.read(step.slot, step.index);
  if (bytes === null) {
    return { type: "refused", error: sessionExpired(RESULT_NOT_KEPT) };
  }
  // Copy, so that the caller cannot change the stored result (H121).
  return { type: "result", result: decodeCbor(copyBytes(bytes)) as R };
}

/**
 * Encodes a result for the session table. The bytes have their own buffer.
 * Returns `null` if the result is too large or not plain data.
 */
function encodeResult(result: unknown): Uint8Array | null {
  try {
    const encoded = encodeCborBriefly(result, MAX_RESULT_BYTES);
    return encoded.length > MAX_RESULT_BYTES ? null : copyBytes(encoded);
  } catch {
    return null;
  }
}

function commandCount(steps: readonly Step[]): number {
  return steps.filter(({ type }) => type === "apply").length;
}

function wrongCount(results: number, commands: number): Error {
  return new Error(
    `The machine returned ${results} results, expected ${commands}: one for each command`,
  );
}

/** Returns the error for a failed query. */
export function queryFailed(cause: unknown): RaftError {
  return isRaftError(cause) ? cause : machineFailed("answer a query", cause);
}

/**
 * Returns the error after which the machine cannot be used any more. If a later
 * release has written the command or the snapshot, the machine has no fault.
 */
export function fatalError(
  action: string,
  cause: unknown,
  index?: LogIndex,
): RaftError {
  const error = machineFailed(action, cause, index);
  return isRaftError(cause, "unsupportedFormat")
    ? new RaftError(cause.code, error.message, { cause, index })
    : error;
}

/** Returns the error for a machine that threw `cause`. */
export function machineFailed(
  action: string,
  cause: unknown,
  index?: LogIndex,
): RaftError {
  const message = `Cannot ${action}: ${messageOf(cause)}`;
  return new RaftError("machineFailed", message, { cause, index });
}
