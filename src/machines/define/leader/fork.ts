/**
 * Executes the requests of a defined machine on its leader.
 *
 * Each call is a transaction. Its writes are staged at once, so the next call sees
 * them before they commit.
 *
 * The guard may interrupt a call at any point, even in the middle of a change to
 * the staged store. That store is then rebuilt from the finished calls.
 *
 * @module
 */
import {
  BATCH,
  type BatchReply,
  type CallOutcome,
  decodeBatch,
  FULL_LOAD,
  MAX_BATCH_CALLS,
  OMITTED,
} from "../../../codec/batch.ts";
import { encodeCborBriefly } from "../../../codec/cbor.ts";
import { deepCopy } from "../../../codec/lent_copy.ts";
import { parseWith } from "../../../codec/parse.ts";
import {
  MAX_VALUE_BYTES,
  MAX_VALUES,
  TooLargeError,
} from "../../../codec/value_size.ts";
import {
  isRaftError,
  messageOf,
  RaftError,
} from "../../../contracts/errors.ts";
import type {
  MachineFork,
  Quota,
} from "../../../contracts/machine_internals.ts";
import type { NamedCall, Reply } from "../../../contracts/named_calls.ts";
import type { LogIndex } from "../../../core/types.ts";
import { copyBytes } from "../../../util/bytes.ts";
import { describeFound } from "../../../util/describe_value.ts";
import {
  ATTEMPT,
  checkInput,
  type Effect,
  EXPIRE,
  FIRE,
  MIGRATE,
  parseCall,
  parseInput,
  REPAIR,
  REWIND,
  SETTLE,
  toErrorReply,
} from "../calls.ts";
import { isOverLimit, WorkBudget } from "../guard/work_budget.ts";
import { expireKeys, KeyedCall } from "../idempotency.ts";
import type { MachineProblems } from "../problems.ts";
import {
  MIGRATION,
  migrationFailed,
  rewriteSome,
  upgrade,
} from "../releases/migrations.ts";
import type { Handler, Release } from "../releases/release.ts";
import { prepareRepair, suggestRepair } from "../releases/repair.ts";
import { MissedEditError } from "../state/index_overlay.ts";
import { RowError } from "../state/row_schema.ts";
import { type StateView, withoutPromise } from "../state/state_view.ts";
import { Transaction } from "../state/transaction.ts";
import { StagedStore } from "../store/staged_store.ts";
import type { Store, Tables, Write } from "../store/store.ts";
import {
  abbreviate,
  makeBrief,
  readAttempts,
  SETTLEMENT,
  type Settlement,
  Timers,
} from "../timers/timers.ts";
import { CallContext, type Place } from "./command_context.ts";
import { findLimit, measureGrowth, type Stage, storeFull } from "./growth.ts";

/** What a fork needs of its machine. */
export interface ForkSource {
  readonly release: Release;
  readonly view: StateView;
  readonly problems: MachineProblems;
  /** See `MachineInternals.limitState`. */
  readonly quota: Quota;
  /** The applied state. */
  readonly store: Store;
  /** Index of the last effect in `store`. */
  readonly lastIndex: LogIndex;
  /** Calls `work` once `store` contains `index`. Replaces the previous request. */
  whenApplied(index: LogIndex, work: () => void): void;
  /** Called if a migration has failed, and would fail again. */
  migrationFailed(error: RaftError): void;
  /** Called if the next step of a migration would grow a full store. */
  pauseMigration(): void;
  /** Called after a repair, which may have unblocked a migration. */
  retryMigration(): void;
}

type NewEntry = Parameters<MachineFork["execute"]>[1];

/** What one call did. Nothing of it is staged yet. */
interface Executed<Outcome = Reply> {
  readonly outcome: Outcome;
  readonly writes: readonly Write[];
  readonly events: readonly unknown[];
  /** The size of all three as CBOR. */
  readonly bytes: number;
}

const NO_VALUE: Reply = { value: undefined };

/** A batch is cut after the call that exceeds this time or this size. */
export const BATCH_MS = 10;
const BATCH_BYTES = 128 << 10;
/**
 * A call that would grow a batch beyond this runs again in the next one, because
 * a session could not store their results together.
 */
