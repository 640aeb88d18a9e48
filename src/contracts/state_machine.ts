/**
 * The interface of state machines, which applications implement.
 * {@linkcode StateMachine} contains the rules.
 *
 * @module
 */
import type { LogIndex, Term } from "../core/types.ts";
import { clip } from "../util/clip.ts";
import { isObject } from "../util/is_object.ts";
import { isInstance, toLocalRealm } from "../util/realm.ts";
import {
  type InputIssue,
  MAX_REFUSAL_LENGTH,
  messageOf,
  RaftError,
} from "./errors.ts";

/** A committed command with its position in the log. */
export interface CommittedCommand<Command> {
  /** Index in the log. Indexes increase, but there can be gaps. */
  readonly index: LogIndex;
  /** Term of the leader that appended the command. */
  readonly term: Term;
  /** The command as returned by `parse` of `StateMachine.command`. */
  readonly command: Command;
}

/** The result of `dueCommands` of {@linkcode MachineHooks}. */
export interface DueCommands<Command> {
  /** The commands that the leader proposes now. */
  readonly commands: readonly Command[];
  /**
   * When to call `dueCommands` again, in milliseconds on the same clock. If
   * this time has already passed, `dueCommands` is called again soon. Until
   * then, it is called every second, so the time may be derived from the wall
   * clock, which can jump. Default: only after the next command.
   */
  readonly nextAt?: number | undefined;
  /**
   * True if `nextAt` follows from the replicated state and the wall clock, so that
   * neither a restart nor a new term postpones it. A member in a Durable Object
   * then hibernates until that time; otherwise it stays awake.
   *
   * @default {false}
   */
  readonly isPersistent?: boolean | undefined;
  /**
   * True if the first command is a step of a migration's rewrite. Queries and
   * commands do not wait for the rewrite, so the groups of a host take turns.
   *
   * @internal
   */
  readonly isRewriting?: boolean | undefined;
}

/** The versions of a machine's data format. All are whole numbers. */
export interface MachineVersions {
  /** The version that this release writes, at least 1. It never changes. */
  readonly own: number;
  /**
   * The highest version that has written to the state; 0 if none has. With
   * `commandVersion`, the highest version that all members have declared.
   */
  readonly stored: number;
  /** The version of the oldest data that is not migrated yet. */
  readonly oldest: number;
  /**
   * Why this release cannot use the state, such as a missing migration. The
   * member is then not ready, which stops a rolling upgrade. It executes no
   * request, and gives up leadership.
   */
  readonly problem?: string | undefined;
  /**
   * Present while the release is being checked against the stored data, from 0 to
   * 99. Meanwhile, the member is not ready and executes no request.
   */
  readonly checkedPercent?: number | undefined;
}

/** A captured state that can be streamed. */
export interface SnapshotSource {
  /**
   * Yields the state in chunks of at most a few hundred kilobytes. It is called
   * at most once. The machine applies further commands while the chunks are
   * read. A chunk must not change before the next one is requested.
   */
  chunks(): AsyncIterable<Uint8Array>;
  /** Called at most once, when the chunks are no longer needed. */
  release?(): void;
}

