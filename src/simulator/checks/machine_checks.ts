/**
 * Checks state machine safety: all members apply the same entries and get the
 * same results.
 *
 * @module
 */
import { encodeCborBorrowed } from "../../codec/cbor.ts";
import { describePlace, NotPlainError } from "../../codec/cbor_writer.ts";
import { digestValue } from "../../codec/value_hash.ts";
import { isRaftError, messageOf, reasonOf } from "../../contracts/errors.ts";
import type { Entry, LogIndex, MemberId } from "../../core/types.ts";
import { CommandCodec, decodeEntry } from "../../rsm/command_codec.ts";
import { describeBoth, describeData } from "../../testing/describe_data.ts";
import { isSame } from "../../util/is_same.ts";
import type { MarkCounter } from "../base/marks.ts";
import { fail } from "../base/violation.ts";
import type { AnyMachine } from "../base/workload.ts";
import type { CommittedLog } from "./logs.ts";
import type { Oracle } from "./oracle.ts";
import { MAX_VALUE_BYTES } from "../../codec/value_size.ts";
import { CopiedQueries, type TrackedQuery } from "./copied_queries.ts";

export type EntryEffect =
  /** The machine applied the command. */
  | { readonly type: "applied"; readonly result: unknown }
  /** The session table already had the result. */
  | { readonly type: "retried"; readonly result: unknown }
  /** The session table refused the command. */
  | { readonly type: "refused"; readonly error: Error }
  /**
   * The command was not applied again: the machine has its own disk and had
   * applied the command before a restart.
   */
  | { readonly type: "held" }
  /** The entry holds no command. */
  | { readonly type: "none" };

/** The first value that any member reported for an index. */
interface First<T> {
  readonly value: T;
  readonly from: MachineRun;
}

/** Identifies one run of a member's machine. Each restart creates a new one. */
export interface MachineRun {
  readonly id: MemberId;
  readonly release: number;
  /**
   * Where the machine's state came from, as part of an error message. Empty at
   * the first start.
   */
  readonly circumstance: string;
  /** Indexes after which the machine's state was compared. */
  readonly comparedAt: Set<LogIndex>;
}

export interface StateDigest {
  readonly type: "snapshot" | "checksum";
  readonly value: number;
}

/** The answer to a query, and the member that gave this answer first. */
interface FirstAnswer extends First<unknown>, Readonly<TrackedQuery> {}

const MAX_ANSWERS = 1_000;

/** Compares the state machines of all members, also after restarts. */
export class MachineChecks {
  readonly copies: CopiedQueries = new CopiedQueries();
  readonly #committed: CommittedLog;
  /** Digest of the state after each index. */
  readonly #states = new Map<LogIndex, First<number>>();
  readonly #results = new Map<LogIndex, First<unknown>>();
  /** The latest answers to different queries, oldest first. */
  readonly #answers: FirstAnswer[] = [];
  /** Indexes of the commands that at least one machine has applied. */
  readonly #done = new Set<LogIndex>();
  /** Members that have started a machine at least once. */
  readonly #started = new Set<MemberId>();

  constructor(committed: CommittedLog) {
    this.#committed = committed;
  }

  started(id: MemberId, release: number = 1): MachineRun {
    const circumstance = this.#started.has(id) ? " after a restart" : "";
    this.#started.add(id);
    return { id, release, circumstance, comparedAt: new Set() };
  }

  /**
   * Called when a member has processed an entry. Returns true if the member's
   * machine is the first one that has applied the entry.
   */
  entryDone(from: MachineRun, entry: Entry, effect: EntryEffect): boolean {
    const { index, term } = entry;
    if (
      index > this.#committed.lastIndex ||
      term !== this.#committed.termAt(index)
    ) {
      fail(
        "stateMachineSafety",
        `Member ${from.id} applies (index ${index}, term ${term}), but the committed log has term ${
          this.#committed.termAt(index)
        } there and ends at ${this.#committed.lastIndex}`,
      );
    }
    if (effect.type !== "applied") return false;
    this.answered(from, entry, effect.result);
    const isFirst = !this.#done.has(index);
    this.#done.add(index);
    return isFirst;
  }

  answered(from: MachineRun, entry: Entry, result: unknown): void {
    const { index } = entry;
    const first = this.#results.get(index);
    if (first === undefined) {
      checkPlain(from, entry, result);
      this.#results.set(index, { from, value: result });
      return;
    }
    if (isSame(first.value, result)) return;
    const [before, now] = describeBoth(first.value, result);
    const other = first.from.id === from.id
      ? ""
      : `member ${from.id} answered `;
    fail(
      "stateMachineSafety",
      `Entry ${
        describeEntry(index, entry)
      }: member ${first.from.id} answered ${before}${first.from.circumstance}, and ${other}${now}${from.circumstance}`,
    );
  }

  /**
   * Checks that members on the same release give the same answer to the same
   * query at the same applied index.
   */
  queried(
    from: MachineRun,
    { query, readAt }: Readonly<TrackedQuery>,
    answer: unknown,
  ): void {
    let value: unknown;
    try {
      // Clone the answer, because the machine may mutate it later.
      value = structuredClone(answer);
    } catch {
      return; // Functions cannot be compared.
    }
    const first = this.#answers.find((one) =>
      one.readAt === readAt && one.from.release === from.release &&
      isSame(one.query, query)
    );
    if (first === undefined) {
      this.#answers.push({ from, value, query, readAt });
      if (this.#answers.length > MAX_ANSWERS) this.#answers.shift();
      return;
    }
    if (isSame(first.value, value)) return;
    const [before, now] = describeBoth(first.value, value);
    fail(
      "stateMachineSafety",
      `Query ${
        describeData(query)
      } after entry ${readAt}: member ${first.from.id} answered ${before}${first.from.circumstance}, and member ${from.id} answered ${now}${from.circumstance}`,
    );
  }

