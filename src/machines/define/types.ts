/**
 * The types with which users describe a machine, and those that the compiler
 * infers from the description.
 *
 * @module
 */
import type {
  NamedCall,
  Reply,
  TaskTypes,
} from "../../contracts/named_calls.ts";
import type {
  MachineHooks,
  Schema,
  StateMachine,
} from "../../contracts/state_machine.ts";
import type { Term } from "../../core/types.ts";
import type { WithAnyBytes } from "../../contracts/byte_types.ts";
import type { ReadonlyTable, Table } from "./state/table.ts";

/**
 * The argument of {@linkcode defineMachine}. The compiler infers all type
 * parameters.
 *
 * @typeParam Inputs The schema of each command
 * @typeParam QueryInputs The schema of each query
 * @typeParam EventSchema The schema of the events
 * @typeParam Tasks The definition of each task
 */
export interface MachineDefinition<
  State,
  Inputs,
  Commands,
  QueryInputs,
  Queries,
  EventSchema,
  Version extends number = number,
  Tasks = unknown,
> {
  /**
   * The parts of the state: {@linkcode Table}s, and plain fields with their
   * initial values. A release can add parts freely. An initial value applies
   * only until the group has stored the field, which happens as soon as the
   * release leads or a query reads the field. A field must keep the type and the
   * properties of that value, unless {@linkcode field} gives it a schema.
   *
   * Fields and rows are plain data: `null`, `undefined`, booleans, numbers,
   * bigints, strings, dates, `Uint8Array`s, and arrays, `Map`s, `Set`s and
   * plain objects of these. A field is replicated whole on every change, so
   * keep anything that grows in a table.
   */
  readonly state: State;
  /**
   * The commands by name. `input` is any Standard Schema, or an object with a
   * method `parse`; omit it for a command without input. A call is refused if
   * the schema would drop a property. `run` changes the state in place and
   * returns the result, which is plain data.
   *
   * Only the leader calls `run`, so it may use the clock and random numbers. If
   * it throws, the call changes nothing and rejects with the thrown
   * {@linkcode HandlerError}, or else with a `HandlerBugError`. It is
   * synchronous and must not do I/O, because the next leader may call it again
   * after a failover. For side effects, use `tasks`.
   */
  readonly commands:
    & {
      readonly [Name in keyof Inputs]: {
        readonly input?: Inputs[Name];
        run(
          state: NoInfer<State>,
          input: OutputOf<Inputs[Name]>,
          ctx: CommandContext<
            NoInfer<Inputs & TaskInputs<Tasks>>,
            InputOf<NoInfer<EventSchema>>
          >,
        ): unknown;
      };
    }
    & Commands
    & Checked<Commands>;
  /**
   * The queries by name. A query is a function, or `{ input, run }` like a
   * command. It runs on the member that was asked, and returns plain data.
   * Pass `at.cursor` to `watch` as `after` to follow the changes since the state
   * that the query saw. `at.caller` is like `ctx.caller` of a command.
   */
  readonly queries?:
    & {
      readonly [Name in keyof QueryInputs]:
        | QueryHandler<NoInfer<State>, never>
        | {
          readonly input: QueryInputs[Name];
          run: QueryHandler<NoInfer<State>, OutputOf<QueryInputs[Name]>>;
        };
    }
    & Record<string, QueryHandler<NoInfer<State>, never> | object>
    & Queries
    & Checked<Queries>;
  /**
   * The outside calls by name, such as sending a mail. A command schedules one in
   * its transaction with `ctx.after(0, name, input)`, and the leader performs it
   * with the function that it got through `member.work`.
   */
  readonly tasks?:
    & Tasks
    & Readonly<Record<string, TaskDefinition<keyof NoInfer<Inputs>>>>;
  /** The schema of the events that commands emit. Without it, there are none. */
  readonly event?: EventSchema;
  /** How the group keeps the results of calls with an `idempotencyKey`. */
  readonly idempotency?: {
    /**
     * How long a retry gets the first result, at least. A change applies only
     * to new keys.
     *
     * @default {1 hour}
     */
    readonly retentionMs?: number | undefined;
    /**
     * The memory for keys on each member. A key takes about 250 bytes plus its
     * result. At the limit, new keys fail with `tooManyKeys`, as do those of a
     * caller that would hold more than remains free. By default, the groups of a
     * host share this memory, and each is guaranteed an equal share.
     *
     * @default {a quarter of `limits.maxStateBytes`}
     */
    readonly maxBytes?: number | undefined;
  } | undefined;
  /**
   * The schema version of the state. Raise it only together with a migration:
   * new commands, changed handlers, new tables and new fields need none. The
   * group moves to the new version when no live voter runs an older one, and
   * cannot be rolled back after that.
   *
   * @default {1}
   */
  readonly version?: Version | undefined;
  /**
   * For each version, how to get there from the previous one. You can delete a
   * migration once `status().versions.oldest` has reached its version in every
   * group, and you no longer need older backups. A release without a
   * migration for the stored data refuses all calls and changes nothing.
   */
  readonly migrations?:
    | Migrations<NoInfer<State>, NoInfer<Version>>
    | undefined;
}