/**
 * The state that a group replicates. Every member applies the same commands in
 * log order. {@linkcode DiskMachine} and {@linkcode MachineHooks} add optional
 * capabilities.
 *
 * A correct machine follows these rules. `machineCases` from
 * `@balsa/raft/testing` tests them:
 *
 * 1. The machine is deterministic. The same commands in the same order give the
 *    same states and results on every member. The machine uses no clock, no
 *    random numbers, no locale and no other data from outside. If a command
 *    depends on such a value, the value is part of the command.
 * 2. Expected errors are results. The machine throws only for errors that must
 *    never happen.
 * 3. `snapshot` captures the current state synchronously, before it returns.
 *    The chunks are read later, while further commands are applied. Equal
 *    states give snapshots with equal bytes, so sort data that has no order,
 *    such as a set, before you write it.
 * 4. `restore` replaces the whole state. Nothing of the old state remains.
 * 5. Commands and results are plain data: `null`, `undefined`, booleans,
 *    numbers, bigints, text, dates, `Uint8Array`s, and arrays, `Map`s, `Set`s
 *    and plain objects of these. The machine and the callers get them unchanged,
 *    except that a `Buffer` in a command becomes a `Uint8Array`.
 *    A command with any other value, such as a `URL`, is refused with
 *    `invalidCommand` before it enters the log. If a result cannot be
 *    encoded, the group does not store the result. If a session later retries
 *    the command, the group refuses the retried command. Later commands must
 *    not change a returned result, so return a copy of data in the state.
 *
 * **Order of calls.** After `open`, a new machine restores the newest snapshot,
 * if any, and then receives every later command through `apply`. A member that
 * falls far behind may get another `restore`. The last call is `close`.
 *
 * **Concurrent calls.** While the promise of an `apply`, `skipRevisions` or
 * `restore` is pending, the host calls only `eventsOf` and the schema. The
 * promise of a `query` may still be pending when the next `apply` begins, so a
 * query must read its data before its first `await`. The chunks of several
 * snapshots may be read at the same time and during all other calls.
 *
 * **Ownership of bytes.** The machine owns the commands that `apply` gets,
 * including their byte fields. It may keep and change these bytes, but must not
 * use other parts of their `buffer`. The sender owns the chunks that `restore`
 * gets, so the machine must copy the bytes that it keeps.
 *
 * **Errors.** If a method throws or its promise rejects:
 *
 * - `command`: the proposal is refused with `invalidCommand`.
 * - `open`: the start fails with `machineFailed`, and `close` is not called.
 * - `close`: the stop is completed, and `stop()` rejects with `machineFailed`.
 * - `apply`, `skipRevisions`: the member stops permanently with
 *   `machineFailed`, because the state of the machine is unknown. A restart
 *   applies the same command again. If the error is a `RaftError` with the code
 *   `unsupportedFormat`, the member stops with this code.
 * - `query`: the read rejects with `machineFailed`.
 * - `dueCommands`, `eventsOf`: the member stops with `machineFailed`.
 * - `snapshot`, or its chunks: the member continues. It keeps its log, which
 *   grows. It emits the event `snapshotProblem` and tries again later. The
 *   delay grows with each failure.
 * - `restore`: the member does not start, or it stops with `machineFailed`. The
 *   snapshot stays in the storage, and the next start restores it. An error with
 *   the code `unsupportedFormat` has the same effect as in `apply`.
 *
 * @typeParam Command Changes the state
 * @typeParam Result Result of a command
 * @typeParam Query Question about the state
 * @typeParam Answer Answer to a query
 */
export interface StateMachine<Command, Result, Query, Answer> {
  /**
   * Validates a command before it enters the log. `apply` gets the schema's
   * output from that moment, which must be plain data. If a new
   * release adds a field with a default, old log entries still reach `apply`
   * without it.
   *
   * The schema also guards `apply` against the commands of other releases. A
   * leader refuses such a forwarded command with `unknownCommand`, and a member
   * that finds one in its log stops with `unsupportedFormat`. The schema must
   * therefore accept its own output, or the proposal fails with
   * `invalidCommand`. It also has to keep accepting the commands in the log, at
   * any later time and in later releases.
   */
  readonly command: Schema<Command>;
  /**
   * Applies committed commands in order and returns one result for each. An
   * error stops the member.
   *
   * It may be asynchronous, but later commands wait for it. If it hangs on the
   * leader, another member takes over, normally after 5 seconds.
   */
  apply(
    entries: readonly CommittedCommand<Command>[],
  ): Result[] | Promise<Result[]>;
  /**
   * Answers a query from the current state without changing it.
   *
   * @param at A watch after `at.cursor` yields exactly the events that the
   * answer does not reflect.
   */
  query(
    query: Query,
    at?: { readonly cursor: string },
  ): Answer | Promise<Answer>;
  /**
   * Captures the state synchronously. If it throws, the member continues.
   *
   * Encode a large state lazily, a few hundred kilobytes per chunk, so that it
   * does not block the member.
   */
  snapshot(): SnapshotSource;
  /**
   * Replaces the state with a captured one. The captured bytes arrive in chunks
   * of any size. An error stops the member.
   */
  restore(chunks: AsyncIterable<Uint8Array>): Promise<void>;
}

/** Extends a {@linkcode StateMachine} that has its own files or connections. */
export interface DiskMachine {
  /**
   * Index of the last log entry whose effect is stored, so that a restart replays
   * only later commands. `open` may set it. Omit it if the state does not survive
   * a restart.
   *
   * A member refuses to start if this index is ahead of its log, as after a
   * repair. If it is behind the newest snapshot, the member calls `restore`.
   */
  readonly appliedIndex?: LogIndex | undefined;
  /**
   * Opens the machine's own files or connections. The host calls it once per
   * start, when it has opened its storage and locked the data directory, and
   * before it calls any other method or uses the value of `appliedIndex`. A
   * duplicate process therefore fails before it touches the files.
   */
  open(): void | Promise<void>;
  /**
   * Closes what `open` has opened, while the data directory is still locked. The
   * host calls it once when the member stops for any reason, or when its start
   * fails after `open`. `stop()` and `closed` of the group wait up to 10
   * seconds for it.
   *
   * The host first waits for a pending `apply`, `skipRevisions` or `restore`,
   * but only for 5 seconds, because such a call may never return. It does not
   * wait for the promises of queries.
   */
  close(): void | Promise<void>;
}

