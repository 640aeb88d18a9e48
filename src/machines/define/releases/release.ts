/**
 * Validates and normalizes a machine definition.
 *
 * @module
 */
import * as z from "zod/mini";
import { callback, parseOptions, wholeNumber } from "../../../codec/options.ts";
import { unshare } from "../../../codec/unshare.ts";
import { SCHEMA } from "../../../codec/user_schema.ts";
import {
  type Schema,
  TAKES_NO_INPUT,
  toParser,
} from "../../../contracts/state_machine.ts";
import { checkCopy } from "../../../util/copies.ts";
import { isObject } from "../../../util/is_object.ts";
import { runWatched } from "../../../util/running_call.ts";
import { refuseDropped } from "../state/dropped_properties.ts";
import { type Field, parseField } from "../state/field.ts";
import { fingerprint } from "../state/fingerprint.ts";
import {
  createValidator,
  type RowValidator,
  type TableSchemas,
} from "../state/row_schema.ts";
import { schemasOf, Table } from "../state/table.ts";
import type { RowMigration } from "../state/transaction.ts";
import type { Index } from "../store/indexes.ts";
import { FIELDS } from "../store/store.ts";
import { QUEUES, TIMERS } from "../timers/timer_table.ts";
import { guardMigration } from "./row_migration.ts";

/** A command or a query. */
export interface Handler<Context> {
  /**
   * The input schema. Without one, the handler takes no input (`"none"`) or any
   * input (`"unchecked"`).
   */
  readonly input: object | "none" | "unchecked";
  /** Returns the input for `run`, or throws. */
  readonly parse: (input: unknown) => unknown;
  /** Like `parse`, but also throws if the schema would drop a property. */
  readonly parseWhole: (input: unknown) => unknown;
  readonly run: (state: object, input: unknown, context: Context) => unknown;
}

type Parsers = Pick<Handler<never>, "parse" | "parseWhole">;

/** See `tasks` of `MachineDefinition`. */
export interface Task extends Parsers {
  readonly report?: string | undefined;
  readonly concurrency: number;
  readonly timeoutMs: number;
}

/** The eager part of a migration. Rows are converted lazily. */
export interface VersionStep {
  /**
   * Describes each rename, conversion and deletion of the migration. The list
   * must not change once the migration has run.
   */
  readonly changes: readonly string[];
  readonly migrateFields:
    | ((fields: object, tables: object) => unknown)
    | undefined;
  /** Deleted before the renames, because another table takes their name. */
  readonly replacedTables: readonly string[];
  /** Maps names in the previous version to names in this one. */
  readonly renamedTables: ReadonlyMap<string, string>;
  /** Deleted after `migrateFields`. These are the names after all renames. */
  readonly droppedTables: readonly string[];
}

/** A validated definition. */
export interface Release {
  readonly version: number;
  /** Changes with the version, a name, a schema or a migration. */
  readonly fingerprint: () => string;
  readonly fields: ReadonlyMap<string, Field>;
  readonly tables: readonly string[];
  /** The schemas of each table that has them. */
  readonly tableSchemas: ReadonlyMap<string, TableSchemas>;
  /**
   * The validators of the fields, and of each table with schemas. They check a
   * row after all its migrations.
   */
  readonly validators: ReadonlyMap<string, RowValidator>;
  /** The indexes by table. Tables without indexes are absent. */
  readonly indexes: ReadonlyMap<string, readonly Index[]>;
  readonly tasks: ReadonlyMap<string, Task>;
  readonly commands: ReadonlyMap<string, Handler<object>>;
  readonly queries: ReadonlyMap<string, Handler<{ readonly cursor: string }>>;
  readonly parseEvent: (event: unknown) => unknown;
  readonly idempotency: {
    readonly retentionMs: number;
    readonly maxBytes?: number | undefined;
  };
  /** Keyed by consecutive versions, ending at `version`. */
  readonly steps: ReadonlyMap<number, VersionStep>;
  /**
   * The row migrations of each table, oldest first. Keyed by the table's name
   * after all renames.
   */
  readonly migrations: ReadonlyMap<string, readonly RowMigration[]>;
}

/** Longest name of a command, query, field or table. */
export const MAX_NAME_LENGTH = 200;
export const DEFAULT_RETENTION_MS = 3_600_000;

const ACTION = "Cannot define a machine";

function synchronous<T>(): z.ZodMiniType<T, T> {
  return callback<T>().check(
    z.refine(
      (work) => !isObject(work) || work[Symbol.toStringTag] !== "AsyncFunction",
      {
        error: "a synchronous function",
        params: { isTypeError: true, found: "is async" },
      },
    ),
  );
}

function byName<T extends z.ZodMiniType>(
  item: T,
): z.ZodMiniRecord<z.ZodMiniString<string>, T> {
  return z.record(z.string(), item, { error: "an object" });
}

const RUN = synchronous<Handler<object>["run"]>();
const HANDLER = z.strictObject(
  { input: z.optional(SCHEMA), run: RUN },
  { error: "an object such as { input, run }" },
);