/** An entry of the `tasks` of a {@linkcode MachineDefinition}. */
export interface TaskDefinition<CommandName = string> {
  /** The schema of the input. Omit it for a task without input. */
  readonly input?: Schema<unknown> | undefined;
  /**
   * The command that gets the function's result as its input: plain data of up to
   * 64 KiB. If the command fails, only it is retried, and not the outside call.
   */
  readonly report?: CommandName | undefined;
  /** How many of these tasks run at once, 1 to 1,024. @default {8} */
  readonly concurrency?: number | undefined;
  /** After this time, an attempt has failed, and its signal aborts. @default {30_000} */
  readonly timeoutMs?: number | undefined;
}

/** What a command can do besides changing the state. */
export interface CommandContext<Inputs = unknown, Event = never> {
  /**
   * Identifies this call. Ids are unique within the group and increase with
   * every command, with gaps. They keep increasing after a backup is restored,
   * and can then have 16 digits.
   */
  readonly id: number;
  /** Term of the leader that runs the command. */
  readonly term: Term;
  /**
   * Who made the call: the identity of a remote client, or the option `caller`.
   * It is `undefined` for timers and for calls without an identity.
   */
  readonly caller: string | undefined;
  /** Adds an event to the change feed of every member, if the command commits. */
  emit(event: WithAnyBytes<Event>): void;
  /**
   * Schedules a command or a task to run after `delayMs` milliseconds, and returns the
   * timer's id. The timer is part of the state, so it survives failovers and
   * restarts. Its command takes effect once, though the handler may run again.
   *
   * Timers follow the current leader's wall clock, and those for the same time
   * fire in the order in which they were started. If the command throws, it is
   * retried after 1 s, then at intervals that double up to a minute.
   *
   * After the clock has gone back, the command may see a `Date.now()` before its
   * original deadline.
   */
  after<Name extends unknown extends Inputs ? string : keyof Inputs>(
    delayMs: number,
    command: Name,
    ...input: ArgumentsFor<
      InputAt<Inputs, Name>,
      WithAnyBytes<InputAt<Inputs, Name>>
    >
  ): string;
  /**
   * Cancels a timer or a task. Returns false if it has finished or was canceled
   * before. A running task is aborted, and not reported.
   */
  cancel(timer: string): boolean;
}

/** The state as a query sees it. */
export type ReadonlyState<State> = {
  readonly [Name in keyof State]: State[Name] extends
    Table<infer Key, infer Row, infer Indexes>
    ? ReadonlyTable<Key, Row, Indexes>
    : Readonly<State[Name]>;
};

