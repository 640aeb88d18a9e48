/**
 * SQLite errors, normalized across runtimes.
 *
 * @module
 */
import { withCallerStack } from "../contracts/errors.ts";
import { brandClass } from "../util/brand.ts";
import { isInstance } from "../util/realm.ts";

export type SqlOutcome = { readonly value: unknown } | {
  readonly error: unknown;
};

/** The primary result codes, in the order of https://sqlite.org/rescode.html. */
const NAMES = `OK ERROR INTERNAL PERM ABORT BUSY LOCKED NOMEM READONLY INTERRUPT
  IOERR CORRUPT NOTFOUND FULL CANTOPEN PROTOCOL EMPTY SCHEMA TOOBIG CONSTRAINT
  MISMATCH MISUSE NOLFS AUTH FORMAT RANGE NOTADB`.split(/\s+/);

/** The result codes that this module reports or handles itself. */
export const SQLITE = {
  error: 1,
  abort: 4,
  readOnly: 8,
  corrupt: 11,
  misuse: 21,
  auth: 23,
  foreignKey: 787,
} as const;

/**
 * SQLite has refused a statement. The call has changed nothing.
 *
 * @example
 * ```ts
 * import { SqlError } from "@balsa/raft/sqlite";
 *
 * function isDuplicate(error: unknown): boolean {
 *   const SQLITE_CONSTRAINT_UNIQUE = 2067;
 *   return error instanceof SqlError && error.errcode === SQLITE_CONSTRAINT_UNIQUE;
 * }
 * ```
 */
export class SqlError extends Error {
  static {
    brandClass(this, "SqlError");
  }

  /** Name of the primary result code, such as `SQLITE_CONSTRAINT`. */
  readonly code: `SQLITE_${string}`;
  /** The extended result code, see https://sqlite.org/rescode.html. */
  readonly errcode: number;

  /** Creates an error with an extended result code. */
  constructor(errcode: number, message: string) {
    super(message);
    this.name = "SqlError";
    this.code = `SQLITE_${NAMES[errcode & 0xff] ?? "ERROR"}`;
    this.errcode = errcode;
  }
}

const MESSAGES = Object.entries({
  IOERR: /^disk I\/O error/,
  CORRUPT: /^database disk image is malformed/,
  FULL: /^database or disk is full/,
  NOTADB: /^file is not a database/,
  CONSTRAINT: /^[A-Z ]*constraint failed/,
});

/** On Deno, an error of `exec` has a message but no result code. */
export function withErrcode(error: unknown): unknown {
  if (!isInstance(error, Error) || "errcode" in error) return error;
  const [name] = MESSAGES.find(([, pattern]) => pattern.test(error.message)) ??
    ["ERROR"];
  return Object.assign(error, { errcode: NAMES.indexOf(name) });
}

/** An outcome that survives a message to another thread, unlike an error's class. */
export type PlainOutcome = SqlOutcome | Pick<SqlError, "errcode" | "message">;

export function toPlain(error: unknown): PlainOutcome {
  if (!(error instanceof SqlError)) return { error };
  return { errcode: error.errcode, message: error.message };
}

export function fromPlain(outcome: PlainOutcome): SqlOutcome {
  if (!("errcode" in outcome)) return outcome;
  return { error: new SqlError(outcome.errcode, outcome.message) };
}

/** Adds the position of the failed statement, if there are several. */
export function withPlace(error: unknown, at: number, count: number): unknown {
  if (!(error instanceof SqlError) || count === 1) return error;
  const place = `statement ${at + 1} of ${count}`;
  return new SqlError(error.errcode, `${error.message} (${place})`);
}

/** An error keeps the stack of the innermost call that it has passed through. */
const traced = new WeakSet<Error>();

/** SQL runs in a queue, so the original stack of its errors omits the caller. */
export async function traceSql<T>(
  call: Promise<T>,
  options: { readonly signal?: AbortSignal | undefined },
): Promise<T> {
  try {
    return await call;
  } catch (thrown) {
    if (!isInstance(thrown, Error) || traced.has(thrown)) throw thrown;
    if (thrown instanceof SqlError) Error.captureStackTrace(thrown);
    const error = withCallerStack(thrown, options?.signal) as Error;
    traced.add(error);
    throw error;
  }
}
