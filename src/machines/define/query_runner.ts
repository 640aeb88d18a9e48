/**
 * Answers the queries of a defined machine from its applied state.
 *
 * @module
 */
import { deepCopy } from "../../codec/deep_copy.ts";
import {
  checkInput,
  MAX_QUERY_BYTES,
  TooLargeError,
} from "../../codec/value_size.ts";
import { RaftError } from "../../contracts/errors.ts";
import type {
  HostQuery,
  NamedCall,
  Reply,
} from "../../contracts/named_calls.ts";
import {
  LIST_TABLES,
  listTables,
  type PageRange,
  SCAN_TABLE,
  scanTable,
} from "./browse.ts";
import { parseCall, parseInput, toErrorReply } from "./calls.ts";
import type { ForkSource } from "./leader/fork_state.ts";
import { assertReadable, upgradeForQueries } from "./releases/migrations.ts";
import type { ReleaseCheck } from "./releases/release_check.ts";
import { requestPins } from "./releases/repair.ts";
import { PageBudget } from "./state/page_budget.ts";
import { withoutPromise } from "./state/state_view.ts";
import { StoreTransaction } from "./state/transaction.ts";
import { isOverLimit, PAGE_ADVICE, WorkBudget } from "./state/work_budget.ts";
import type { Store } from "./store/store.ts";
import {
  type RangeListener,
  ReadSet,
  type Subscriptions,
} from "./store/subscriptions.ts";
import { copyAsCbor, copyValue } from "./store/values.ts";

/**
 * Answers are limited because copying one and encoding it as JSON cannot be
 * interrupted.
 */
export const MAX_ANSWER_BYTES = 16 << 20;

type QuerySource = Pick<
  ForkSource,
  "counter" | "problems" | "release" | "store" | "view"
>;

/** Runs query handlers, and subscribes live queries to the ranges that they read. */
export class QueryRunner {
  readonly #source: QuerySource;
  readonly #subscriptions: Subscriptions;
  readonly #getCheck: () => ReleaseCheck;
  /**
   * A locally upgraded copy, which queries read until the group itself
   * upgrades.
   */
  #upgraded: Store | undefined;
  /**
   * Maps a reply that used unpinned initial values to the request that pins
   * them.
   */
  readonly #provisional = new WeakMap<object, NamedCall>();

  constructor(
    source: QuerySource,
    subscriptions: Subscriptions,
    getCheck: () => ReleaseCheck,
  ) {
    this.#source = source;
    this.#subscriptions = subscriptions;
    this.#getCheck = getCheck;
  }

  /** Must be called whenever the store changes. */
  invalidate(): void {
    this.#upgraded = undefined;
  }

  /** See `DefinedHooks.prerequisiteOf`. */
  prerequisiteOf(reply: Reply): NamedCall | undefined {
    return this.#provisional.get(reply);
  }

  query(query: unknown, at: { readonly cursor: string }): Reply {
    const call = parseCall(query);
    const { unpinned } = this.#source.view;
    if (unpinned.size > 0) unpinned.clear();
    const { subscriber, wantsCbor } = query as HostQuery;
    const copyAnswer = wantsCbor ? copyAsCbor : copyValue;
    const reads = subscriber && new ReadSet();
    let reply: Reply | undefined;
    try {
      reply = this.#answer(call, at, reads?.add, copyAnswer);
    } finally {
      const { counter, release } = this.#source;
      const { name } = call;
      if (release.queries.has(name)) counter.count("query", name, reply);
    }
    if (subscriber && reads) this.#subscriptions.add(subscriber, reads);
    if (unpinned.size > 0) this.#provisional.set(reply, requestPins(unpinned));
    return reply;
  }

  #answer(
    call: NamedCall,
    at: { readonly cursor: string },
    onRead: RangeListener | undefined,
    copyAnswer: typeof copyValue,
  ): Reply {
    const { counter, release, store, view, problems } = this.#source;
    if (call.name === LIST_TABLES) {
      return { value: listTables(store, release.tables) };
    }
    if (call.name === SCAN_TABLE) {
      return { value: scanTable(store, call.input as PageRange, release) };
    }
    const handler = release.queries.get(call.name);
    if (handler === undefined) {
      throw new RaftError(
        "invalidCommand",
        `Cannot call ${call.name}: this release has no query with this name`,
      );
    }
    // The schema or the handler may change the input, and the query may run again.
    const copy = checkInput(call, MAX_QUERY_BYTES, deepCopy);
    const input = parseInput(handler, { ...call, input: copy }, problems);
    const transaction = this.#beginRead(onRead);
    const ctx = { cursor: at.cursor, caller: call.caller };
    const budget = counter.budget = new WorkBudget(call.name, view.electionMs);
    transaction.pages = new PageBudget(budget, MAX_ANSWER_BYTES, Infinity);
    try {
      const value = view.run(transaction, () => {
        const answer = withoutPromise(handler.run(view.state, input, ctx));
        return budget.copyOutput(
          answer,
          "the answer",
          MAX_ANSWER_BYTES,
          Infinity,
          copyAnswer,
        );
      }, budget);
      problems.handlerReturned(call.name, budget);
      return { value };
    } catch (thrown) {
      const error = thrown instanceof TooLargeError
        ? new RaftError(
          "tooLarge",
          `Cannot call ${call.name}: its answer has ${thrown.excess}. ${PAGE_ADVICE}`,
        )
        : thrown;
      if (isOverLimit(error)) throw problems.exceededLimit(call.name, error);
      return toErrorReply(
        error,
        (bug) => problems.handlerThrew(call.name, bug),
      );
    }
  }

  /** Runs `read` on the state that a query would see. */
  inspect<T>(read: (state: object) => T): T {
    const { view } = this.#source;
    return view.run(this.#beginRead(), () => read(view.state));
  }

  #beginRead(onRead?: RangeListener): StoreTransaction {
    const { indexes, migrations, version } = this.#source.release;
    const options = { indexes, migrations, version, onRead, isReadOnly: true };
    return new StoreTransaction(this.#readableStore(), options);
  }

  /** @throws {RaftError} If the release cannot interpret the state. */
  #readableStore(): Store {
    const { release, store, view } = this.#source;
    assertReadable(store, release);
    const { status, toleratesBadRows } = this.#getCheck();
    const { checkedPercent, problem } = status;
    if (problem !== undefined) throw new RaftError("machineFailed", problem);
    // A lookup would miss those rows until the check reaches them.
    const mayRefuse = checkedPercent !== undefined && !toleratesBadRows;
    if (mayRefuse && store.hasUnindexedRows) {
      throw new RaftError(
        "releaseRefused",
        "Cannot read: the member's release cannot convert or index some stored rows. The release check will name them",
      );
    }
    const { stored } = store.versions;
    if (stored === 0 || stored === release.version) return store;
    return this.#upgraded ??= upgradeForQueries(store, release, view);
  }
}
