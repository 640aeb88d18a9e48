/**
 * A {@linkcode RaftGroup} whose member runs in a worker thread.
 *
 * @module
 */
import { type CallShape, checkOptions, copyOptions } from "../codec/options.ts";
import { CALL_STATS, type CallStats } from "../contracts/call_stats.ts";
import { LAST_BACKUP, type LastBackup } from "../contracts/host_metrics.ts";
import { DEFAULT_CONFIG } from "../core/config.ts";
import { unlessAborted } from "../util/aborts.ts";
import type {
  EntryId,
  GroupId,
  LogIndex,
  MemberId,
  Term,
} from "../core/types.ts";
import {
  isRaftError,
  messageOf,
  type ProposalOutcome,
  RaftError,
  withCallerStack,
} from "../contracts/errors.ts";
import type { Reply } from "../contracts/named_calls.ts";
import { ELECTION_MS } from "../host/access.ts";
import {
  type Admission,
  NEWCOMER,
  type Newcomer,
} from "../host/membership/admission.ts";
import {
  MEMBERSHIP_CHANGE,
  MEMBERSHIP_OPTIONS,
  type MembershipChange,
  type MembershipOptions,
} from "../host/membership/membership_change.ts";
import type { MembershipOutcome } from "../host/membership/memberships.ts";
import {
  BACKUP_OPTIONS,
  EVENT_OPTIONS,
  FORWARD_OPTIONS,
  PROPOSE_OPTIONS,
  PURGE_OPTIONS,
  READ_OPTIONS,
  WAIT_OPTIONS,
} from "../host/calls/call_options.ts";
import {
  bindCommands,
  bindLive,
  bindQueries,
  type CommandOptions,
  type LiveMethods,
  type LiveOptions,
  type Methods,
  type NamedQueryOptions,
} from "../host/defined/named_calls.ts";
import { AppendNotices } from "../host/writes/proposal.ts";
import { proposeAll } from "../host/writes/propose_all.ts";
import {
  newClientName,
  parseClientName,
  type Session,
  SESSION_OPTIONS,
} from "../host/writes/session.ts";
import { type LeaderWork, whileLeading } from "../host/calls/while_leading.ts";
import type { Clock } from "../util/clock.ts";
import { LeaseGuard } from "../host/engine/lease_guard.ts";
import { EventStream } from "../host/reports/event_stream.ts";
import { watchFeed } from "../host/feed/watch.ts";
import { isLeadership } from "../host/context/announcer.ts";
import { stopError } from "../host/context/stop_reasons.ts";
import {
  explainDraining,
  explainStop,
  type WordedExplanation,
} from "../host/health/explanation.ts";
import { phrase, worded } from "../util/phrase.ts";
import { drained } from "../host/health/status.ts";
import type {
  BackupOptions,
  Committed,
  FeedItem,
  ProposeOptions,
  PurgeOptions,
  ReadOptions,
  WaitOptions,
  WatchOptions,
} from "../host/options.ts";
import type { DefinedGroup, GroupHost } from "../host/raft_group.ts";
import type { GroupBackup } from "../host/snapshots/backup.ts";
import { formatBytes } from "../util/format_bytes.ts";
import { isObject } from "../util/is_object.ts";
import type {
  Explanation,
  GroupEvent,
  GroupStatus,
  StopReason,
} from "../contracts/status.ts";
import { LOG, type Log, type LogOwner } from "../util/log.ts";
import { copyArguments, type RpcChannel } from "./rpc_channel.ts";
import {
  FREQUENT,
  type GroupCall,
  type GroupReply,
  type SentBackup,
  type ServedState,
} from "./served_group.ts";
import type { WorkerGroupSettings } from "./worker.ts";
import {
  checkSize,
  classifyRefusal,
  MAX_VALUE_BYTES,
  MAX_VALUES,
} from "../codec/value_size.ts";
import type { Problem } from "../contracts/problems.ts";
import {
  formatProblem,
  ProblemList,
  type ProblemOwner,
  PROBLEMS,
} from "../contracts/problem_list.ts";