const MAX_SHARED_BYTES = 1 << 20;
const MAX_MESSAGE_LENGTH = 1_000;
/** Upper bound of what a batch's effect adds to those of its calls. */
const ENVELOPE_BYTES = 24;
/** Forgetting a sender only costs it a round trip. */
const MAX_SENDERS = 1_024;

/**
 * After about this many writes, the fork is rebased onto the store, to free the
 * staged rows and copied pages.
 */
const REBASE_WRITES = 1_024;
/**
 * After this many writes, the fork is also rebased once the store catches up.
 * That needs no replay, and keeps an idle leader's memory use low.
 */
const IDLE_REBASE_WRITES = 256;

/** See `MachineInternals.fork`. */
export class Fork implements MachineFork {
  readonly #source: ForkSource;
  /** The state after all effects so far. `undefined` before the upgrade. */
  #store: StagedStore | undefined;
  /** The upgrade's writes, held until the next effect carries them. */
  #upgrade: readonly Write[] = [];
  /** The effects since the last rebase. Some of them are applied already. */
  #recent: { readonly index: LogIndex; readonly writes: readonly Write[] }[] =
    [];
  /** Number of effects and writes in `#recent`. */
  #recentCount = 0;
  #rebaseCount = REBASE_WRITES;
  /** The sequence of each sender's last batch that has run in full. */
  readonly #completed = new Map<number, number>();
  /** The finished calls of the running batch. */
  #finished: Executed<CallOutcome>[] = [];
  /** True while a handler runs again, see `index_overlay.ts`. */
  #isExact = false;

  constructor(source: ForkSource) {
    this.#source = source;
  }

  execute(request: unknown, entry: NewEntry): Effect {
    const { guard } = this.#source.view;
    guard.isInherited = entry.isInherited ?? false;
    try {
      return this.#execute(parseCall(request), entry);
    } finally {
      guard.isInherited = false;
      this.#finished = [];
    }
  }

