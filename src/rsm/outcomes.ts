/**
 * Turns a batch of entries into outcomes in two phases: each entry is planned
 * as a `Step`, and the steps are then matched with the machine's results.
 *
 * @module
 */
import { describeFound } from "../util/describe_value.ts";
import { decodeCbor, encodeCborBorrowed } from "../codec/cbor.ts";
import { copyBytes } from "../util/bytes.ts";
import { isRaftError, messageOf, RaftError } from "../contracts/errors.ts";
import type { EntryId, LogIndex } from "../core/types.ts";
import type { SessionRef } from "./session_ref.ts";
import type { ChecksumEntry, UnexecutedEntry } from "./control_entries.ts";
import type { SessionCheck } from "./sessions.ts";
import type { StoredResults } from "./stored_results.ts";
import type {
  CommittedCommand,
  StateMachine,
} from "../contracts/state_machine.ts";

/**
 * The outcome of a committed entry:
 *
 * - `result`: the result of the machine.
 * - `refused`: the reason why a command of a session was not applied.
 * - `deferred`, `leaderRefused`: the leader has not executed the request.
 * - `none`: the entry has no command, or a machine with its own disk had
 *   already applied it.
 */
export type ApplyOutcome<R> =
  | { readonly type: "result"; readonly result: R }
  | { readonly type: "refused"; readonly error: RaftError }
  | UnexecutedEntry
  | { readonly type: "none" };

/**
 * Maximum size of one stored result, in bytes. A result that is larger, or is
 * not plain data, is not stored, so a retry of its command is refused.
 *
 * The limit leaves room for a 1 MiB value with metadata, and still fits into
 * one snapshot frame. The session limit `maxResultBytes` caps the total.
 */
export const MAX_RESULT_BYTES: number = 1536 * 1024;

const NO_OUTCOME = { type: "none" } as const;

const RESULT_NOT_KEPT =
  "the command was already applied, but its result is not stored";

/** Detects divergence by comparing the members' checksums. */
export interface StateObserver {
  /** True while the state may have diverged and must not be used. */
  readonly isSuspect: boolean;
  /** Receives the machine's checksum at a `check` entry. */
  applyCheck(entry: EntryId, checksum: number | undefined): void;
  /** Receives the checksum that a voter has reported. */
  applyReport(report: ChecksumEntry): void;
}

/** An applied entry that has at least one event. */
export interface EventEntry extends EntryId {
  readonly eventCount: number;
  readonly data: Uint8Array;
}

/** Keeps the entries of the change feed. */
export interface FeedObserver {
  /** Called after entries with events have been applied. */
  applied(entries: readonly EventEntry[]): void;
  /** Called when a snapshot has skipped events, the last of them at `index`. */
  skipped(index: LogIndex): void;
}

/**
 * The plan for one entry of a batch. The session table admits the whole batch
 * before the machine returns any result. Changes to the stored results are
 * therefore carried by the steps, so that they happen in log order regardless
 * of batch size (H103).
 */
export type Step =
  /** The machine applies the command. */
  | { readonly type: "apply"; readonly admitted?: Admitted }
  /** The machine has nothing to apply. */
  | {
    readonly type: "none" | "control";
    readonly update?: (results: StoredResults) => void;
  }
  | Extract<SessionCheck, { readonly type: "retry" }>
  | UnexecutedEntry
  | { readonly type: "refused"; readonly error: RaftError };

/** A new session command, and the commands evicted to make room for it. */
interface Admitted {
  readonly index: LogIndex;
  readonly dropped: readonly LogIndex[];
}

type ApplyTarget<C, R> = Pick<StateMachine<C, R, unknown, unknown>, "apply">;

/** The commands of a batch that the machine must apply, in order. */
export class MachineBatch<C, R> {
  readonly commands: CommittedCommand<C>[] = [];
  /**
   * The entries that have events. A machine with its own disk may have applied
   * some of them before its restart.
   */
  readonly withEvents: EventEntry[] = [];
  #breaks: {
    readonly work: () => void | Promise<void>;
    readonly commandsBefore: number;
  }[] | undefined;

  /**
   * Runs `work` after the commands added so far, and before those added later.
   */
  after(work: () => void | Promise<void>): void {
    const commandsBefore = this.commands.length;
    this.#breaks ??= [];
    this.#breaks.push({ work, commandsBefore });
  }

  /**
   * Applies the batch and returns one result per command. Uses a single call of
   * `apply` if possible.
   *
   * @param assertOpen Throws if the machine was closed during an earlier part.
   */
  applyTo(
    machine: ApplyTarget<C, R>,
    assertOpen: () => void,
  ): R[] | Promise<R[]> {
    if (this.#breaks !== undefined) {
      return this.#applyInParts(machine, assertOpen);
    }
    return this.commands.length === 0 ? [] : machine.apply(this.commands);
  }

  async #applyInParts(
    machine: ApplyTarget<C, R>,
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
export function collectOutcomes<R>(
  steps: readonly Step[],
  results: readonly R[],
  commandCount: number,
  stored: StoredResults,
): ApplyOutcome<R>[] {
  // A machine in plain JavaScript may return anything.
  if (!Array.isArray(results)) {
    throw badReturn("apply", results, "an array with one result per command");
  }
  if (results.length !== commandCount) {
    throw new Error(
      `The machine returned ${results.length} results, expected ${commandCount}: one for each command`,
    );
  }
  const outcomes: ApplyOutcome<R>[] = [];
  let used = 0;
  for (const step of steps) {
    if (step.type === "apply") {
      const result = results[used] as R; // A result may be `undefined`.
      used += 1;
      if (step.admitted !== undefined) store(stored, step.admitted, result);
      outcomes.push({ type: "result", result });
    } else {
      outcomes.push(outcomeWithoutMachine(step, stored));
    }
  }
  return outcomes;
}

