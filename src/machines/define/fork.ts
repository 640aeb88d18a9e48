/**
 * Executes the requests of a defined machine on its leader.
 *
 * The handlers read a copy-on-write fork of the store. Each effect is applied
 * to the fork immediately, by the same code that later applies it on every
 * member.
 *
 * @module
 */
import { encodeCborBriefly } from "../../codec/cbor.ts";
import { isRaftError, messageOf, RaftError } from "../../contracts/errors.ts";
import type { NamedCall, Reply } from "../../contracts/named_calls.ts";
import type { MachineFork } from "../../contracts/state_machine.ts";
import type { LogIndex } from "../../core/types.ts";
import { describeFound } from "../../util/describe_value.ts";
import {
  type Effect,
  FIRE,
  MIGRATE,
  parseCall,
  parseInput,
  toErrorReply,
} from "./calls.ts";
import { CallContext } from "./command_context.ts";
import { migrationFailed, rewriteSome, upgrade } from "./migrations.ts";
import type { Handler, Release } from "./release.ts";
import { type StateView, withoutPromise } from "./state_view.ts";
import type { Store, Write } from "./store.ts";
import { Timers } from "./timers.ts";
import { Transaction } from "./transaction.ts";
import { copyValue } from "./values.ts";
import type { Warnings } from "./warnings.ts";
import { MAX_VALUE_BYTES, TooLargeError } from "../../codec/value_size.ts";

/** What a fork needs of its machine. */
export interface ForkSource {
  readonly release: Release;
  readonly view: StateView;
  readonly warnings: Warnings;
  /** The applied state. */
  readonly store: Store;
  /** Index of the last effect in `store`. */
  readonly lastIndex: LogIndex;
  /** Calls `work` once `store` contains `index`. Replaces the previous request. */
  whenApplied(index: LogIndex, work: () => void): void;
  /** Called if a migration has failed, and would fail again. */
  migrationFailed(error: RaftError): void;
}

type Place = Parameters<MachineFork<unknown>["execute"]>[1];

const NO_VALUE: Reply = { value: undefined };

/**
 * Each write can copy a page that the fork shared with the store. After about
 * this many writes, the fork is rebased onto the store to free the copies.
 */
const REBASE_WRITES = 1_024;
/**
 * After this many writes, the fork is also rebased once the store catches up.
 * That needs no replay, and keeps an idle leader's memory use low.
 */
const IDLE_REBASE_WRITES = 256;

/** See `ForkingMachine`. */
export class Fork implements MachineFork<unknown> {
  readonly #source: ForkSource;
  /** The state after all effects so far. `undefined` before the first request. */
  #store: Store | undefined;
  /** The upgrade's writes, held until the next effect carries them. */
  #upgrade: readonly Write[] = [];
  /** The effects since the last rebase. Some of them are applied already. */
  #recent: { readonly index: LogIndex; readonly writes: readonly Write[] }[] =
    [];
  /** Number of effects and writes in `#recent`. */
  #recentCount = 0;
  #rebaseCount = REBASE_WRITES;

  constructor(source: ForkSource) {
    this.#source = source;
  }

  execute(request: unknown, place: Place): Effect {
    const call = parseCall(request);
    const store = this.#store ??= this.#upgraded();
    const effect = call.name === FIRE
      ? this.#fire(store, call.input, place)
      : call.name === MIGRATE
      ? this.#migrate(store, place)
      : this.#call(store, call, place);
    const [, writes] = effect;
    for (const write of writes) store.write(write);
    this.#source.warnings.checkWrites(writes);
    this.#upgrade = [];
    this.#recent.push({ index: place.index, writes });
    this.#recentCount += 1 + writes.length;
    if (this.#recentCount >= this.#rebaseCount) this.#rebase();
    if (this.#recentCount >= IDLE_REBASE_WRITES) {
      this.#source.whenApplied(place.index, this.#rebase);
    }
    return effect;
  }

  #upgraded(): Store {
    const { release, store: applied, view, warnings } = this.#source;
    try {
      const { store, writes } = upgrade(applied, release, view);
      warnings.checkDeclared(store);
      this.#upgrade = writes;
      return store;
    } catch (error) {
      if (isRaftError(error, "machineFailed")) {
        this.#source.migrationFailed(error);
      }
      throw error;
    }
  }

