/**
 * The interface of a group for applications.
 *
 * @module
 */
import type { GroupId, LogIndex, MemberId, Term } from "../core/types.ts";
import type { HostMetrics } from "../contracts/host_metrics.ts";
import type {
  Explanation,
  GroupEvent,
  GroupStatus,
  HostEvent,
  HostStatus,
  StopReason,
} from "../contracts/status.ts";
import type { Admission, Newcomer } from "./membership/admission.ts";
import type {
  MembershipChange,
  MembershipOptions,
} from "./membership/membership_change.ts";
import type { MembershipOutcome } from "./membership/memberships.ts";
import type {
  CommandOptions,
  LiveMethods,
  LiveOptions,
  Methods,
  NamedQueryOptions,
} from "./defined/named_calls.ts";
import type { Session } from "./writes/session.ts";
import type { LeaderWork } from "./calls/while_leading.ts";
import type { Responder } from "./engine/host_requests.ts";
import type {
  BackupOptions,
  Committed,
  FeedItem,
  ProposeOptions,
  PurgeOptions,
  ReadOptions,
  WaitOptions,
  WatchOptions,
} from "./options.ts";
import type { ExtendedMachine } from "../contracts/state_machine.ts";
import type { GroupBackup } from "./snapshots/backup.ts";
import type { TaskFunctions } from "../contracts/named_calls.ts";
import type { Problem } from "../contracts/problems.ts";

/**
 * This process's member of one group. It proposes commands, answers queries and
 * reports events. `startMember` and `RaftHost.startGroup` create it.
 *
 * With a machine from `defineMachine`, the member also has `commands`, `queries`,
 * `live` and `work`. See {@linkcode DefinedGroup} and `docs/guides/machines.md`.
 *
 * A call with an unknown option fails with a `TypeError`. A call with an
 * invalid option value fails with a `RangeError`. Both errors name the option.
 * An invalid client name or sequence fails with `invalidCommand`.
 *
 * @typeParam C Commands of the machine
 * @typeParam R Results of commands
 * @typeParam Q Queries
 * @typeParam A Answers to queries
 * @typeParam E Events of the change feed
 */
export interface RaftGroup<C, R, Q, A, E = C> extends AsyncDisposable {
  /** Number of the group. */
  readonly group: GroupId;

  /** Id of this member. */
  readonly id: MemberId;

  /** The same as `status().term`, but cheap enough to read for every request. */
  readonly term: Term;

  /**
   * The host of this member.
   *
   * @throws {RaftError} `unsupported` for a group of a `WorkerHost`.
   */
  readonly host: GroupHost;

  /**
   * Resolves when the member has replayed its log and caught up with the leader
   * for the first time. Rejects if the member stops before that.
   *
   * It also resolves if the member's release is older than the state, so that the
   * program keeps running and the group keeps the member's vote. Reads and
   * proposals then fail with `outdated`, and `status().ready` is false.
   *
   * Likewise, it resolves if the release check refuses the member's release.
   * Use `status().ready` to decide whether the member serves calls.
   */
  readonly ready: Promise<void>;

  /** Resolves with the reason when the member has stopped. Never rejects. */
  readonly closed: Promise<StopReason>;

  /**
   * Number of pending proposals, reads, transfers, snapshots and
   * membership changes.
   *
   * @ignore
   */
  readonly pendingCount: number;

  /**
   * Replicates a command. Resolves with the machine's result when a quorum has
   * stored the command and this member has applied it. The call keeps waiting
   * during elections, and proposes the command again if a new leader has
   * replaced its entry. A member that is not the leader forwards the command to
   * the leader.
   *
   * A command is applied after every command whose call has already succeeded.
   * Concurrent commands are applied in call order if this member is ready and
   * leads throughout. A follower forwards them in call order, but a retry after a
   * lost message or a leadership transfer can reorder them, and so can a failover.
   * See `docs/guides/plain-raft.md#order-of-proposals`.
   *
   * The `outcome` of every rejection says what happened to the command:
   * - `notAppended`: this attempt will never be applied. Propose it again.
   * - `unknown`: the command may still be applied. See
   *   {@linkcode RaftGroup.session}.
   *
   * An aborted call rejects with the signal's reason. The outcome is then
   * unknown.
   *
   * @throws {RaftError} `invalidCommand`, `tooLarge`, `overloaded`,
   * `notLeader`, `noLeader`, `notMember`, `leadershipLost`, `timeout`,
   * `unknownCommand`, `outdated`, or the code with which the member stopped.
   */
  propose(command: C, options?: ProposeOptions): Promise<Committed<R>>;

