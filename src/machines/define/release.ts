/**
 * Validates and normalizes a machine definition.
 *
 * @module
 */
import * as z from "zod/mini";
import { callback, parseOptions, wholeNumber } from "../../codec/options.ts";
import { type Schema, toParser } from "../../contracts/state_machine.ts";
import { copyBytes } from "../../util/bytes.ts";
import { isObject } from "../../util/is_object.ts";
import { describeFound } from "../../util/describe_value.ts";
import { withoutPromise } from "./state_view.ts";
import { FIELDS } from "./store.ts";
import { Table } from "./table.ts";
import type { RowMigration } from "./transaction.ts";
import type { MachineWarning } from "./types.ts";
import { encodeBriefly } from "./values.ts";
import { MAX_VALUE_BYTES } from "../../codec/value_size.ts";

/** A command or a query. */
export interface Handler<Context> {
  /** Returns the input for `run`, or throws. */
  readonly parse: (input: unknown) => unknown;
  readonly run: (state: object, input: unknown, context: Context) => unknown;
}

/** The eager part of a migration. Rows are converted lazily. */
export interface VersionStep {
  readonly migrateFields:
    | ((fields: object, tables: object) => unknown)
    | undefined;
  readonly droppedTables: readonly string[];
}

/** A validated definition. */
export interface Release {
  readonly version: number;
  /** The encoded initial value of each plain field. */
  readonly defaults: ReadonlyMap<string, Uint8Array>;
  readonly tables: readonly string[];
  readonly commands: ReadonlyMap<string, Handler<object>>;
  readonly queries: ReadonlyMap<string, Handler<{ readonly cursor: string }>>;
  readonly parseEvent: (event: unknown) => unknown;
  /** Keyed by consecutive versions, ending at `version`. */
  readonly steps: ReadonlyMap<number, VersionStep>;
  /** By table, in ascending order. */
  readonly migrations: ReadonlyMap<string, readonly RowMigration[]>;
  readonly onWarning: ((warning: MachineWarning) => void) | undefined;
}

/** Longest name of a command, query, field or table. */
export const MAX_NAME_LENGTH = 200;

const ACTION = "Cannot define a machine";

const SCHEMA = z.custom<Schema<unknown>>(
  (value) => isObject(value) && ("parse" in value || "~standard" in value),
  {
    error: "a Standard Schema or an object with a method parse",
    params: { isTypeError: true },
  },
);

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
const HANDLER = z.strictObject({ input: z.optional(SCHEMA), run: RUN }, {
  error: "an object such as { input, run }",
});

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
  event: z.optional(SCHEMA),
  version: z._default(wholeNumber(), 1),
  migrations: z._default(
    byName(
      byName(
        z.nullish(synchronous<(old: unknown, more: unknown) => unknown>()),
      ),
    ),
    {},
  ),
  onWarning: z.optional(callback<Release["onWarning"]>()),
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
  const { event, onWarning, version } = definition;
  const defaults = new Map<string, Uint8Array>();
  const tables: string[] = [];
  for (const [name, value] of checkedEntries(definition.state)) {
    if (value instanceof Table) tables.push(name);
    else {
      defaults.set(
        name,
        copyBytes(encodeBriefly(value, () => `state.${name}`, MAX_VALUE_BYTES)),
      );
    }
  }
  return {
    version,
    defaults,
    tables,
    commands: parseHandlers(definition.commands),
    queries: parseHandlers(definition.queries),
    parseEvent: event === undefined ? refuseEvent : toParser(event),
    ...parseMigrations(definition, tables),
    onWarning,
  };
}

/** Like `Object.entries`, but validates the user-chosen names. */
function checkedEntries<T>(parts: Readonly<Record<string, T>>): [string, T][] {
  for (const name of Object.keys(parts)) {
    if (name.startsWith("$") || name.length > MAX_NAME_LENGTH) {
      throw new RangeError(
        `${ACTION}: it has the name "${name}", expected at most ${MAX_NAME_LENGTH} characters and no "$" at the start`,
      );
    }
  }
  return Object.entries(parts);
}

function parseHandlers(
  handlers: Definition["commands"],
): Map<string, Handler<object>> {
  return new Map(
    checkedEntries(handlers).map(([name, { input, run }]) => [name, {
      parse: input === undefined ? refuseInput : toParser(input),
      run,
    }]),
  );
}

function parseMigrations(
  definition: Definition,
  tables: readonly string[],
): Pick<Release, "migrations" | "steps"> {
  const steps = new Map<number, VersionStep>();
  const migrations = new Map<string, RowMigration[]>();
  // Go newest first, because a later version may drop a migrated table.
  const known = new Set(tables);
  let version = definition.version;
  const given = Object.entries(definition.migrations).reverse();
  for (const [key, { [FIELDS]: migrateFields, ...byTable }] of given) {
    if (Number(key) > definition.version) {
      throw new RangeError(
        `${ACTION}: it has migrations[${key}] and version ${definition.version}. Set version: ${key}`,
      );
    }
    if (key !== String(version) || version === 1) {
      throw new RangeError(
        `${ACTION}: it has migrations[${key}] and version ${definition.version}, expected migrations without gaps that start at 2 or later and end at the version`,
      );
    }
    const droppedTables: string[] = [];
    for (const [table, convert] of checkedEntries(byTable)) {
      if (convert === undefined) continue;
      if (convert === null) {
        droppedTables.push(table);
        known.add(table);
      } else if (known.has(table)) {
        const step = rowMigration(version, table, convert);
        migrations.set(table, [step, ...migrations.get(table) ?? []]);
      } else {
        throw new RangeError(
          `${ACTION}: migrations[${key}].${table} names no table. To convert plain fields, use ${FIELDS}`,
        );
      }
    }
    steps.set(version--, {
      migrateFields: migrateFields ?? undefined,
      droppedTables,
    });
  }
  return { migrations, steps };
}

function rowMigration(
  version: number,
  table: string,
  convert: RowMigration["migrate"],
): RowMigration {
  return {
    version,
    migrate(row, key) {
      const migrated = withoutPromise(convert(row, key));
      // A forgotten `return` would erase every row.
      if (migrated !== undefined || row === undefined) return migrated;
      throw new TypeError(
        `The function migrations[${version}].${table} returned undefined, expected the new row`,
      );
    },
  };
}

function refuseInput(input: unknown): undefined {
  if (input === undefined) return undefined;
  throw new TypeError(
    `The input is ${
      describeFound(input)
    }, but the handler has no input schema. Options are the second argument`,
  );
}

function refuseEvent(): never {
  throw new TypeError(
    "The machine has no events. Add their schema to its definition as `event`",
  );
}