const TASK = z.strictObject(
  {
    input: z.optional(SCHEMA),
    report: z.optional(z.string()),
    concurrency: z._default(wholeNumber(1, 1_024), 8),
    timeoutMs: z._default(wholeNumber(), 30_000),
  },
  { error: "an object such as { input, report }" },
);

const DEFINITION = z.strictObject({
  state: byName(z.unknown()),
  commands: byName(HANDLER),
  queries: z._default(
    byName(
      z.pipe(
        z.transform((run) =>
          typeof run === "function" ? { input: ANYTHING, run } : run
        ),
        HANDLER,
      ),
    ),
    {},
  ),
  tasks: z._default(byName(TASK), {}),
  event: z.optional(SCHEMA),
  idempotency: z.prefault(
    z.strictObject({
      retentionMs: z._default(wholeNumber(1_000), DEFAULT_RETENTION_MS),
      maxBytes: z.optional(wholeNumber(1_024)),
    }),
    {},
  ),
  version: z._default(wholeNumber(), 1),
  migrations: z._default(
    byName(
      z.catchall(
        z.object(
          { $rename: z.optional(byName(z.string())) },
          { error: "an object" },
        ),
        z.nullish(synchronous<(old: unknown, more: unknown) => unknown>()),
      ),
    ),
    {},
  ),
});

const CLASS_FORM = {
  owner:
    "a class that implements StateMachine. A definition has state, commands and queries",
  names: ["command", "apply", "query", "snapshot", "restore"],
};

type Definition = z.output<typeof DEFINITION>;

const ANYTHING: Schema<unknown> = { parse: (input) => input };

/** @throws {TypeError | RangeError} If a part of the definition is wrong. */
export function parseDefinition(given: unknown): Release {
  const definition = parseOptions(ACTION, DEFINITION, given, CLASS_FORM);
  const { event, idempotency, version } = definition;
  const fields = new Map<string, Field>();
  const tables: string[] = [];
  const tableSchemas = new Map<string, TableSchemas>();
  const validators = new Map<string, RowValidator>();
  for (const [name, value] of checkedEntries(definition.state)) {
    checkCopy(ACTION, value, `state.${name}`);
    if (value instanceof Table) {
      tables.push(name);
      const schemas = schemasOf(value);
      if (schemas === undefined) continue;
      tableSchemas.set(name, schemas);
      validators.set(name, createValidator(name, schemas));
    } else fields.set(name, parseField(name, value, version));
  }
  const byKey = new Map(
    [...fields.values()].map((field) => [field.key, field]),
  );
  validators.set(FIELDS, (key, value) => byKey.get(key)?.validate(value));
  let hash: string | undefined;
  return {
    version,
    // Deferred, because a lazy schema may refer to one that is declared later.
    fingerprint: () => hash ??= hashDefinition(definition, fields),
    fields,
    tables,
    tableSchemas,
    validators,
    indexes: parseIndexes(definition),
    tasks: parseTasks(definition),
    commands: parseHandlers(definition.commands),
    queries: parseHandlers(definition.queries),
    parseEvent: event === undefined ? refuseEvent : toParser(event),
    idempotency,
    ...parseMigrations(definition, tables),
  };
}

/** Hashes the parts of a definition that stored data must agree with. */
function hashDefinition(
  { commands, migrations, state, tasks, version }: Definition,
  fields: Release["fields"],
): string {
  const data = Object.entries(state).map(([name, value]) => [
    name,
    value instanceof Table
      ? schemasOf(value)
      : ["field", fields.get(name)?.constraint],
  ]);
  const inputs = Object.entries({ ...commands, ...tasks }).map((
    [name, { input }],
  ) => [name, input] as const);
  return fingerprint([
    version,
    migrations,
    Object.fromEntries(data),
    Object.fromEntries(inputs),
  ]);
}

/** Like `Object.entries`, but validates the user-chosen names. */
function checkedEntries<T>(parts: Readonly<Record<string, T>>): [string, T][] {
  for (const name of Object.keys(parts)) {
    if (name.startsWith("$") || name.length > MAX_NAME_LENGTH) {
      throw new RangeError(
        `${ACTION}: the name "${name}" is invalid. A name has at most ${MAX_NAME_LENGTH} characters, and must not start with "$"`,
      );
    }
  }
  return Object.entries(parts);
}

function parseIndexes({ state, tasks }: Definition): Release["indexes"] {
  const indexes = new Map<string, Index[]>();
  if (Object.keys(tasks).length > 0) indexes.set(TIMERS, [QUEUES]);
  for (const [table, value] of Object.entries(state)) {
    const given = value instanceof Table ? schemasOf(value)?.indexes : {};
    const list = checkedEntries(given ?? {})
      .map(([name, index]) => ({ ...index, name, id: `${table}.${name}` }));
    if (list.length > 0) indexes.set(table, list);
  }
  return indexes;
}