  /**
   * Calls {@linkcode RaftGroup.propose} for each command. The commands share one
   * disk flush and one message, as far as the size limits allow (thesis §10.2).
   *
   * Like `Promise.allSettled`, resolves with one outcome per command, **even if
   * some or all of them fail**. The commands are independent, and keep their order
   * only as far as concurrent `propose` calls do. For an atomic change, or an
   * order that survives a failover, use a single command.
   *
   * @throws {TypeError | RangeError} If `commands` is not an array or an option
   * is invalid.
   */
  proposeAll(
    commands: readonly C[],
    options?: ProposeOptions,
  ): Promise<PromiseSettledResult<Committed<R>>[]>;

  /**
   * Answers a query on any member. By default the read is linearizable: the
   * answer includes every write that was acknowledged before the call. Do not
   * change `query` until the call has ended.
   *
   * @throws {RaftError} `noLeader`, `notLeader`, `timeout`, `overloaded`, or
   * the code with which the member stopped.
   */
  read(query: Q, options?: ReadOptions): Promise<A>;

  /**
   * Resolves when this member has applied every write and membership change
   * that was acknowledged before the call. It is a linearizable read without a
   * query, so it also shows that a quorum responds.
   *
   * @throws {RaftError} The same codes as {@linkcode RaftGroup.read}.
   */
  barrier(options?: WaitOptions): Promise<void>;

  /**
   * Returns the change feed: the events of the commands that this member applies,
   * in log order. All members have the same events. A machine without `eventsOf`
   * has one event for each command, which is the command itself. A command that
   * a session has sent twice appears once.
   *
   * The call fixes the position at which the feed begins, and each iteration
   * starts there. The member never waits for a reader. It keeps a history of
   * recent events (`limits.maxFeedEvents` and `limits.maxFeedBytes`), and never
   * skips an event silently: if one is missing from the history, the iteration
   * throws `compacted`. Then read the state again, and watch after the cursor
   * that is passed to the machine's `query`.
   *
   * The iteration ends without an error if the signal aborts, or if `stop` is
   * called on the member or its host. If the member stops for another reason,
   * or had stopped before this call, the iteration throws. In all these cases,
   * you can continue on another member after the last `cursor`.
   *
   * @example
   * ```ts
   * import type { RaftGroup } from "@balsa/raft";
   *
   * async function follow(member: RaftGroup<string, void, void, void>) {
   *   for await (const { cursor, event } of member.watch()) {
   *     console.log(cursor, event);
   *   }
   * }
   * ```
   *
   * @throws {TypeError | RangeError} Immediately, if an option is invalid.
   * @throws {RaftError} In the iteration: `compacted`, `outdated`, `rechecking`,
   * `noState` on a witness, `groupDeleted` if a catalog deletes or replaces the
   * group, or the code with which the member stopped.
   */
  watch(options?: WatchOptions): AsyncIterable<FeedItem<E>>;

  /**
   * Returns a session for a new client, which gets a unique name. The group
   * applies each command of a session exactly once, even if the session sends
   * it several times.
   */
  session(): Session<C, R>;
  /**
   * Returns a session for a named client. The group applies each command of
   * a session exactly once, even if the client sends it again.
   *
   * @param client Name of the client, 1 to 128 printable ASCII characters. Use
   * the same name after a restart of the client.
   * @throws {TypeError} If `client` is not a string. With `undefined`, each
   * session would get a new name, and retried commands would take effect twice.
   */
  session(client: string): Session<C, R>;