/**
 * The extensions of a {@linkcode StateMachine} that are independent of each other.
 *
 * @typeParam Event Item of the change feed
 */
export interface MachineHooks<Command, Event = Command> {
  /**
   * Returns the commands that are due because time has passed, for example to
   * end expired leases. A machine without timeouts does not need this method.
   *
   * While the group has a leader, the host of every member calls `dueCommands`
   * after it has applied commands, after a leader change, and at the time
   * `nextAt`. The leader proposes the commands; the other members ignore them.
   * Return a command in every call until the command is applied. The leader
   * does not propose a command again while its result is pending. A command may
   * be applied late, twice or never, and other commands may be applied before
   * it, so `apply` must check that it is still valid.
   *
   * Keep `now` out of the replicated state, because each member has its own
   * monotonic clock. Restart every timeout when `term` changes, because another
   * member may have been the leader. A fixed deadline is different: put its
   * timestamp in the command, store it, and compare it with `Date.now()` here.
   *
   * @param now Milliseconds on this member's monotonic clock.
   * @param term The current term.
   * @param stalledMs Total duration of all stalls since the member started, in
   * milliseconds. In a stall, commands are waiting, but the group applies none,
   * for example because the disks of a quorum hang. Stalls in quick succession
   * count only as long as the longest of them, so timeouts also end in a group
   * that is merely slow. If clients can extend a timeout with a command, add the
   * stalls to this timeout.
   * @param commandVersion The `commandVersion` that all members support. Check it
   * before you return a command that earlier releases do not know.
   */
  dueCommands?(
    now: number,
    term: Term,
    stalledMs: number,
    commandVersion: number,
  ): DueCommands<Command> | undefined;
  /**
   * A whole number that you raise in each release that adds commands. Once all
   * members except witnesses have declared it, it appears as
   * `status().versions.stored`, and the new commands are safe to propose. From
   * then on, a member with a lower number stops with `unsupportedFormat`.
   *
   * It does not guard the format of snapshots. During an upgrade and after a
   * rollback, the previous release has to restore those of the new one.
   *
   * @default {1}
   */
  readonly commandVersion?: number | undefined;
  /**
   * Returns a 32-bit checksum that depends on the whole replicated state and
   * nothing else. Members compare checksums after writes, and one that differs
   * from the majority stops (see `tuning.stateCheckMs`). The call blocks the
   * member.
   *
   * Return `undefined` if the state cannot be compared, for example because it is
   * too large. The member reports this as the problem `stateUnconfirmed`.
   *
   * If the state is large, update the checksum in `apply` instead of computing
   * it here.
   */
  checksum?(): number | undefined;
  /**
   * Returns the events that an applied command adds to the change
   * feed, see `RaftGroup.watch`. They must be plain data and depend only on the
   * argument, which the method must not change. The host calls it before `apply`,
   * and again for each reader, also while another call is pending. Default: the
   * command itself is the only event.
   */
  eventsOf?(command: Command): readonly Event[];
  /**
   * Advances all counters from which the machine creates unique numbers:
   * revisions, lease ids, fencing tokens. A machine without such numbers does
   * not need this method.
   *
   * The host calls `skipRevisions` after an operator has restored a backup or
   * created a new cluster from one survivor. The state may then be missing the
   * latest commands, so the next `count` numbers may already have been used.
   * All members call `skipRevisions` at the same log index, `index`. The method
   * must be as deterministic as `apply`. A machine with its own disk must then
   * store `index` as its `appliedIndex`. `count` can exceed 10^15, so multiply
   * neither it nor the counters.
   */
  skipRevisions?(count: number, index: LogIndex): void | Promise<void>;
}

/**
 * What a host accepts: a {@linkcode StateMachine} with any of its extensions. Use
 * this type for variables and parameters; a class implements the interfaces.
 */
export type ExtendedMachine<Command, Result, Query, Answer, Event = Command> =
  & StateMachine<Command, Result, Query, Answer>
  & MachineHooks<Command, Event>
  & Partial<DiskMachine>;

/**
 * Checks an unknown value. You can use a schema from zod, valibot, arktype or
 * any other library with the Standard Schema interface, or your own object with
 * a `parse` method.
 */