export interface RemoteGroupOptions {
  readonly rpc: RpcChannel;
  /** Identifies the group in the worker. */
  readonly number: number;
  readonly clock: ViewClock;
  readonly log: Log;
  readonly callStats: CallStats;
  readonly electionMs: number;
  readonly limits: WorkerGroupSettings["limits"];
  readonly host: { readonly isDraining: boolean };
  /** Erases the destroyed groups of all workers, even of those without a group. */
  readonly purgeDestroyed: () => Promise<unknown>;
}

/** The options of the methods that take more than `WaitOptions`. */
const OPTIONS_OF: Readonly<Record<string, CallShape<WaitOptions>>> = {
  admit: FORWARD_OPTIONS,
  changeMembership: MEMBERSHIP_OPTIONS,
  clearClient: PROPOSE_OPTIONS,
  leaveJoint: FORWARD_OPTIONS,
  propose: PROPOSE_OPTIONS,
  read: READ_OPTIONS,
};

/** Methods whose errors have an outcome. */
const PROPOSALS: ReadonlySet<string> = new Set([
  "command",
  "propose",
  "clearClient",
  "changeMembership",
  "admit",
  "leaveJoint",
]);

export class RemoteGroup<C, R, Q, A, E>
  implements DefinedGroup<C, R, Q, A, E>, LogOwner, ProblemOwner {
  readonly #closing = Promise.withResolvers<StopReason>();
  readonly closed: Promise<StopReason> = this.#closing.promise;
  readonly commands: Methods<C, CommandOptions>;
  readonly queries: Methods<Q, NamedQueryOptions>;
  readonly live: LiveMethods<Q, LiveOptions>;
  readonly #options: RemoteGroupOptions;
  /** The problems that arise on this thread, such as those of backups. */
  readonly [PROBLEMS]: ProblemList;
  readonly [LAST_BACKUP]: LastBackup = { atMs: 0 };
  readonly [LOG]: Log;
  readonly [CALL_STATS]: CallStats;
  readonly [ELECTION_MS]: number;
  /** The latest state of the member that this thread knows. */
  #view: ServedState;
  /** As of the latest reply, which can be newer than the view. */
  #appliedIndex: LogIndex = 0;
  /**
   * Number of calls that the worker has not completed. An aborted call counts
   * too, because the worker may still hold its data.
   */
  #pendingCount = 0;
  /** Total size of the commands in these calls. */
  #pendingBytes = 0;
  #ready: Promise<void> | undefined;
  #stopping: Promise<void> | undefined;
  #wasDrained = false;

  constructor(options: RemoteGroupOptions, view: ServedState) {
    this.#options = options;
    this[LOG] = options.log;
    this[CALL_STATS] = options.callStats;
    this[ELECTION_MS] = options.electionMs;
    this[PROBLEMS] = new ProblemList(options.log);
    this.#view = view;
    this.commands = bindCommands(this, view.names);
    this.queries = bindQueries(this.read.bind(this), view.names);
    this.live = bindLive(
      (call, signal) => this.#stream("readLive", call, signal),
      view.names,
    );
  }

  get group(): GroupId {
    return this.#view.status.group;
  }

  get host(): GroupHost {
    throw new RaftError(
      "unsupported",
      `Cannot use the host of group ${this.group}: its member runs in a thread of a WorkerHost`,
    );
  }

  get id(): MemberId {
    return this.#view.status.id;
  }

  get term(): Term {
    return this.#view.status.term;
  }

  get ready(): Promise<void> {
    this.#ready ??= this.#untilReady();
    return this.#ready;
  }

  get pendingCount(): number {
    return this.#pendingCount;
  }

  /** Called with each new state of the member. */
  update(view: ServedState): void {
    this.#view = view;
    const { lastEvents, status: { stopped } } = view;
    // `lastEvents` arrives only after the worker has closed the machine.
    if (stopped !== null && lastEvents.length > 0) {
      this.#closing.resolve(stopped);
    }
  }

  /** Marks a running member as stopped because its thread has died. */
  lost({ code, message }: RaftError): StopReason {
    const reason = { code, message };
    const status = { ...this.status(), ready: false, stopped: reason };
    this.update({
      ...this.#view,
      status,
      explanation: explainStop(status.id, reason),
      problems: [],
      lastEvents: [{ type: "stopped", reason }],
    });
    return reason;
  }

  propose(command: C, options?: ProposeOptions): Promise<Committed<R>> {
    return this.call("propose", [command], options);
  }

  proposeAll(
    commands: readonly C[],
    options?: ProposeOptions,
  ): Promise<PromiseSettledResult<Committed<R>>[]> {
    return proposeAll(this, commands, options);
  }

  read(query: Q, options?: ReadOptions): Promise<A> {
    return this.call("read", [query], options);
  }

  watch(options: WatchOptions = {}): AsyncIterable<FeedItem<E>> {
    return watchFeed({
      open: (after) => this.call("openFeed", [after]),
      pages: (from, signal) => this.#stream("readFeed", from, signal),
    }, options);
  }

  session(...given: readonly [] | readonly [client: string]): Session<C, R> {
    const client = parseClientName(given) ?? newClientName(Math);
    return {
      client,
      propose: (command, options = {}) =>
        this.call(
          "propose",
          [command],
          copyOptions(options, SESSION_OPTIONS),
          client,
        ),
    };
  }

  /** Runs a call of `commands`. The worker batches it. */
  command(call: C, options?: ProposeOptions): Promise<Reply> {
    return this.call("command", [call], options);
  }

  clearClient(client: string, options?: ProposeOptions): Promise<void> {
    return this.call("clearClient", [client], options);
  }

  /**
   * Returns the last status that the worker has sent, see `WorkerHost`.
   * `staleMs` includes the age of this status.
   */
  status(): GroupStatus {
    const { at } = this.#view;
    const sent = withAppliedIndex(this.#view.status, this.#appliedIndex);
    const status = this.#isDraining ? drained(sent) : sent;
    if (status.stopped !== null) return status;
    const { ageMs, isCertain } = this.#options.clock.age(at);
    const grow = (ms: number | null) => ms === null ? null : ms + ageMs;
    return {
      ...status,
      staleMs: isCertain ? grow(status.staleMs) : null,
      members: status.members.map((member) => ({
        ...member,
        lastContactMs: member.id === status.id ? 0 : grow(member.lastContactMs),
      })),
    };
  }

  problems(): readonly Problem[] {
    const sent = this.#view.problems.map(([problem, words]) =>
      typeof words === "string" ? problem : { ...problem, ...worded`${words}` }
    );
    return [...sent, ...this[PROBLEMS].review()];
  }

  explain(): Explanation {
    const { reasons, serving } = this.explainWithFields();
    return { serving, reasons: reasons.map(String) };
  }

  explainWithFields(): WordedExplanation {
    const { explanation: { reasons, serving }, status } = this.#view;
    // A phrase from another thread has its parts, but not its class.
    const sent = reasons.map((words) => phrase`${words}`);
    const own = this[PROBLEMS].review().map(formatProblem);
    const all = { serving, reasons: [...sent, ...own] };
    return this.#isDraining
      ? { ...explainDraining(status, all), serving }
      : all;
  }

  drain(): void {
    this.#wasDrained = true;
  }

  get #isDraining(): boolean {
    return this.#wasDrained || this.#options.host.isDraining;
  }

  events(
    options: { readonly signal?: AbortSignal | undefined } = {},
  ): AsyncIterable<GroupEvent> {
    options = checkOptions("Cannot read events", options, EVENT_OPTIONS);
    return { [Symbol.asyncIterator]: () => this.#subscribe(options.signal) };
  }

  async whileLeading(
    work: LeaderWork,
    options: { readonly signal?: AbortSignal | undefined } = {},
  ): Promise<void> {
    options = checkOptions(
      "Cannot call whileLeading()",
      options,
      EVENT_OPTIONS,
    );
    await whileLeading(this, work, options.signal);
  }

  work(): Promise<void> {
    const message = "Cannot run tasks: the machine is on a worker thread";
    return Promise.reject(new RaftError("unsupported", message));
  }

  /** For {@linkcode whileLeading}. */
  isStopping(): Promise<boolean> {
    // The call fails only if the member or its thread has ended.
    return this.call<boolean>("isStopping", []).catch(() => true);
  }

  transferLeadership(to?: MemberId, options?: WaitOptions): Promise<void> {
    return this.call("transferLeadership", [to], options);
  }

  barrier(options?: WaitOptions): Promise<void> {
    return this.call("barrier", [], options);
  }

  async purge(options?: PurgeOptions): Promise<void> {
    options = copyOptions(options, PURGE_OPTIONS);
    await this.call("purge", [], options);
    if (options?.step !== "prepare") await this.#options.purgeDestroyed();
  }

  snapshot(options?: WaitOptions): Promise<LogIndex> {
    return this.call("snapshot", [], options);
  }

  async backup(given: BackupOptions = {}): Promise<GroupBackup> {
    const { signal, ...options } = copyOptions(given, BACKUP_OPTIONS);
    const { rpc } = this.#options;
    const sent = this.call<SentBackup>("backup", [], options);
    try {
      const { manifest, source } = signal === undefined
        ? await sent
        : await unlessAborted(sent, signal);
      const release = () => rpc.release(source);
      return { manifest, chunks: () => rpc.read(source), release };
    } catch (error) {
      // The worker does not know of the abort, so it may still take the backup.
      sent.then(({ source }) => rpc.release(source)).catch(() => {});
      throw error;
    }
  }

  changeMembership(
    change: MembershipChange,
    options?: MembershipOptions,
  ): Promise<MembershipOutcome> {
    change = copyOptions(change, MEMBERSHIP_CHANGE.shape);
    return this.call("changeMembership", [change], options);
  }

  admit(
    newcomer: Newcomer,
    options?: Omit<ProposeOptions, "onAppended">,
  ): Promise<Admission> {
    return this.call("admit", [copyOptions(newcomer, NEWCOMER.shape)], options);
  }

  leaveJoint(
    options?: Omit<ProposeOptions, "onAppended">,
  ): Promise<MembershipOutcome> {
    return this.call("leaveJoint", [], options);
  }

  stop(): Promise<void> {
    this.#stopping ??= this.#stop();
    return this.#stopping;
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.stop();
  }

  /**
   * Calls a method of the member in the worker.
   *
   * @param options The last argument of the method.
   * @param client If set, calls the method of the session of this client.
   */
  async call<T>(
    method: string,
    args: readonly unknown[],
    options?: ProposeOptions,
    client?: string,
  ): Promise<T> {
    const { rpc, number } = this.#options;
    const { status } = this.#view;
    const outcome = (one: ProposalOutcome) =>
      PROPOSALS.has(method) ? one : undefined;
    if (status.stopped !== null) {
      throw stopError(status, status.stopped, outcome("notAppended"));
    }
    const maxBytes = method === "command" || method === "propose"
      ? this.#options.limits.maxEntryBytes ?? DEFAULT_CONFIG.maxEntryBytes
      : MAX_VALUE_BYTES;
    const size = checkArguments(args, maxBytes, outcome("notAppended"));
    const bytes = PROPOSALS.has(method) ? size : 0;
    if (FREQUENT.has(method) && this.#isFull(bytes)) {
      throw new RaftError(
        "overloaded",
        `Cannot serve the call: ${this.#pendingCount} calls with ${
          formatBytes(this.#pendingBytes)
        } are still waiting for their results`,
        { outcome: outcome("notAppended") },
      );
    }
    options = copyOptions(options, OPTIONS_OF[method] ?? WAIT_OPTIONS);
    const { onAppended, signal, ...others } = options ?? {};
    const isObserved = typeof onAppended === "function";
    const notices = isObserved ? new AppendNotices(onAppended) : undefined;
    if (!isObserved && onAppended !== undefined) {
      Object.assign(others, { onAppended });
    }
    const call: GroupCall = {
      number,
      client,
      method,
      args: copyArguments(args),
      // Pass non-objects through, for the worker to reject.
      options: isObject(options) ? others : options,
      isObserved,
    };
    const onNotice = (entry: EntryId) => {
      if (signal?.aborted !== true) notices?.send(entry);
    };
    this.#pendingCount++;
    this.#pendingBytes += bytes;
    const responded = () => {
      this.#pendingCount--;
      this.#pendingBytes -= bytes;
    };
    const sent = rpc.call<GroupReply<T>>("invoke", [call], {
      signal,
      onNotice,
    });
    sent.then(responded, responded);
    try {
      const reply = signal === undefined ? sent : unlessAborted(sent, signal);
      const [result, appliedIndex] = await (notices?.settle(reply) ?? reply);
      this.#appliedIndex = Math.max(this.#appliedIndex, appliedIndex);
      return result;
    } catch (error) {
      const { closedBy } = rpc;
      if (closedBy === null || error !== closedBy) {
        throw withCallerStack(error, signal);
      }
      throw stopError(status, closedBy, outcome("unknown"));
    }
  }

  /** Returns true if another call of this size would exceed a limit. */
  #isFull(bytes: number): boolean {
    const { maxPendingBytes, maxPendingCount, maxPendingReads } =
      this.#options.limits;
    const waiting = this.#pendingBytes;
    return this.#pendingCount >= maxPendingCount + maxPendingReads ||
      // The byte limit exempts reads, and a command that is alone in the queue.
      bytes > 0 && waiting > 0 && waiting + bytes > maxPendingBytes;
  }

  #subscribe(signal: AbortSignal | undefined): AsyncIterator<GroupEvent> {
    const { rpc, number } = this.#options;
    const { lastEvents } = this.#view;
    const stream = new EventStream<GroupEvent>(() => lastEvents, isLeadership);
    const left = new AbortController();
    const events = stream.iterable(signal, () => left.abort());
    const iterator = events[Symbol.asyncIterator]();
    if (lastEvents.length > 0) {
      stream.end();
      return iterator;
    }
    const onNotice = (event: GroupEvent) => stream.emit(event);
    rpc.call("events", [number], { signal: left.signal, onNotice })
      .then(() => stream.end(), async () => {
        // The call fails if the reader has left or the thread has ended.
        if (left.signal.aborted) return;
        stream.end({ type: "stopped", reason: await this.closed });
      });
    return iterator;
  }

  /** Requests a chunk only when the reader has taken the previous one. */
  async *#stream<Chunk>(
    method: "readFeed" | "readLive",
    argument: unknown,
    signal: AbortSignal,
  ): AsyncIterable<Chunk> {
    const { rpc } = this.#options;
    const sent = this.call<number>(method, [argument]);
    const source = await unlessAborted(sent, signal).catch((error) => {
      sent.then((late) => rpc.release(late)).catch(() => {});
      throw error;
    });
    yield* rpc.read<Chunk>(source, { signal });
  }

  async #untilReady(): Promise<void> {
    for await (const { type } of this.events()) if (type === "ready") return;
    const { status } = this.#view;
    throw stopError(status, status.stopped, undefined);
  }

  async #stop(): Promise<void> {
    const wasRunning = this.#view.status.stopped === null;
    try {
      await this.call("stop", []);
    } catch (error) {
      const isFromClose = wasRunning && isRaftError(error, "machineFailed") &&
        this.#options.rpc.closedBy === null;
      // The call also fails if the member has already stopped.
      if (isFromClose || this.#view.status.stopped === null) throw error;
      await this.closed;
    }
  }
}