  /**
   * Ends all sessions of a client that is gone, and frees its cached results on
   * every member. Further commands under this name, including retries, fail
   * with `sessionExpired` for as long as the group remembers the name (see
   * `maxRetiredClients`). No command is ever applied twice. To continue, the
   * client needs a new name.
   *
   * Resolves when this member has cleared the client. You can safely retry the
   * call.
   *
   * @param client Name of the client, see {@linkcode RaftGroup.session}.
   * @throws {RaftError} The same codes as {@linkcode RaftGroup.propose}.
   */
  clearClient(client: string, options?: ProposeOptions): Promise<void>;

  /**
   * Returns the current status of this member. The call is cheap, and the
   * returned object never changes.
   */
  status(): GroupStatus;

  /**
   * Yields the current role, leader and membership, followed by each change in
   * order, until `stopped` or until the signal aborts. A reader that falls
   * behind gets a `dropped` event with the number of events it missed.
   */
  events(
    options?: { readonly signal?: AbortSignal | undefined },
  ): AsyncIterable<GroupEvent>;

  /**
   * Explains in plain words why reads and writes do not succeed, for example
   * because a quorum is missing.
   */
  explain(): Explanation;

  /**
   * Returns the current problems of this member and its host, such as a failing
   * timer or a nearly full disk. The log, {@linkcode RaftGroup.explain}, the
   * dashboard and the metrics show the same list. It is empty once the member has
   * stopped.
   */
  problems(): readonly Problem[];

  /**
   * Runs `work` whenever this member becomes the leader. Use this for a job
   * that only one member should do, such as a scheduler or a cleanup. Call it
   * on every member. When the member stops leading, the signal passed to `work`
   * aborts, and `work` has to end soon. If the member leads again, `work` is
   * called again, but only after the previous call has ended.
   *
   * A partitioned leader takes a while to notice that it has been replaced, so
   * `work` may briefly run on two members. If that can do harm, use `term` as a
   * fencing token: the system that `work` changes must refuse any term below
   * the highest it has seen.
   *
   * Resolves when the member stops or `options.signal` aborts, after `work` has
   * ended. If `work` throws while the member leads, the call rejects with that
   * error, and `work` is not called again.
   */
  whileLeading(
    work: LeaderWork,
    options?: { readonly signal?: AbortSignal | undefined },
  ): Promise<void>;

  /**
   * Transfers the leadership to another voter (thesis §3.10). Resolves when
   * this member knows that the voter is the leader. New proposals wait during
   * the transfer.
   *
   * @param to Id of the new leader. On the leader it can be omitted; the leader
   * then picks the voter with the longest log.
   * @throws {RaftError} `notVoter` if `to` cannot become leader, `notLeader`,
   * `unreachable` if `to` did not take over, `leadershipLost`, `timeout`.
   */
  transferLeadership(to?: MemberId, options?: WaitOptions): Promise<void>;

  /**
   * Stores a snapshot of the machine's current state and removes older log
   * entries (thesis §5.1), without waiting for the next automatic snapshot.
   * Writes continue meanwhile.
   *
   * Resolves with the snapshot's index when the snapshot is durable. The
   * snapshot includes at least everything that was applied before the call. The
   * index is 0 if nothing was applied.
   *
   * @throws {RaftError} `unsupported` if the storage stores no snapshots,
   * `timeout`, or the code with which the member stopped.
   */
  snapshot(options?: WaitOptions): Promise<LogIndex>;

  /**
   * Removes from this member's files all data that was deleted before the call:
   * the log, older snapshots, the stored results of sessions, and groups that its
   * host has destroyed. It first waits for an unfinished migration. Writes continue
   * meanwhile. To erase data, call it on every member, as `balsa purge` does.
   * `docs/runbooks/erasure.md` lists what remains, such as results under an
   * idempotency key.
   *
   * A purge rewrites the storage that the groups of a host share. Concurrent calls
   * share rewrites. In a loop over many groups, use {@linkcode PurgeOptions.step}.
   *
   * A retry of an earlier command of a session then fails with `sessionExpired`,
   * and a watch that needs an earlier event fails with `compacted`.
   *
   * Even without a purge, the result of a call without a key is left out of new
   * snapshots and backups ten minutes after a member has applied or restored it.
   * Replicated SQLite keeps the results of each follower's last forwarded statements
   * until a purge.
   *
   * @throws {RaftError} `unsupported` if the storage cannot erase data or the
   * machine has its own disk. `storageFailed` if data remains. The codes of
   * {@linkcode propose} and {@linkcode snapshot}. It is safe to call it again.
   */
  purge(options?: PurgeOptions): Promise<void>;