/**
 * Converts the state from the previous version. Under the name of a table, a
 * function converts one row, and `null` deletes the whole table. Rows are
 * converted when they are read, and rewritten in the background, so a large
 * table causes no pause. Until a row is rewritten, each query converts it anew,
 * so derive a new id from the row's key rather than from random numbers.
 *
 * `$fields` runs in one piece and blocks the member, so use a command to process
 * a large table in batches.
 *
 * The newest migration must return the table's row type. A function fails if it
 * drops a property without naming it, as happens when `...row` is forgotten.
 *
 * @example
 * ```ts
 * import type { Migration } from "@balsa/raft";
 *
 * const toVersion2 = {
 *   $rename: { tasks: "jobs" },
 *   jobs: ({ body, ...job }) => ({ ...job, payload: body }),
 *   drafts: null,
 *   $fields: ({ done, ...fields }) => ({ ...fields, completed: done }),
 * } satisfies Migration;
 * ```
 *
 * @typeParam Row What the functions return. You can leave it out.
 */
export interface Migration<State = unknown, Row = OldShape> {
  /**
   * Gets the stored plain fields as one object, and returns all new ones. It
   * can also write to the tables, for example to move a field into one. The
   * migration fails if the result omits a stored field that the release still
   * declares, or has an unknown field, `undefined` or `NaN`. The tables that
   * this migration deletes are still there.
   *
   * It runs in one piece and blocks the member, so use a command to process a
   * large table in batches.
   */
  readonly $fields?: (fields: OldShape, tables: TablesOf<State>) => object;
  /**
   * Maps old table names to new ones, and takes O(1) for any number of rows.
   * The rest of this migration uses the new names.
   */
  readonly $rename?: Readonly<Record<string, string>>;
  /** Returns the new form of a row. */
  readonly [table: string]:
    | ((row: OldShape, key: OldShape) => Row | object)
    | Readonly<Record<string, string>>
    | null
    | undefined;
}

/**
 * Only the newest migration must return the row types.
 *
 * @internal
 */
export type Migrations<State, Version extends number> =
  & Readonly<Record<number, Migration<State, AnyRow>>>
  & {
    readonly [Newest in Version as number extends Newest ? never : Newest]?:
      & Migration<State>
      & {
        readonly [Name in keyof State]?: State[Name] extends
          Table<infer Key, infer Row, infer _Indexes> ?
            | ((row: OldShape, key: Key) => WithAnyBytes<Row>)
            | Migration["$rename"]
            | null
          : unknown;
      };
  };

/**
 * Like `unknown`, but keeps literals and tuples from being widened. The compiler
 * infers a migration's result before it knows which version is the newest.
 *
 * @internal
 */
export type AnyRow =
  | ""
  | 0
  | 0n
  | boolean
  | [AnyRow?, ...AnyRow[]]
  | { [name: string]: AnyRow }
  | NonNullable<unknown>
  | null
  | undefined
  | void;

/**
 * A machine from {@linkcode defineMachine}. You need to write this type only
 * where the compiler may not infer it, as in the exports of a JSR package:
 * `() => DefinedMachine<{ add(amount: number): number }, { total(): number }>`.
 *
 * @typeParam Commands The signatures of the commands that callers use. You can
 * leave out the others, such as those that only timers run.
 * @typeParam Queries The signatures of the queries that callers use
 * @typeParam Tasks The signatures of the tasks, from input to result
 */
export interface DefinedMachine<
  out Commands,
  out Queries,
  out Event = never,
  out State = unknown,
  out Tasks = never,
> extends
  StateMachine<
    CallOf<Commands>,
    ReplyOf<Commands>,
    CallOf<Queries> | TasksOf<Tasks>,
    ReplyOf<Queries>
  >,
  MachineHooks<CallOf<Commands>, Event> {
  /** A definition has a `version` instead. */
  readonly commandVersion?: never;
  /** For tests: calls `read` like a query, and propagates its errors. */
  inspect<T>(read: (state: ReadonlyState<State>) => T): T;
}

/**
 * Data of an earlier release, whose types no longer exist.
 *
 * @internal
 */
// deno-lint-ignore no-explicit-any -- `unknown` would force a cast in every migration
export type OldShape = any;

/** @internal */
export type TablesOf<State> = {
  readonly [
    Name in keyof State as State[Name] extends
      Table<infer _Key, infer _Row, infer _Indexes> ? Name
      : never
  ]: State[Name];
};