  #call(store: Store, call: NamedCall, place: Place): Effect {
    const handler = this.#handler(call.name);
    const input = parseInput(handler, call);
    let effect: Effect;
    try {
      effect = this.#run(this.#begin(store), handler, input, place);
    } catch (error) {
      if (error instanceof TooLargeError) throw tooLarge(call.name, error);
      this.#source.warnings.handlerThrew(call.name, error);
      // Errors are replicated as results, so a session's retry gets the same
      // one.
      effect = [toErrorReply(error), [], []];
    }
    return this.#complete(effect, call.name, place);
  }

  #fire(store: Store, id: unknown, place: Place): Effect {
    if (typeof id !== "string") {
      throw new RaftError(
        "invalidCommand",
        `Cannot fire a timer: the id is ${
          describeFound(id)
        }, expected a string`,
      );
    }
    const now = Date.now();
    const transaction = this.#begin(store);
    const timer = new Timers(transaction).takeDue(id, now);
    if (timer === undefined) {
      return this.#complete([NO_VALUE, [], []], FIRE, place);
    }
    const [name, raw] = timer;
    try {
      const handler = this.#handler(name);
      const input = parseInput(handler, { name, input: raw });
      // The result is discarded, so it need not fit in the entry.
      const [, writes, events] = this.#run(
        transaction,
        handler,
        input,
        place,
        MAX_VALUE_BYTES,
      );
      return this.#complete([NO_VALUE, writes, events], name, place);
    } catch (error) {
      this.#source.warnings.timerFailed(name, error);
      const retry = this.#begin(store);
      new Timers(retry).postpone(id, now);
      return this.#complete([NO_VALUE, retry.writes(), []], FIRE, place);
    }
  }

  #migrate(store: Store, place: Place): Effect {
    const { release } = this.#source;
    const transaction = this.#begin(store);
    try {
      // The upgrade gets an effect of its own, so a bad row cannot block it.
      if (this.#upgrade.length === 0) {
        rewriteSome(store, release, transaction, place.maxBytes);
      }
      const effect = [NO_VALUE, transaction.writes(), []] as const;
      return this.#complete(effect, "the migration", place);
    } catch (cause) {
      const error = migrationFailed(release.version, messageOf(cause), cause);
      this.#source.migrationFailed(error);
      throw error;
    }
  }

  #handler(name: string): Handler<object> {
    const handler = this.#source.release.commands.get(name);
    if (handler !== undefined) return handler;
    throw new RaftError(
      "unknownCommand",
      `Cannot call ${name}: the leader's release has no command with this name`,
    );
  }

  #begin(store: Store): Transaction {
    return new Transaction(store, this.#source.release);
  }

  #run(
    transaction: Transaction,
    { run }: Handler<object>,
    input: unknown,
    place: Place,
    maxResultBytes = place.maxBytes,
  ): Effect {
    const { release, view } = this.#source;
    const context = new CallContext(release, new Timers(transaction), place);
    try {
      return view.run(transaction, (): Effect => {
        const result = withoutPromise(run(view.state, input, context.ctx));
        const value = copyValue(result, "the result", maxResultBytes);
        return [{ value }, transaction.writes(place.maxBytes), context.events];
      });
    } finally {
      context.end();
    }
  }

  /**
   * Prepends the upgrade to an effect's writes.
   *
   * @throws {RaftError} `tooLarge`. The host would check this too, but only
   * after the fork has changed, and would then have to wait for a new fork.
   */
  #complete(own: Effect, name: string, { maxBytes }: Place): Effect {
    const [reply, writes, events] = own;
    const effect: Effect = this.#upgrade.length === 0
      ? own
      : [reply, [...this.#upgrade, ...writes], events];
    const { length } = encodeCborBriefly(effect, Infinity);
    if (length <= maxBytes) return effect;
    throw tooLarge(name, new TooLargeError(length, maxBytes));
  }

  readonly #rebase = (): void => {
    const { lastIndex, store: applied } = this.#source;
    const store = this.#store = applied.fork();
    this.#recent = this.#recent.filter(({ index }) => index > lastIndex);
    this.#recentCount = 0;
    for (const { writes } of this.#recent) {
      for (const write of writes) store.write(write);
      this.#recentCount += 1 + writes.length;
    }
    // Amortize the replay: the longer it was, the later the next rebase.
    this.#rebaseCount = REBASE_WRITES + 5 * this.#recentCount;
  };
}

function tooLarge(name: string, { excess }: TooLargeError): RaftError {
  return new RaftError(
    "tooLarge",
    `Cannot commit ${name}: its writes, events and result have ${excess} (maxEntryBytes)`,
  );
}