  /**
   * Creates a backup of the current state, on any member. Resolves when the
   * state is captured. The caller then reads the data from the
   * {@linkcode GroupBackup} and stores it. Writes continue in the meantime.
   *
   * @throws {RaftError} `noLeader` or `timeout` if no leader confirms the read
   * (see `consistency`), `overloaded`, `noState` on a witness,
   * `machineFailed`, or the code with which the member stopped.
   */
  backup(options?: BackupOptions): Promise<GroupBackup>;

  /**
   * Changes the members of the group. All parts of a change take effect
   * together. You can call this on any member: it asks the leader to make the
   * change. A change of more than one voter uses a joint configuration (thesis
   * §4.3), so that two disjoint majorities can never decide separately.
   *
   * New voters first receive the log as learners. They vote after they have
   * caught up (thesis §4.2.1), so choose a timeout that is long enough. Start
   * each new member with `join`, before or after this call. Resolves when the
   * new configuration is in force on this member.
   *
   * After a failed change, new members may remain as learners. You do not have
   * to remove them: retry the same call, with a corrected address if
   * necessary.
   *
   * A change that is waiting for new voters can be replaced by one that names
   * all of them, for example to correct an address or to remove them. The
   * replaced call rejects with `conflict`.
   *
   * A leader that removes itself transfers its leadership first. The id of a
   * removed member can never be used again. The removed member stops with code
   * `removed`. Keep it running until the call has succeeded, because the others
   * may need its vote. A retried call that only removes members succeeds again.
   *
   * @throws {RangeError | TypeError} If an id, address or role is malformed.
   * @throws {RaftError} `notLeader`, `changePending` during another change,
   * `conflict` if the configuration differs from `expect`, `invalidChange` (for
   * example if no voters would be left, or if there would be enough witnesses
   * for a quorum), `unknownMember`, `removedMember`, `quorumAtRisk` if the
   * leader does not hear from a quorum of the new configuration (see `force`),
   * `removed` if the change removes this member while it waits for the result,
   * `transferring`, `leadershipLost`, `timeout`. The `outcome` says whether
   * the change may still take effect.
   */
  changeMembership(
    change: MembershipChange,
    options?: MembershipOptions,
  ): Promise<MembershipOutcome>;

  /**
   * Lets the server at an address into the group, even if the group has removed
   * a member there. The server becomes a new member, with an id that the group
   * has never used, and votes as soon as it has caught up. A server without the
   * option `id` finds this id by itself. If the server never starts, the group
   * continues to work.
   *
   * You can call this method on any member, and retry the call. Until the new
   * member votes, each call with the same `address` returns the same id. While
   * other membership changes are in progress, the call waits.
   *
   * @throws {RaftError} `addressInUse` if a voter, a learner or a witness has
   * the address, or a code of {@linkcode RaftGroup.changeMembership}.
   */
  admit(
    newcomer: Newcomer,
    options?: Omit<ProposeOptions, "onAppended">,
  ): Promise<Admission>;

  /**
   * Leaves the joint configuration that a change with `leave: "explicit"`
   * entered (thesis §4.3). Resolves when only the new configuration is in
   * force.
   *
   * @throws {RaftError} The same codes as
   * {@linkcode RaftGroup.changeMembership}.
   */
  leaveJoint(
    options?: Omit<ProposeOptions, "onAppended">,
  ): Promise<MembershipOutcome>;

  /**
   * Announces that this member will stop soon. From now on, `status().ready` is
   * false and `explain()` says why, so that load balancers send their requests to
   * other members. All calls continue to work. This cannot be undone.
   */
  drain(): void;

