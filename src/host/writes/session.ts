/**
 * Client sessions. A command of a session is applied exactly once, even if it
 * is sent several times.
 *
 * @module
 */
import * as z from "zod/mini";
import { type CallShape, checkOptions } from "../../codec/options.ts";
import { addOnAbort, removeOnAbort } from "../../util/aborts.ts";
import { noop } from "../../util/tasks.ts";
import type { LogIndex } from "../../core/types.ts";
import { isRaftError, RaftError, traceCall } from "../../contracts/errors.ts";
import { describeFound } from "../../util/describe_value.ts";
import { encodeControlEntry } from "../../rsm/control_entries.ts";
import type { SessionRef } from "../../rsm/session_ref.ts";
import type { MachineRunner } from "../../rsm/machine_runner.ts";
import type { GroupStatus } from "../../contracts/status.ts";
import type { Clock } from "../../util/clock.ts";
import { uniqueInteger } from "../../util/random.ts";
import type { Committed, ProposeOptions, WaitOptions } from "../options.ts";
import { PROPOSE_OPTIONS } from "../calls/call_options.ts";
import { EXEMPT } from "../limits/load_shedder.ts";
import type { ProposalWait } from "./proposal.ts";
import { withOutcome } from "./proposal_errors.ts";
import type { Proposals } from "./proposals.ts";
import type { OwnSessionLimits } from "./session_limits.ts";

/** Options of {@linkcode Session.propose}. */
export interface SessionProposeOptions extends WaitOptions {
  /**
   * Identifies the command among the commands of this client. It must be a
   * non-negative safe integer.
   *
   * Retrying a command with the same sequence returns the first result, and a
   * different command with that sequence is refused. Commands are compared by
   * value, so a retry must keep the original timestamps and random numbers.
   *
   * To retry commands after a crash, choose the sequences yourself, and store
   * each command with its sequence before you call `propose`.
   *
   * An explicit `undefined` is a `TypeError`. It usually comes from a request
   * with no sequence number, and a retry of that request would be applied
   * twice.
   *
   * Without this option, every call is a new command. The session numbers it in
   * a range of its own, which never collides with the sequences of callers.
   *
   * After a retry, the result's `index` may belong to a duplicate entry. For a
   * stable ID, have `apply` return the entry's index. If the machine has its
   * own disk, a restarted member may refuse a retry with `sessionExpired` while
   * the others still have the result, so ask them before you use a new
   * sequence.
   */
  readonly sequence?: number;
  /**
   * A log index that was committed before the first attempt of this command,
   * such as the `index` of an earlier result, or `status().commitIndex`. Choose
   * a recent one. It requires `sequence`. If the first attempt passes it, every
   * retry must also pass an index from before that attempt.
   *
   * With this index, the group can tell a new command from the commands that it
   * has forgotten, however many clients it has seen. Pass it if your clients
   * are short-lived or choose random names.
   */
  readonly afterIndex?: LogIndex | undefined;
  /**
   * If `true`, a member that is not the leader forwards the command to the
   * leader. If `false`, it rejects the command with `notLeader`, and the error
   * names the leader. If you have set `sequence`, use the same one when you
   * propose the command to the leader.
   *
   * @default {true}
   */
  readonly forward?: boolean | undefined;
  /**
   * Called with the index and the term of the command each time the leader has
   * appended it to its log, as for {@linkcode ProposeOptions}. A session also
   * sends a command again if the leader does not respond, so the log can
   * contain several copies. Only the first committed copy is applied.
   */
  readonly onAppended?: ProposeOptions["onAppended"];
}

export const SESSION_OPTIONS: CallShape<SessionProposeOptions> = {
  ...PROPOSE_OPTIONS,
  sequence: z.unknown(),
  afterIndex: z.unknown(),
};

/**
 * A client whose commands take effect exactly once (thesis §6.3). Each command
 * carries the client's name and a sequence number, and every member caches the
 * latest results, so the session can safely resend a command until its outcome
 * is known.
 *
 * Opening a session needs no message and no log entry. It can be opened again
 * under the same name, even in another process or several times at once.
 *
 * If the state machine has its own disk, a command with a `sequence` needs two
 * log entries. The second one stores the result, which then survives restarts.
 */