function parseTasks({ commands, tasks }: Definition): Release["tasks"] {
  return new Map(
    checkedEntries(tasks).map(([name, { input, ...task }]) => {
      if (Object.hasOwn(commands, name)) {
        throw new RangeError(`${ACTION}: ${name} is both a command and a task`);
      }
      if (task.report !== undefined && !Object.hasOwn(commands, task.report)) {
        throw new RangeError(
          `${ACTION}: tasks.${name}.report is "${task.report}", expected the name of a command`,
        );
      }
      return [name, { ...task, ...createParsers(name, input) }];
    }),
  );
}

function parseHandlers(
  handlers: Definition["commands"],
): Map<string, Handler<object>> {
  return new Map(
    checkedEntries(handlers).map(([name, { input, run }]) => [name, {
      // A query with three parameters may declare the input only to reach the
      // third.
      input: input === ANYTHING
        ? run.length === 2 ? "unchecked" : "none"
        : input ?? "none",
      ...createParsers(name, input),
      run,
    }]),
  );
}

function createParsers(name: string, schema?: Schema<unknown>): Parsers {
  const schemaName = `the input schema of ${name}`;
  const parse = schema === undefined ? refuseInput : toParser(schema);
  const guard = (parse: Parsers["parse"]) => (input: unknown) =>
    runWatched(schemaName, () => unshare(parse(input)));
  return {
    parse: schema === ANYTHING ? parse : guard(parse),
    parseWhole: guard(refuseDropped(schema, parse)),
  };
}

/**
 * Maps a table's name in some version to its name after all renames, or to
 * `null` if another table replaces it.
 */
type CurrentNames = Map<string, string | null>;

function parseMigrations(
  definition: Definition,
  tables: readonly string[],
): Pick<Release, "migrations" | "steps"> {
  const steps = new Map<number, VersionStep>();
  const migrations = new Map<string, RowMigration[]>();
  // Go newest first, because a later version may drop or rename a table.
  const names: CurrentNames = new Map(tables.map((name) => [name, name]));
  let version = definition.version;
  const given = Object.entries(definition.migrations).reverse();
  for (const [key, { [FIELDS]: migrateFields, $rename, ...byTable }] of given) {
    if (Number(key) > definition.version) {
      throw new RangeError(
        `${ACTION}: migrations[${key}] is newer than version ${definition.version}. Set version: ${key}`,
      );
    }
    if (key !== String(version) || version === 1) {
      throw new RangeError(
        `${ACTION}: migrations[${key}] is out of sequence. Migrations must be numbered without gaps, start at 2 or later, and end at version ${definition.version}`,
      );
    }
    const renamedTables = new Map(checkedEntries($rename ?? {}));
    const replacedTables: string[] = [];
    const droppedTables: string[] = [];
    for (const [table, convert] of checkedEntries(byTable)) {
      if (convert === undefined) continue;
      const current = names.get(table);
      if (convert === null) {
        const isReplaced = current === null ||
          [...renamedTables.values()].includes(table);
        if (isReplaced) replacedTables.push(table);
        else {
          droppedTables.push(current ?? table);
          names.set(table, current ?? table);
        }
      } else if (typeof current === "string") {
        const step = guardMigration(version, table, convert);
        migrations.set(current, [step, ...migrations.get(current) ?? []]);
      } else if (current === undefined) {
        throw new RangeError(
          `${ACTION}: migrations[${key}].${table} is not a table of the state. To convert plain fields, use ${FIELDS}`,
        );
      }
    }
    undoRenames(names, renamedTables, version);
    steps.set(version--, {
      changes: describeChanges(definition.migrations[key] ?? {}),
      migrateFields: migrateFields ?? undefined,
      replacedTables,
      renamedTables,
      droppedTables,
    });
  }
  return { migrations, steps };
}

function describeChanges(
  { $rename = {}, ...byName }: Definition["migrations"][string],
): string[] {
  return [
    ...Object.entries($rename).map(([from, to]) =>
      `the renaming of ${from} to ${to}`
    ),
    ...Object.entries(byName).flatMap(([name, convert]) =>
      convert === undefined
        ? []
        : `the ${convert === null ? "deletion" : "conversion"} of ${name}`
    ),
  ];
}

/** Changes `names` from those after a migration to those before it. */
function undoRenames(
  names: CurrentNames,
  renames: ReadonlyMap<string, string>,
  version: number,
): void {
  const targets = new Set<string>();
  for (const [from, to] of renames) {
    const current = names.get(to);
    if (current === undefined || renames.has(to) || targets.has(to)) {
      throw new RangeError(
        `${ACTION}: migrations[${version}] renames ${from} to ${to}, but the new name must be a table of the state, and must not appear in another rename of this migration`,
      );
    }
    targets.add(to);
    names.set(from, current).set(to, null);
  }
}

function refuseInput(input: unknown): undefined {
  if (input === undefined) return undefined;
  throw new TypeError(TAKES_NO_INPUT);
}

function refuseEvent(): never {
  throw new TypeError(
    "The machine has no events. Add their schema to its definition as `event`",
  );
}