  /**
   * Shuts this member down gracefully. It rejects new proposals, waits up to
   * one election timeout for pending ones, and up to two more to transfer the
   * leadership. Finally, it settles all remaining calls, completes its writes
   * and closes its state machine. Further calls return the same promise.
   *
   * @throws {RaftError} `machineFailed` if the machine's `close` fails. The
   * member stops anyway.
   */
  stop(): Promise<void>;

  /** Calls {@linkcode RaftGroup.stop}; for `await using`. */
  [Symbol.asyncDispose](): Promise<void>;
}

/**
 * A member whose machine comes from `defineMachine`. Write its type with
 * {@linkcode GroupOf}.
 *
 * @typeParam C Commands of the machine
 * @typeParam R Results of commands
 * @typeParam Q Queries
 * @typeParam A Answers to queries
 * @typeParam E Events of the change feed
 */
export interface DefinedGroup<C, R, Q, A, E = C>
  extends RaftGroup<C, R, Q, A, E> {
  /**
   * A method for each command:
   * `member.commands.add(input, options)`. It works on any member, and resolves
   * with the handler's result when a quorum has stored the effect and this member
   * has applied it. The command takes effect exactly once, even if the leader
   * fails during the call.
   *
   * The successful calls of one member take effect in call order. To retry a
   * call yourself, give every attempt the same `idempotencyKey`.
   *
   * The call rejects with a `HandlerError` or a `HandlerBugError` if the
   * handler throws, in which case
   * nothing has changed. It rejects with a `RaftError` as
   * {@linkcode Session.propose} does, or with `unknownCommand` or `outdated`
   * during an upgrade.
   */
  readonly commands: Methods<C, CommandOptions>;

  /**
   * A method for each query:
   * `member.queries.job(input, options)`. The options and errors are those of
   * {@linkcode RaftGroup.read}, and the handler's errors as in `commands`.
   */
  readonly queries: Methods<Q, NamedQueryOptions>;

  /**
   * A method for each query, which follows its
   * result: `for await (const job of member.live.job(input, { caller, signal }))`.
   *
   * The first result is linearizable. The query runs again after a write to a range
   * that it has read, at most every 50 ms, and yields if the result differs.
   * Results never go back in time, but skip the states that a busy consumer has
   * missed. The passage of time alone never reruns the query. The call copies
   * `input`, which must be plain data.
   *
   * The iteration survives elections. It ends without an error if the signal
   * aborts or the member is stopped. It throws `groupDeleted` if a catalog deletes
   * or replaces the group, and otherwise the first error of
   * {@linkcode DefinedGroup.queries}. That includes `noLeader` or `timeout`
   * once the member has been without a quorum for `limits.timeoutMs`. After a
   * `retryable` error, you can iterate again.
   */
  readonly live: LiveMethods<Q, LiveOptions>;

  /**
   * Performs the `tasks` whenever this member
   * leads. Call it once on every member, with a function for each task.
   *
   * A task runs **at least once**: it is repeated if its function throws or exceeds
   * `timeoutMs`, and after a failover. Retries wait 1 s, then twice as long each
   * time, up to a minute. To give up, check `attempt` first, and return a
   * failure if it is too high. The result of the first attempt that commits is
   * the input of the task's `report` command, which takes effect exactly once.
   *
   * Resolves when the member stops or `options.signal` aborts.
   * See `docs/guides/tasks.md`.
   *
   * @throws {TypeError} If the machine has no tasks, a function is missing, or
   * the member already has a worker.
   * @throws {RaftError} `unsupported` for a group of a `WorkerHost`, which does
   * not support machines with tasks.
   *
   * @example A welcome email
   * ```ts
   * import { defineMachine } from "@balsa/raft";
   * import { startTestCluster } from "@balsa/raft/testing";
   * import * as z from "zod";
   *
   * const newService = defineMachine({
   *   state: { welcomed: 0 },
   *   tasks: { sendMail: { input: z.email(), report: "mailed" } },
   *   commands: {
   *     signUp: {
   *       input: z.email(),
   *       run: (_, email, ctx) => void ctx.after(0, "sendMail", email),
   *     },
   *     mailed: { input: z.boolean(), run: (state) => void state.welcomed++ },
   *   },
   * });
   *
   * await using cluster = await startTestCluster(newService);
   * for (const id of [1, 2, 3]) {
   *   void cluster.member(id).work({
   *     sendMail(email, { key }) {
   *       console.log(`Mail ${key} goes to ${email}`);
   *       return true;
   *     },
   *   });
   * }
   * await cluster.member(1).commands.signUp("ada@example.com");
   * await cluster.advance(0);
   * ```
   */
  work(
    functions: TaskFunctions<Q>,
    options?: { readonly signal?: AbortSignal | undefined },
  ): Promise<void>;
}