  #execute(call: NamedCall, { index, maxBytes, term }: NewEntry): Effect {
    if (call.name === REPAIR) return this.#repair(call, index, maxBytes);
    this.#store ??= this.#upgraded(maxBytes);
    const place = { id: index * MAX_BATCH_CALLS, maxBytes, term };
    const effect = call.name === BATCH
      ? this.#executeBatch(call.input, place)
      : this.#executeOne(call, place);
    const [, writes] = effect;
    if (writes.length > 0) this.#remember(index, writes);
    return effect;
  }

  #repair(call: NamedCall, index: LogIndex, maxBytes: number): Effect {
    // An upgrade that no effect has carried yet must be redone after the repair.
    if (this.#upgrade.length > 0) this.#store = undefined;
    this.#upgrade = [];
    const { release, view } = this.#source;
    // Reading a plain store changes nothing, so there is nothing to undo.
    const store = this.#withRecent(this.#source.store.fork());
    const repair = prepareRepair(store, release, call, maxBytes);
    const effect = view.guard.run("the repair", repair);
    const { writes } = this.#complete(effect, "the repair", { maxBytes });
    if (writes.length === 0) return effect;
    for (const write of writes) this.#store?.write(write);
    // A rebase would create `#store`, and so skip the upgrade.
    if (this.#store === undefined) this.#recent.push({ index, writes });
    else this.#remember(index, writes);
    this.#source.retryMigration();
    return effect;
  }

  #executeOne(call: NamedCall, place: Place): Effect {
    const { events, outcome, writes } = this.#dispatch(call, place);
    this.#stage(writes);
    return [outcome, writes, events];
  }

  #dispatch(call: NamedCall, place: Place): Executed {
    const { input, name } = call;
    if (name === FIRE) return this.#fire(parseTimerId(input), place);
    if (name === MIGRATE) return this.#migrate(place);
    const writes = this.#maintain(call, place);
    if (writes) return this.#complete([NO_VALUE, writes, []], name, place);
    return this.#guard(name, (store) => {
      // The handler may change its input, and then run again.
      const copy = deepCopy(input, copyBytes);
      return this.#call(store, { ...call, input: copy }, place);
    });
  }

  /** Executes a request that runs no user code. Returns `undefined` for any other. */
  #maintain({ input, name }: NamedCall, place: Place): Write[] | undefined {
    const [store, now] = [this.#staged, Date.now()];
    const { release } = this.#source;
    if (name === EXPIRE) return expireKeys(store, release, place.maxBytes);
    if (name === SETTLE) {
      return this.#settle(parseWith(SETTLEMENT, input), place);
    }
    if (name === REWIND) {
      return this.#editTimers((it) => it.rewind(store, now, place.maxBytes));
    }
    if (name !== ATTEMPT) return undefined;
    return this.#editTimers((timers) =>
      timers.recordAttempt(parseTimerId(input), now, place.term, release)
    );
  }

  #editTimers(edit: (timers: Timers) => void): Write[] {
    const transaction = this.#begin(this.#staged);
    edit(new Timers(transaction));
    return transaction.writes();
  }

  /** A result that does not fit stays with the task runner, which offers it again. */
  #settle(settlement: Settlement, place: Place): Write[] {
    const { tasks } = this.#source.release;
    const settle = (change: Partial<Settlement>) =>
      this.#editTimers((timers) =>
        timers.settle({ ...settlement, ...change }, Date.now(), place, tasks)
      );
    const { error } = settlement;
    const writes = settle({ error: error && this.#toReason(error, place) });
    return this.#isRefused(writes, "result")
      ? settle({ excuse: "storeFull" })
      : writes;
  }

  /** Returns what a timer stores of its failure. */
  #toReason(error: unknown, { maxBytes }: Place): string {
    const reason = abbreviate(error, maxBytes);
    return this.#isFull("new") ? makeBrief(reason) : reason;
  }

  /** Merges the effects of as many calls as time and space allow. */
  #executeBatch(input: unknown, { term, ...place }: Place): Effect {
    let { calls, isChained, sender, sequence } = decodeBatch(input);
    if (isChained && this.#completed.get(sender) !== sequence - 1) {
      return [{ value: [] }, [], []];
    }
    const finished = this.#finished;
    const maxBytes = Math.max(0, place.maxBytes - ENVELOPE_BYTES);
    const maxSharedBytes = Math.min(maxBytes, MAX_SHARED_BYTES);
    const { guard } = this.#source.view;
    // A handler that runs again may have changed its input.
    const reload = () => void ({ calls } = decodeBatch(input));
    const undo = () => {
      this.#rebuild();
      reload();
    };
    const runNext = (): Executed<CallOutcome> => {
      if (calls[finished.length] === null) return measure(OMITTED, [], []);
      const call = parseCall(calls[finished.length]);
      const id = place.id + finished.length;
      return this.#call(this.#staged, call, { id, maxBytes, term });
    };
    const fullBytes = Math.min(BATCH_BYTES, maxSharedBytes);
    // The fraction that is used of the time or the size, whichever is higher.
    let used = 0;
    let isResumed = false;
    const stop = guard.share(() => {
      // The batch is out of time, but it must make progress.
      if (isResumed && finished.length > 0) return;
      isResumed = true;
      // Entering the guard can take as long on a busy host, since Node starts a thread.
      const startedAt = performance.now();
      let bytes = 0;
      for (const call of calls) {
        let one: Executed<CallOutcome>;
        try {
          one = guard.run(
            Object(call).name,
            () => this.#exactly(runNext, reload),
            { undo },
          );
        } catch (error) {
          one = decline(error, maxBytes);
        }
        bytes += one.bytes;
        if (finished.length > 0 && bytes > maxSharedBytes) break;
        finished.push(one);
        this.#stage(one.writes);
        const elapsedMs = performance.now() - startedAt;
        used = Math.max(bytes / fullBytes, elapsedMs / BATCH_MS);
        if (used >= 1) break;
      }
    }, { undo });
    if (stop !== undefined) finished.push(decline(stop, maxBytes));
    const outcomes: CallOutcome[] = [];
    const writes: Write[] = [];
    const events: unknown[] = [];
    for (const one of finished) {
      outcomes.push(one.outcome);
      for (const write of one.writes) writes.push(write);
      for (const event of one.events) events.push(event);
    }
    if (this.#completed.size >= MAX_SENDERS) this.#completed.clear();
    if (outcomes.length === calls.length) this.#completed.set(sender, sequence);
    const load = Math.round(FULL_LOAD * Math.min(1, used));
    const reply: BatchReply = { value: outcomes, load };
    return [reply, dropOverwritten(writes), events];
  }

  /** Runs work that includes user code. It must stage nothing, and may run again. */
  #guard<T>(name: string, work: (store: Tables) => T): T {
    const { guard } = this.#source.view;
    const attempt = () => this.#exactly(() => work(this.#staged));
    return guard.run(name, attempt, {
      undo: this.#rebuild,
      isRequired: name === MIGRATION,
    });
  }

  /** Repeats `work` with exact lookups if one may have missed an edit. */
  #exactly<T>(work: () => T, undo?: () => void): T {
    this.#isExact = false;
    try {
      return work();
    } catch (error) {
      if (!(error instanceof MissedEditError)) throw error;
      undo?.();
      this.#isExact = true;
      return work();
    }
  }

  /** Even reading changes the staged store, so an interruption can corrupt it. */
  readonly #rebuild = (): void => {
    this.#rebase();
    const writes = this.#finished.flatMap((one) => one.writes);
    // The first call that has writes carries the upgrade.
    if (writes.length > 0) this.#upgrade = [];
    for (const write of this.#upgrade.concat(writes)) this.#staged.write(write);
  };

  /** Set by the upgrade, which precedes every request except a repair. */
  get #staged(): StagedStore {
    return this.#store as StagedStore;
  }

  #stage(writes: readonly Write[]): void {
    const store = this.#staged;
    // The upgrade is staged already, and its renames are not idempotent.
    for (const write of writes.slice(this.#upgrade.length)) store.write(write);
    // Only a declined call, which has no writes, does not carry the upgrade.
    if (writes.length > 0) this.#upgrade = [];
  }

  /** Keeps an effect's writes for the next rebase. */
  #remember(index: LogIndex, writes: readonly Write[]): void {
    this.#recent.push({ index, writes });
    this.#recentCount += 1 + writes.length;
    if (this.#recentCount >= this.#rebaseCount) this.#rebase();
    if (this.#recentCount >= IDLE_REBASE_WRITES) {
      this.#source.whenApplied(index, this.#rebase);
    }
  }

  #upgraded(maxBytes: number): StagedStore {
    const { release, store: applied, view } = this.#source;
    try {
      const repaired = this.#withRecent(applied.fork());
      const { writes } = upgrade(repaired, release, view, maxBytes);
      this.#upgrade = writes;
      const staged = this.#withRecent(new StagedStore(applied));
      for (const write of writes) staged.write(write);
      return staged;
    } catch (error) {
      if (isRaftError(error, "machineFailed")) {
        this.#source.migrationFailed(error);
      }
      throw error;
    }
  }

  #call(store: Tables, call: NamedCall, place: Place): Executed {
    // The sender may run a release with other limits.
    checkInput(call, Infinity);
    try {
      const effect = call.idempotencyKey === undefined
        ? this.#handle(store, call, place)
        : this.#handleOnce(store, call, place);
      return this.#complete(effect, call.name, place);
    } catch (error) {
      if (!isOverLimit(error)) throw error;
      throw this.#source.problems.exceededLimit(call.name, error);
    }
  }

  #handleOnce(store: Tables, call: NamedCall, place: Place): Effect {
    const keyed = new KeyedCall(store, this.#source.release, call);
    // This comes first, because a later release may refuse the name or input.
    const first = keyed.findFirstReply();
    if (first !== undefined) return [first, [], []];
    const [reply, writes, events] = this.#handle(store, call, place);
    // A bug has changed nothing, and the retry should work once it is fixed.
    const stored = reply.error?.isBug
      ? []
      : keyed.record(reply, this.#source.quota(1));
    return [reply, [...writes, ...stored], events];
  }

  #handle(store: Tables, call: NamedCall, place: Place): Effect {
    const input = parseInput(
      this.#handler(call.name),
      call,
      this.#source.problems,
    );
    const transaction = this.#begin(store);
    let effect: Effect;
    try {
      effect = this.#run(transaction, call, input, place);
    } catch (error) {
      if (isOverLimit(error) || error instanceof MissedEditError) throw error;
      const reply = toErrorReply(
        error,
        (bug) => this.#source.problems.handlerThrew(call.name, bug),
      );
      // Errors are replicated as results, so a session's retry gets the same
      // one.
      return [reply, [], []];
    }
    if (this.#isRefused(effect[1], undefined, transaction)) {
      throw storeFull(call.name);
    }
    return effect;
  }

  /**
   * Returns true if the store is full, and the writes would grow it. A handler
   * is not charged for the old rows that it reads, or it could not even delete.
   *
   * @param stage By default, the writes decide.
   */
  #isRefused(
    writes: readonly Write[],
    stage?: Stage,
    handler?: Transaction,
  ): boolean {
    if (!this.#isFull("new")) return false;
    const growth = measureGrowth(this.#staged, writes);
    return growth.bytes > (handler?.conversionBytes ?? 0) &&
      this.#isFull(stage ?? growth.stage);
  }

  #isFull(stage: Stage): boolean {
    const store = this.#staged;
    return store.reaches(findLimit(store, this.#source.quota, stage));
  }

  #fire(id: string, place: Place): Executed {
    const now = Date.now();
    const first = this.#begin(this.#staged);
    const timers = new Timers(first);
    timers.deferUnknown(id, now, this.#source.release);
    const [name] = timers.takeDue(id, now) ?? [];
    if (name === undefined) {
      return this.#complete([NO_VALUE, first.writes(), []], FIRE, place);
    }
    // Only a timer that was due at an election has attempts.
    this.#source.view.guard.isInherited = readAttempts(this.#staged, id)[0] > 0;
    // Each postponed timer stores its reason, so this one is short.
    let failure: unknown = "storeFull";
    try {
      let transaction: Transaction | undefined;
      const [, writes, events] = this.#guard(name, (store) => {
        // Each attempt needs a transaction and an input of its own.
        transaction = this.#begin(store);
        const [, raw] = new Timers(transaction).takeDue(id, now) ?? [];
        const input = parseInput(this.#handler(name), { name, input: raw });
        // The result is discarded, so it need not fit in the entry.
        return this.#run(transaction, { name }, input, place, MAX_VALUE_BYTES);
      });
      if (!this.#isRefused(writes, "timer", transaction)) {
        return this.#complete([NO_VALUE, writes, events], name, place);
      }
    } catch (error) {
      this.#source.problems.timerFailed(name, error);
      failure = error;
    }
    const reason = this.#toReason(failure, place);
    const retry = this.#editTimers((it) =>
      it.postpone(id, now, failure, reason)
    );
    return this.#complete([NO_VALUE, retry, []], FIRE, place);
  }

  #migrate(place: Place): Executed {
    const { release } = this.#source;
    try {
      const writes = this.#guard(MIGRATION, (store) => {
        const transaction = this.#begin(store);
        // The upgrade gets an effect of its own, so a bad row cannot block it.
        if (this.#upgrade.length === 0) {
          rewriteSome(store, release, transaction, place.maxBytes);
        }
        return transaction.writes();
      });
      if (!this.#isRefused(writes, "new")) {
        return this.#complete([NO_VALUE, writes, []], MIGRATION, place);
      }
    } catch (cause) {
      const advice = cause instanceof RowError
        ? suggestRepair(...cause.row)
        : "";
      const why = messageOf(cause) + advice;
      const error = migrationFailed(release.version, why, cause);
      this.#source.migrationFailed(error);
      throw error;
    }
    // Old rows are converted when they are read, so the rewrite can wait.
    this.#source.pauseMigration();
    throw storeFull(MIGRATION);
  }

  #handler(name: string): Handler<object> {
    const handler = this.#source.release.commands.get(name);
    if (handler !== undefined) return handler;
    throw new RaftError(
      "unknownCommand",
      `Cannot call ${name}: the leader's release has no command with this name`,
    );
  }

  #begin(store: Tables): Transaction {
    const { release } = this.#source;
    const options = this.#isExact ? { ...release, isExact: true } : release;
    return new Transaction(store, options);
  }

  #run(
    transaction: Transaction,
    { caller, name }: NamedCall,
    input: unknown,
    place: Place,
    maxResultBytes = place.maxBytes,
  ): Effect {
    const { problems, release, view } = this.#source;
    const { run } = this.#handler(name);
    const timers = new Timers(transaction);
    const budget = new WorkBudget(name, view.guard);
    const context = new CallContext(release, timers, place, caller, budget);
    try {
      const effect = view.run(transaction, (): Effect => {
        const result = withoutPromise(run(view.state, input, context.ctx));
        const value = budget.copyOutput(
          result,
          "the result",
          maxResultBytes,
          MAX_VALUES,
        );
        return [{ value }, transaction.writes(context), context.events];
      }, budget);
      budget.noteSize(() => "its effect", context.effect, place.maxBytes);
      problems.handlerReturned(name, budget);
      return effect;
    } catch (error) {
      throw error instanceof TooLargeError ? tooLarge(name, error) : error;
    } finally {
      context.end();
      // Even an error may be the result of an outdated lookup.
      transaction.assertExact();
    }
  }

  /**
   * Prepends the upgrade to an effect's writes.
   *
   * @throws {RaftError} `tooLarge`. The host would check this too, but only
   * after the fork has changed, and would then have to wait for a new fork.
   */
  #complete(
    own: Effect,
    name: string,
    { maxBytes }: Pick<Place, "maxBytes">,
  ): Executed {
    const [reply, writes, events] = own;
    const all = this.#upgrade.length === 0
      ? writes
      : [...this.#upgrade, ...writes];
    const executed = measure(reply, all, events);
    if (executed.bytes <= maxBytes) return executed;
    throw tooLarge(name, new TooLargeError(executed.bytes, maxBytes));
  }

  /** Adds the effects that are not applied yet to a view of the applied state. */
  #withRecent<View extends Pick<Store, "write">>(store: View): View {
    const { lastIndex } = this.#source;
    this.#recent = this.#recent.filter(({ index }) => index > lastIndex);
    this.#recentCount = 0;
    for (const { writes } of this.#recent) {
      for (const write of writes) store.write(write);
      this.#recentCount += 1 + writes.length;
    }
    return store;
  }

  readonly #rebase = (): void => {
    this.#store = this.#withRecent(new StagedStore(this.#source.store));
    // Amortize the replay: the longer it was, the later the next rebase.
    this.#rebaseCount = REBASE_WRITES + 5 * this.#recentCount;
  };
}