export interface Session<C, R> {
  /**
   * The client's name, random unless you chose one. Reuse it after the client
   * restarts.
   */
  readonly client: string;
  /**
   * Proposes a command, and resolves once it is applied. The group never
   * applies it twice. Concurrent commands keep their order only as described for
   * {@linkcode RaftGroup.propose}: sequences identify commands, and do not order
   * them.
   *
   * If the session chooses the sequences, at most
   * `sessions.maxResultsPerClient` commands are in progress at the same time.
   * Further ones wait in call order, and only a command with its own `sequence`
   * can overtake them. They count toward `limits.maxPendingCount` and
   * `limits.maxPendingBytes`, like all other commands.
   *
   * If the session sent the command several times, the returned `index` and
   * `term` may belong to a later copy. The machine received the `index` and the
   * `term` of the first copy. If your program needs these values, let the
   * machine return them.
   *
   * @throws {RaftError} `timeout`, `noLeader` or `leadershipLost` if the
   * outcome is unknown at the deadline. Propose the same command again with the
   * same sequence.
   *
   * `sequenceReused` if the group has already applied a different command with
   * this `sequence`. This command was not applied. The other command may be an
   * earlier attempt with slightly different values, so read the state before
   * you propose the command with a new `sequence`.
   *
   * `sessionExpired` if the group no longer has the result, or cannot prove that
   * the command is new. This happens after too many later commands of this
   * client, after too many other clients, or if the later results are too large
   * (see the group's `sessions` option), and after `clearClient`.
   *
   * If the state machine has its own disk, `sessionExpired` has one more cause:
   * this member stopped after it had applied the command, but before the result
   * was in the log. Another member may then still have the result.
   *
   * `notLeader` if another member leads and `forward` is `false`.
   *
   * `invalidCommand`, `tooLarge`, `overloaded`, `stopped` as for
   * {@linkcode RaftGroup.propose}.
   */
  propose(command: C, options?: SessionProposeOptions): Promise<Committed<R>>;
}

/** The dependencies that all sessions of one member share. */
export interface SessionContext<C, R> {
  readonly clock: Clock;
  /** Default timeout of a call in milliseconds. */
  readonly timeoutMs: number;
  readonly limits: Pick<OwnSessionLimits, "announce" | "window">;
  readonly runner: Pick<
    MachineRunner<C, R, unknown, unknown>,
    "codec" | "resultEntry"
  >;
  /** Returns the current progress of the member. */
  readonly status: () => Pick<GroupStatus, "commitIndex" | "ready">;
  /** Validates a command and encodes it. */
  readonly encode: (command: C) => Uint8Array;
  /** Counts a command toward the member's limits before it is proposed. */
  readonly hold: Proposals<R>["hold"];
  /** Proposes an encoded command or an encoded control entry about sessions. */
  readonly propose: (
    data: Uint8Array,
    wait: ProposalWait,
  ) => Promise<Committed<R>>;
  /**
   * Resolves when this member has applied all previously acknowledged writes.
   */
  readonly catchUp: (wait: ProposalWait) => Promise<void>;
}

/** Returns a random name for a new client. */
export function newClientName(clock: Pick<Clock, "random">): string {
  return uniqueInteger(() => clock.random()).toString(36);
}

/**
 * Returns the client name passed to `session`, if any. An explicit `null` or
 * `undefined`, typically from a missing header, is refused: each command would
 * get its own session, and retries would take effect twice.
 *
 * @throws {TypeError} If there is an argument that is not a string.
 */
export function parseClientName(given: readonly unknown[]): string | undefined {
  if (given.length === 0) return undefined;
  const [client] = given;
  if (typeof client === "string") return client;
  throw new TypeError(
    `Cannot create a session: the name of the client is ${
      describeFound(client)
    }, expected a string`,
  );
}

/** A session of a member in this process. */
export class MemberSession<C, R> implements Session<C, R> {
  readonly client: string;
  readonly #context: SessionContext<C, R>;
  /**
   * Keeps this instance's sequences apart from the client's other sequences.
   */
  readonly #nonce: number;
  #nextSequence = 0;
  /** The chosen sequences of all commands in progress, in ascending order. */
  readonly #inProgress = new Set<number>();
  /** No command in progress has a lower sequence. */
  #lowest = 0;
  /** Commands waiting for a sequence, oldest first. */
  readonly #waiting = new Set<(sequence: number) => void>();
  /** Includes commands that already have a sequence, but are not sent yet. */
  #unsentCount = 0;

  /** Creates a session. If `client` is `undefined`, the client is new. */
  constructor(client: string | undefined, context: SessionContext<C, R>) {
    this.client = client ?? newClientName(context.clock);
    this.#context = context;
    this.#nonce = uniqueInteger(() => context.clock.random());
  }