/** Raises the indexes of a status that predates the entry at `index`. */
function withAppliedIndex(status: GroupStatus, index: LogIndex): GroupStatus {
  if (index <= status.appliedIndex) return status;
  return {
    ...status,
    appliedIndex: index,
    commitIndex: Math.max(status.commitIndex, index),
    lastIndex: Math.max(status.lastIndex, index),
  };
}

/** Returns the size of a call's arguments, or refuses to copy them. */
function checkArguments(
  args: unknown,
  maxBytes: number,
  outcome: ProposalOutcome | undefined,
): number {
  try {
    return checkSize(args, maxBytes, MAX_VALUES);
  } catch (cause) {
    throw new RaftError(
      classifyRefusal(cause),
      `Cannot serve the call: ${messageOf(cause)}`,
      { cause, outcome },
    );
  }
}

/** Measures the age of states that come from another thread. */
export class ViewClock {
  readonly #clock: Pick<Clock, "now" | "wallNow">;
  readonly #guard: LeaseGuard;
  /** When this thread last detected that its clock had paused. */
  #jumpedAt = -Infinity;

  constructor(clock: Pick<Clock, "now" | "wallNow">) {
    this.#clock = clock;
    this.#guard = new LeaseGuard(clock.now(), clock.wallNow());
  }

  /**
   * Returns the age of a state captured at `at`. The age is uncertain if the
   * clock may have paused since.
   */
  age(at: number): { readonly ageMs: number; readonly isCertain: boolean } {
    const now = this.#clock.now();
    if (!this.#guard.check(now, this.#clock.wallNow())) this.#jumpedAt = now;
    return { ageMs: Math.max(0, now - at), isCertain: at > this.#jumpedAt };
  }
}