function parseTimerId(id: unknown): string {
  if (typeof id === "string") return id;
  throw new RaftError(
    "invalidCommand",
    `Cannot fire a timer: the id is ${describeFound(id)}, expected a string`,
  );
}

function decline(error: unknown, maxBytes: number): Executed<CallOutcome> {
  const { code = "machineFailed", issues } = isRaftError(error) ? error : {};
  const message = messageOf(error).slice(0, MAX_MESSAGE_LENGTH);
  const brief = { declined: code, message };
  const full = issues && measure({ ...brief, issues }, [], []);
  return full && full.bytes <= maxBytes ? full : measure(brief, [], []);
}

function measure<Outcome>(
  outcome: Outcome,
  writes: readonly Write[],
  events: readonly unknown[],
): Executed<Outcome> {
  const bytes = encodeCborBriefly([outcome, writes, events], Infinity).length;
  return { outcome, writes, events, bytes };
}

/** Keeps only the last write to each row, and all range deletes and renames. */
function dropOverwritten(writes: Write[]): Write[] {
  const seen = new Map<string, Set<string>>();
  return writes.reverse().filter((write) => {
    if (write.length === 3) return true;
    const [table, key] = write;
    let keys = seen.get(table);
    if (keys === undefined) seen.set(table, keys = new Set());
    if (keys.has(key)) return false;
    keys.add(key);
    return true;
  }).reverse();
}

function tooLarge(
  name: string,
  { entryExcess, subject }: TooLargeError,
): RaftError {
  const what = subject
    ? `${subject} has`
    : "its writes, events and result have";
  return new RaftError(
    "tooLarge",
    `Cannot commit ${name}: ${what} ${entryExcess}`,
  );
}