  propose(command: C, options?: SessionProposeOptions): Promise<Committed<R>> {
    return traceCall(this.#propose(command, options), options);
  }

  async #propose(
    command: C,
    options: SessionProposeOptions = {},
  ): Promise<Committed<R>> {
    options = checkOptions("Cannot propose", options, SESSION_OPTIONS);
    checkSequence(options);
    const { clock, encode, hold, status, timeoutMs } = this.#context;
    const deadline = clock.now() + (options.timeoutMs ?? timeoutMs);
    const { forward = true, onAppended, signal } = options;
    let wait: ProposalWait = {
      deadline,
      forward,
      signal,
      hasOnlySignal: signal !== undefined && options.timeoutMs === undefined,
      onAppended,
      isRetryable: true,
    };
    // Encode now, in case the caller mutates the command later.
    const encoded = encode(command);
    const { client } = this;
    if (options.sequence !== undefined) {
      const { sequence, afterIndex = null } = options;
      const session = { client, nonce: 0, sequence, afterIndex };
      const committed = await this.#send(encoded, session, wait);
      // Only the caller's own sequences can be retried after a restart.
      await this.#persistResult(session, wait);
      return committed;
    }
    const { commitIndex, ready } = status();
    // A new command must not overtake one that has waited.
    const isNext = ready && this.#unsentCount === 0;
    const free = isNext ? this.#takeSequence() : undefined;
    let sequence = free;
    if (sequence === undefined) {
      this.#unsentCount++;
      try {
        sequence = await hold(encoded.length, wait, (ticket) => {
          wait = { ...wait, ticket };
          return this.#prepare(wait);
        });
      } finally {
        this.#unsentCount--;
      }
    }
    try {
      const afterIndex = free === undefined
        ? status().commitIndex
        : commitIndex;
      const session = { client, nonce: this.#nonce, sequence, afterIndex };
      return await this.#send(encoded, session, wait);
    } finally {
      this.#releaseSequence(sequence);
    }
  }

  /** Waits until a command can be sent, and returns its sequence. */
  async #prepare(wait: ProposalWait): Promise<number> {
    const { catchUp, status } = this.#context;
    // A lagging member's commit index may be too old to prove that the command
    // is new.
    try {
      if (!status().ready) await catchUp(wait);
    } catch (error) {
      wait.signal?.throwIfAborted();
      throw isRaftError(error) ? withOutcome(error, "notAppended") : error;
    }
    // Queue even if a sequence is free, so that commands resume in call order.
    return await this.#waitForSequence(wait);
  }

  /** Returns the next sequence, or `undefined` if the window is full. */
  #takeSequence(): number | undefined {
    const maxCount = this.#context.limits.window;
    const sequence = this.#nextSequence;
    if (sequence - this.#lowest >= maxCount) {
      [this.#lowest = sequence] = this.#inProgress;
      if (sequence - this.#lowest >= maxCount) return undefined;
    }
    this.#nextSequence += 1;
    this.#inProgress.add(sequence);
    return sequence;
  }

  /** Returns a sequence as soon as enough earlier commands are settled. */
  #waitForSequence({ deadline, signal }: ProposalWait): Promise<number> {
    const { clock } = this.#context;
    return new Promise((resolve, reject) => {
      signal?.throwIfAborted();
      const end = () => {
        this.#waiting.delete(take);
        clock.clearTimer(timer);
        if (signal !== undefined) removeOnAbort(signal, abort);
      };
      const take = (sequence: number) => {
        end();
        resolve(sequence);
      };
      const abort = () => {
        end();
        reject(signal?.reason);
      };
      const timer = clock.setTimer(() => {
        end();
        reject(tooManyInProgress());
      }, deadline - clock.now());
      this.#waiting.add(take);
      if (signal !== undefined) addOnAbort(signal, abort);
      this.#handOutSequences();
    });
  }

  /** Advances the window. */
  #releaseSequence(sequence: number): void {
    this.#inProgress.delete(sequence);
    this.#handOutSequences();
  }

  #handOutSequences(): void {
    for (const take of this.#waiting) {
      const next = this.#takeSequence();
      if (next === undefined) return;
      take(next);
    }
  }

  /**
   * Proposes a command, preceded by this member's session limits if necessary.
   */
  #send(
    command: Uint8Array,
    session: SessionRef,
    wait: ProposalWait,
  ): Promise<Committed<R>> {
    const { limits, propose, runner } = this.#context;
    const entry = runner.codec.withSession(command, session);
    limits.announce(wait);
    return propose(entry, wait);
  }

  /**
   * Writes the result of an applied command to the log if a restart would lose
   * it. If that fails, the caller still gets the result.
   */
  async #persistResult(session: SessionRef, wait: ProposalWait): Promise<void> {
    const control = this.#context.runner.resultEntry(session);
    if (control === undefined) return;
    // It shares the command's deadline, but `onAppended` reports only the command.
    await this.#context.propose(encodeControlEntry(control), {
      ...wait,
      onAppended: undefined,
      ticket: EXEMPT,
    }).catch(noop);
  }
}

function checkSequence(options: SessionProposeOptions): void {
  if (options.sequence !== undefined) return;
  if ("sequence" in options) {
    throw new TypeError(
      "Cannot propose: sequence is undefined, expected a whole number. To let the session choose it, omit the option",
    );
  }
  if (options.afterIndex !== undefined) {
    throw new TypeError(
      "Cannot propose: afterIndex requires the option sequence",
    );
  }
}

function tooManyInProgress(): RaftError {
  return new RaftError(
    "timeout",
    "Cannot propose: the deadline passed while too many earlier commands of this session were in progress (maxResultsPerClient)",
    { outcome: "notAppended" },
  );
}
