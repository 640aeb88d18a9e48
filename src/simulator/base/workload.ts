/**
 * The workload of a simulation: a state machine and the operations of its
 * clients.
 *
 * @module
 */
import type { EntryId, GroupId, LogIndex, MemberId } from "../../core/types.ts";
import type { ReadConsistency } from "../../host/options.ts";
import type { ExtendedMachine } from "../../contracts/state_machine.ts";
import type { SimRandom } from "./prng.ts";

/** An operation of a client. */
export type Operation<Command, Query> =
  | { readonly type: "command"; readonly command: Command }
  | { readonly type: "query"; readonly query: Query };

/**
 * The outcome of an operation, as its client knows it.
 *
 * @internal
 */
export type Outcome = "ok" | "notAppended" | "unknown";

/** An operation in the history, as its client saw it. */
export interface HistoryEntry<Command, Result, Query, Answer> {
  /** The command or query that the client sent. */
  readonly operation: Operation<Command, Query>;
  /** Consistency of a query. Commands are always linearizable. */
  readonly consistency: ReadConsistency;
  /** The member that the client called. */
  readonly member: MemberId;
  /** Position of the invocation among all invocations and returns. */
  readonly invokedAt: number;
  /**
   * Position of the return among all invocations and returns. `Infinity` if the
   * outcome is unknown.
   */
  readonly returnedAt: number;
  /**
   * `notAppended` if it certainly had no effect, `unknown` if it may have had
   * one.
   */
  readonly outcome: Outcome;
  /** The result of a command with the outcome `ok`. */
  readonly result?: Result | undefined;
  /** A `structuredClone` of the answer to a query with the outcome `ok`. */
  readonly answer?: Answer | undefined;
  /**
   * Index and term of the command in the log, if known. Commands that share an
   * entry took effect in the order of the history.
   */
  readonly entry?: EntryId | undefined;
  /** The applied index at which the query was answered. */
  readonly readAt?: LogIndex | undefined;
}

/**
 * A state machine's own durable storage. It survives crashes, but not a disk
 * replacement.
 *
 * @internal
 */
export type MachineDisk = Map<string, unknown>;

/**
 * The member that a state machine belongs to.
 *
 * @internal
 */
export interface MachineOwner {
  /** Number of the group. The first group is 1. */
  readonly group: GroupId;
  /** The id of the member. */
  readonly id: MemberId;
  /** The release that the member starts with. The first release is 1. */
  readonly release: number;
}

/**
 * A state machine under test and its clients. The state machine may wait for
 * real timers and files: virtual time stops meanwhile, so that runs stay
 * deterministic.
 */
export interface Workload<Command, Result, Query, Answer> {
  /**
   * Creates a state machine. Called for each start of each member. The
   * simulator also creates some machines without an owner, for example to check
   * the schema before the run. These machines get no commands.
   */
  machine(
    disk: MachineDisk,
    owner?: MachineOwner,
  ): ExtendedMachine<Command, Result, Query, Answer, unknown>;
  /**
   * Draws the next operation of a client.
   *
   * @param serial Number of earlier calls for the clients of this group.
   * @param seen The last 4 results and answers that the client got, oldest
   * first.
   */
  next(
    random: SimRandom,
    serial: number,
    seen: readonly (Result | Answer)[],
  ): Operation<Command, Query>;
  /**
   * Checks the history of a group at the end of a run. Throws or rejects if the
   * history is wrong. Called once for each group. Even without this method, the
   * simulator checks the order of reads and writes against the log.
   */
  checkHistory?(
    history: readonly HistoryEntry<Command, Result, Query, Answer>[],
  ): void | Promise<void>;
}

export type AnyMachine = ExtendedMachine<unknown, unknown, unknown, unknown>;

export interface AnyWorkload
  extends Workload<unknown, unknown, unknown, unknown> {
  /**
   * Number of machine releases that restarts switch between; see `Releases`.
   *
   * @default {1}
   */
  readonly releaseCount?: number | undefined;
  /** The limits of all releases, whose schemas must refuse the input `null`. */
  readonly idempotency?:
    | Readonly<Record<"retentionMs" | "maxBytes", number>>
    | undefined;
  /** See `SimulateOptions`. */
  readonly invariant?: ((state: unknown) => unknown) | undefined;
}