/**
 * A {@linkcode DefinedGroup} if the commands or queries have names, and otherwise
 * a {@linkcode RaftGroup}, so that an editor offers only what works.
 *
 * @internal
 */
export type GroupFor<C, R, Q, A, E = C> = [keyof Methods<C | Q, never>] extends
  [never] ? RaftGroup<C, R, Q, A, E>
  : DefinedGroup<C, R, Q, A, E>;

/** A group with any state machine. */
export type AnyGroup = RaftGroup<unknown, unknown, unknown, unknown>;

/** At run time, every member has this type. A class machine has no named calls. */
export type AnyDefinedGroup = DefinedGroup<unknown, unknown, unknown, unknown>;

/** The methods of a `RaftHost` that neither start nor stop anything. */
export interface GroupHost {
  /** The address at which other hosts reach this host. */
  readonly address: string;

  /**
   * Yields the storage repairs and damage found since startup and the current
   * state of each connection, followed by each new event in order, until the
   * host stops or the signal aborts.
   */
  events(
    options?: { readonly signal?: AbortSignal | undefined },
  ): AsyncIterable<HostEvent>;

  /** Returns the counters of this host. */
  status(): HostStatus;

  /**
   * Returns the numbers of the groups that run on this host or have data in its
   * storage, in ascending order.
   */
  groups(): readonly GroupId[];

  /** Returns this host's member of a group, or `undefined` if none is running. */
  member(group: GroupId): AnyGroup | undefined;

  /**
   * Sends all further measurements of this host to `metrics`, in addition to
   * the `metrics` option. Its `add` method is first called for each member that
   * is already running.
   *
   * @ignore
   */
  addMetrics(metrics: Partial<HostMetrics>): void;

  /**
   * Sends a request to another host over the transport, and resolves with the
   * value that its responder returns (see {@linkcode GroupHost.respond}). The
   * request bypasses the log, so use it for facts about one host, such as its
   * status. It can get lost, and it can be handled twice.
   *
   * @param data Sent as JSON of at most 1 MiB, like the response.
   * @param options `timeoutMs` is 5 s by default.
   * @throws {TypeError | RangeError} If an argument is invalid.
   * @throws {RaftError} `timeout` if no response arrives in time, `responderFailed`
   * if the other host has no such responder or the responder throws, `tooLarge`,
   * `stopped`.
   */
  request(
    address: string,
    name: string,
    data?: unknown,
    options?: WaitOptions,
  ): Promise<unknown>;

  /**
   * Responds to the requests with this name from other hosts. Every host that
   * the transport accepts can send them, even if it has no member in any group.
   *
   * @example
   * ```ts
   * import type { RaftHost } from "@balsa/raft";
   *
   * async function compareReleases(host: RaftHost, other: string) {
   *   host.respond("release", () => "2.1.0");
   *   console.log(await host.request(other, "release"));
   * }
   * ```
   *
   * @returns A function that removes the responder.
   * @throws {RangeError} If the name already has a responder.
   */
  respond(name: string, responder: Responder): () => void;
}

/**
 * The type of a group, derived from the function that creates its machines. For
 * example, if `defineMachine` returned `newQueue`: `GroupOf<typeof newQueue>`.
 */
export type GroupOf<NewMachine> = NewMachine extends
  () => ExtendedMachine<infer C, infer R, infer Q, infer A, infer E> ? GroupFor<
    C,
    R,
    Q,
    A,
    "eventsOf" extends keyof ReturnType<NewMachine> ? E : C
  >
  : AnyGroup;