/** Plans the command at `index` according to the session table's decision. */
export function toStep(
  admission: SessionCheck,
  { afterIndex, client, sequence }: SessionRef,
  index: LogIndex,
): Step {
  switch (admission.type) {
    case "apply":
      return { type: "apply", admitted: { index, dropped: admission.dropped } };
    case "retry":
      return admission;
    case "reused":
      return {
        type: "refused",
        error: new RaftError(
          "sequenceReused",
          `Cannot apply a session command: client ${client} has already used sequence ${sequence} for another command`,
          { outcome: "notAppended" },
        ),
      };
    case "expired":
      return sessionExpired(
        `the group no longer knows which sequences up to ${admission.lowWaterMark} client ${client} has used, and the command has sequence ${sequence}`,
      );
    case "unanchored":
      return sessionExpired(
        `the group does not know every command since index ${afterIndex}, when client ${client} began this command`,
      );
    case "cleared":
      return sessionExpired(`client ${client} was cleared. Use a new name`);
  }
}

/** The outcome is `unknown`, because an earlier copy may have been applied. */
function sessionExpired(
  what: string,
): Extract<Step, { readonly type: "refused" }> {
  const message = `Cannot apply a session command: ${what}`;
  const error = new RaftError("sessionExpired", message, {
    outcome: "unknown",
  });
  return { type: "refused", error };
}

function store(
  stored: StoredResults,
  { index, dropped }: Admitted,
  result: unknown,
): void {
  stored.drop(dropped);
  // A command far behind its client's latest sequence is evicted at once.
  const bytes = dropped.includes(index) ? null : encodeResult(result);
  if (bytes !== null) stored.add(index, bytes);
}

/** Returns the outcome of an entry that the machine did not receive. */
function outcomeWithoutMachine<R>(
  step: Exclude<Step, { readonly type: "apply" }>,
  stored: StoredResults,
): ApplyOutcome<R> {
  if (step.type === "refused") return step;
  if (step.type === "deferred" || step.type === "leaderRefused") return step;
  if (step.type === "retry") {
    const bytes = stored.get(step.firstIndex);
    if (bytes === undefined) return sessionExpired(RESULT_NOT_KEPT);
    // Copy, so that the caller cannot change the stored result (H121).
    return { type: "result", result: decodeCbor(copyBytes(bytes)) as R };
  }
  step.update?.(stored);
  // A control entry has no result, but its proposer needs an outcome.
  return step.type === "control"
    ? { type: "result", result: undefined as R }
    : NO_OUTCOME;
}

/**
 * Encodes a result into a scratch buffer, valid until the next encoder call.
 * Returns `null` if the result is too large or not plain data.
 */
function encodeResult(result: unknown): Uint8Array | null {
  try {
    const encoded = encodeCborBorrowed(result, MAX_RESULT_BYTES);
    return encoded.length > MAX_RESULT_BYTES ? null : encoded;
  } catch {
    return null;
  }
}

/** Returns the error for a machine whose `method` has returned `found`. */
export function badReturn(
  method: string,
  found: unknown,
  expected: string,
): TypeError {
  const what = `${describeFound(found)} from ${method}`;
  return new TypeError(`The machine returned ${what}, expected ${expected}`);
}

export function queryFailed(cause: unknown): RaftError {
  return isRaftError(cause) ? cause : machineFailed("answer a query", cause);
}

/**
 * Wraps an error that leaves the machine unusable. `unsupportedFormat` keeps
 * its code, because data from a later release is not the machine's fault.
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

export function machineFailed(
  action: string,
  cause: unknown,
  index?: LogIndex,
): RaftError {
  const message = `Cannot ${action}: ${messageOf(cause)}`;
  return new RaftError("machineFailed", message, { cause, index });
}