export type Schema<T> =
  | {
    /** Returns the value as `T`, or throws. */
    parse(input: unknown): T;
  }
  | {
    /** The Standard Schema interface; `validate` must not return a promise. */
    readonly "~standard": {
      readonly version: 1;
      readonly vendor: string;
      validate(input: unknown): StandardResult<T> | Promise<StandardResult<T>>;
    };
  };

/**
 * What a Standard Schema returns: the value, or why it is refused.
 *
 * @internal
 */
export type StandardResult<T> =
  | { readonly value: T; readonly issues?: undefined }
  | { readonly issues: readonly StandardIssue[] };

/** One reason why a Standard Schema refuses a value. */
export interface StandardIssue {
  /** What is wrong. */
  readonly message: string;
  /** Path to the invalid part of the value. */
  readonly path?:
    | readonly (PropertyKey | { readonly key: PropertyKey })[]
    | undefined;
}

/**
 * Returns a function that validates a value with `schema` and throws if it is
 * invalid.
 */
export function toParser<T>(schema: Schema<T>): (input: unknown) => T {
  const parse = toPlainParser(schema);
  return (input) => {
    try {
      return parse(input);
    } catch (error) {
      // Schemas such as `z.date()` know only the classes of their own realm.
      const local = toLocalRealm(input);
      if (Object.is(local, input)) throw error;
      return parse(local);
    }
  };
}

function toPlainParser<T>(schema: Schema<T>): (input: unknown) => T {
  if ("parse" in schema) return (input) => refusePromise(schema.parse(input));
  return (input) => {
    const result = refusePromise(schema["~standard"].validate(input));
    if (result.issues === undefined) return result.value;
    const { issues } = result;
    throw Object.assign(new TypeError(describeIssues(issues)), { issues });
  };
}

function refusePromise<T>(result: T | Promise<T>): T {
  if (!isInstance(result, Promise)) return result;
  result.catch(() => {});
  throw new TypeError("Cannot check a value: its schema returned a promise");
}

/**
 * zod converts the `length` of any input to a number. This is what V8 and
 * JavaScriptCore then throw for `{ toString: 1 }`.
 */
export const UNCONVERTIBLE =
  /^(?:Cannot convert object to prim|No default value$)/;

/** A Standard Schema refuses with issues. Other errors come from its callbacks. */
export function isSchemaBug(schema: unknown, thrown: unknown): boolean {
  const hasIssues = isObject(thrown) && "issues" in thrown;
  return isObject(schema) && "~standard" in schema && !hasIssues &&
    !UNCONVERTIBLE.test(messageOf(thrown));
}

/**
 * Describes an error of a schema in one line. Schema libraries add a list of
 * issues to their errors.
 */
export function describeRefusal(cause: unknown): string {
  return isInstance(cause, Error) && "issues" in cause &&
      Array.isArray(cause.issues)
    ? describeIssues(cause.issues)
    : messageOf(cause);
}

/** Why a handler without a schema refuses any input. */
export const TAKES_NO_INPUT =
  "it has no input schema, so it takes no input. Options are the second argument";

/** Returns the error of a call whose input is refused, wherever that happens. */
export function invalidInput(name: string, cause: unknown): RaftError {
  const message = `Cannot call ${name}: ${describeRefusal(cause)}`;
  return new RaftError("invalidCommand", clip(message, MAX_REFUSAL_LENGTH), {
    cause,
    issues: listIssues(cause),
  });
}

/** Returns the issues of a schema's error, as many as fit in a log entry. */
function listIssues(cause: unknown): InputIssue[] | undefined {
  const { issues } = isObject(cause) ? cause : {};
  if (!Array.isArray(issues)) return undefined;
  const toText = (value: unknown) => clip(messageOf(value), 200);
  const listed: InputIssue[] = [];
  let lengthLeft = 8_000;
  for (const { message, path = [] } of issues as StandardIssue[]) {
    const issue = {
      message: toText(message),
      path: Array.from(path, (part) => {
        const key = isObject(part) ? part.key : part;
        return Number.isSafeInteger(key) ? key as number : toText(key);
      }),
    };
    if ((lengthLeft -= JSON.stringify(issue).length) < 0) break;
    listed.push(issue);
  }
  return listed;
}

/** Describes only the first issues, because each path can repeat a long key. */
export function describeIssues(issues: readonly StandardIssue[]): string {
  return issues.slice(0, 3).map(describeIssue).join("; ");
}

function describeIssue({ message, path = [] }: StandardIssue): string {
  const keys = path.map((part) =>
    String(typeof part === "object" ? part.key : part)
  );
  return keys.length === 0 ? message : `${keys.join(".")}: ${message}`;
}