/** @internal */
export type QueryHandler<State, Input> = (
  state: ReadonlyState<State>,
  input: Input,
  at: { readonly cursor: string; readonly caller: string | undefined },
) => unknown;

/**
 * What a schema returns.
 *
 * @internal
 */
export type OutputOf<Parser> = Parser extends
  { parse(input: never): infer Output } ? Output
  : Parser extends Schema<infer Output> ? Output
  : undefined;

/**
 * What a schema accepts.
 *
 * @internal
 */
export type InputOf<Parser> = Parser extends {
  readonly "~standard": {
    readonly types?: { readonly input: infer Input } | undefined;
  };
} ? unknown extends Input ? OutputOf<Parser> : Input
  : OutputOf<Parser>;

/** @internal */
export type InputAt<Inputs, Name> = Name extends keyof Inputs
  ? InputOf<Inputs[Name]>
  : undefined;

/** @internal */
export type ResultOf<Handler> = Handler extends
  { run(...args: never): infer Result } | ((...args: never) => infer Result)
  ? Result
  : never;

/**
 * Turns an asynchronous handler into a type error that says why.
 *
 * @internal
 */
export type Checked<Handlers> = NoInfer<
  {
    readonly [Name in keyof Handlers]: 0 extends 1 & ResultOf<Handlers[Name]>
      ? unknown
      : [Extract<ResultOf<Handlers[Name]>, PromiseLike<unknown>>] extends
        [never] ? unknown
      : "A handler must be synchronous";
  }
>;

/**
 * The handlers as their callers see them. The condition here, in `CallOf` and
 * in `ReplyOf` is always true. It makes the compiler write out the result in a
 * user's declarations, which could not import these internal names.
 *
 * @internal
 */
export type SignaturesOf<Handlers> = Handlers extends unknown ? {
    [Name in keyof Handlers]: (
      ...args: ArgumentsFor<CallerInput<Handlers[Name]>>
    ) => ResultOf<Handlers[Name]>;
  }
  : never;

/** @internal */
export type TaskInputs<Tasks> = unknown extends Tasks ? unknown
  : { [Name in keyof Tasks]: SchemaOfTask<Tasks[Name]> };

/** @internal */
export type SchemaOfTask<Task> = Task extends { readonly input: infer Parser }
  ? Parser
  : undefined;

/** @internal */
export type TaskSignatures<Tasks, Inputs> = unknown extends Tasks ? never : {
  [Name in keyof Tasks]: (
    input: OutputOf<SchemaOfTask<Tasks[Name]>>,
  ) => Tasks[Name] extends { readonly report: infer Report }
    ? InputAt<Inputs, Report> extends infer Input
      ? [Input] extends [undefined] ? void : WithAnyBytes<Input>
    : never
    : unknown;
};

/** @internal */
export type TasksOf<Signatures> = Signatures extends infer All ? TaskTypes<All>
  : never;

/** @internal */
export type CallerInput<Handler> = Handler extends
  { readonly input: infer Parser } ? InputOf<Parser>
  : Handler extends (...args: infer Args) => unknown
    ? Args extends [] | [unknown] ? undefined
    : [Args[1]] extends [never] ? undefined
    : Args[1]
  : undefined;

/** @internal */
export type ArgumentsFor<Input, Accepted = Input> = undefined extends Input
  ? [input?: Accepted]
  : [input: Accepted];

/**
 * Because of `infer`, here and in `ReplyOf`, the compiler accepts the `out`
 * modifiers of {@linkcode DefinedMachine}. It then compares two such types by
 * their signatures.
 *
 * @internal
 */
export type CallOf<Signatures> = Signatures extends infer All ? {
    [Name in keyof All]: All[Name] extends (...args: infer Args) => infer Result
      ? NamedCall<Name, Args[0], Result>
      : never;
  }[keyof All]
  : never;

/** @internal */
export type ReplyOf<Signatures> = Signatures extends infer All
  ? Reply<ResultOf<All[keyof All]>>
  : never;