  /**
   * Compares the state of a member after `index` with the first state that any
   * member reported after this index.
   *
   * @param entry The entry at `index`; `undefined` after a restore.
   */
  stateAt(
    from: MachineRun,
    { index, entry }: {
      readonly index: LogIndex;
      readonly entry: Entry | undefined;
    },
    { type, value }: StateDigest,
  ): void {
    const first = this.#states.get(index);
    if (first === undefined) {
      this.#states.set(index, { from, value });
    } else if (first.value !== value) {
      const [one, other] = [first.from, from].map(({ id, circumstance }) =>
        `member ${id}${circumstance}`
      );
      const equalAt = lastCommon(first.from, from);
      fail(
        "stateMachineSafety",
        `After entry ${
          describeEntry(index, entry)
        }, the ${type}s of ${one} and of ${other} ${
          type === "snapshot" ? "have different bytes" : "are different"
        }${equalAt === 0 ? "" : `; they were equal after entry ${equalAt}`}`,
      );
    }
    from.comparedAt.add(index);
  }

  /**
   * Result of the command at `index`; `undefined` if no machine has applied a
   * command there.
   */
  resultAt(index: LogIndex): { readonly value: unknown } | undefined {
    return this.#results.get(index);
  }
}

/**
 * The last index after which both machines had equal states; 0 if there is
 * none.
 */
function lastCommon(one: MachineRun, other: MachineRun): LogIndex {
  return Math.max(0, ...one.comparedAt.intersection(other.comparedAt));
}

/** @throws {TypeError} If a result is not plain data. */
function checkPlain({ id }: MachineRun, entry: Entry, result: unknown): void {
  try {
    encodeCborBorrowed(result, MAX_VALUE_BYTES);
  } catch (cause) {
    if (!(cause instanceof NotPlainError)) throw cause;
    throw new TypeError(
      `Entry ${
        describeEntry(entry.index, entry)
      }: the result of member ${id} is not plain data: ${
        describePlace(cause.path)
      } is ${cause.what}`,
      { cause },
    );
  }
}

export function describeEntry(
  index: LogIndex,
  entry: Entry | undefined,
): string {
  if (entry?.type !== "command") return `${index}`;
  return `${index} ${describeData(decodeEntry(entry.data).command)}`;
}

/** Counters shared by identical commands. */
export interface WriteCount {
  /** Maximum number of log entries with this command. */
  possible: number;
  applied: number;
  /** True if the outcome of at least one command is unknown to its client. */
  isUnknown: boolean;
}

export interface WriteCountParts {
  readonly oracle: Pick<Oracle, "committed">;
  readonly marks: MarkCounter;
  readonly hasSessions: boolean;
}

/** Counts how often commands without a session were sent and applied. */
export class WriteCounts {
  readonly #parts: WriteCountParts;
  /** Uses the schema of the machine. */
  readonly #parser: CommandCodec<unknown>;
  readonly #counts = new Map<number, WriteCount>();

  constructor(machine: AnyMachine, parts: WriteCountParts) {
    this.#parts = parts;
    this.#parser = new CommandCodec(machine);
  }

  /**
   * Called each time a client sends a command. Each call allows one more copy
   * of the command in the log.
   */
  sent(command: unknown): WriteCount {
    const count = this.#ensureCount(command);
    count.possible++;
    return count;
  }

  /**
   * Called when a machine returns a command that is due. Leaders may propose
   * such a command any number of times.
   */
  due(command: unknown): void {
    this.#ensureCount(command).possible = Infinity;
  }

  /**
   * Called when a member reports that a command is not in the log and never
   * will be.
   */
  notAppended(member: MemberId, count: WriteCount): void {
    if (count.applied <= --count.possible) return;
    fail(
      "acknowledgedDurable",
      `Member ${member} reported that a command was not appended, but the command was applied`,
    );
  }

  /**
   * Parses a command that the workload drew. Each command is parsed only once,
   * because the schema may add random values.
   *
   * @throws {TypeError} If the schema refuses the command.
   */
  parse(command: unknown): unknown {
    try {
      return this.#parser.decodeOwn(this.#parser.encode(command)).command;
    } catch (cause) {
      const reason = isRaftError(cause) ? reasonOf(cause) : messageOf(cause);
      throw new TypeError(
        `\`next\` drew a command that the machine refuses: ${reason}`,
        { cause },
      );
    }
  }

  /** Called the first time that any machine applies the command at `index`. */
  applied(index: LogIndex): void {
    const { hasSessions, marks, oracle } = this.#parts;
    const count = this.#counts.get(oracle.committed.commandDigestAt(index));
    // Neither `sent` nor `due` was called for this command, so it belongs to a
    // session. The session checks cover it.
    if (count === undefined && hasSessions) return;
    const { applied, possible } = count ?? { applied: 0, possible: 0 };
    if (count !== undefined) count.applied++;
    if (count?.isUnknown === true) marks.hit("unknownWriteAppeared");
    if (applied < possible) return;
    fail(
      "exactlyOnce",
      `The command at index ${index} was applied ${
        applied + 1
      } times, but was appended at most ${possible} times`,
    );
  }

  #ensureCount(command: unknown): WriteCount {
    const digest = digestValue(command);
    const count = this.#counts.get(digest) ??
      { possible: 0, applied: 0, isUnknown: false };
    this.#counts.set(digest, count);
    return count;
  }
}
