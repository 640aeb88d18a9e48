/**
 * Reports the problems of a defined machine that no caller would notice.
 *
 * @module
 */
import { messageOf } from "../../contracts/errors.ts";
import { logOf } from "../../util/log.ts";
import { noop } from "../../util/tasks.ts";
import { decodeKey } from "./keys.ts";
import type { Release } from "./release.ts";
import { FIELDS, type Store, type Write } from "./store.ts";
import type { MachineWarning } from "./types.ts";

const LARGE_FIELD_BYTES = 8 << 10;
/**
 * Caps distinct reports per handler, because messages may vary with the input.
 */
const MAX_BUGS = 5;

/** Built-in error types, which usually indicate a bug. */
const BUGS = [RangeError, ReferenceError, SyntaxError, TypeError, URIError];

/** Returns true for an error that looks like a bug rather than a refusal. */
export function isBug(error: unknown): error is Error {
  return BUGS.some((kind) => error instanceof kind);
}

/**
 * Reports each problem once. Problems are keyed by identifier, which bounds
 * memory use.
 */
export class Warnings {
  /** Without a listener, warnings go to the member's log. */
  listener: Release["onWarning"];
  readonly #release: Release;
  readonly #machine: object;
  readonly #reported = new Set<string>();
  /** Number of reported bugs per handler name. */
  readonly #bugCounts = new Map<string, number>();

  constructor(release: Release, machine: object) {
    this.#machine = machine;
    this.#release = release;
    this.listener = release.onWarning;
  }

  /** Reports the plain fields that are too large to be rewritten cheaply. */
  checkWrites(writes: readonly Write[]): void {
    for (const [table, key, , value] of writes) {
      if (table !== FIELDS || (value?.length ?? 0) <= LARGE_FIELD_BYTES) {
        continue;
      }
      this.#report(key, {
        code: "largeField",
        message: `state.${
          decodeKey(key)
        } has ${value?.length} bytes, and every change replicates all of them. Keep data that grows in a Table`,
      });
    }
  }

  /** Reports the stored fields and tables that the release does not know. */
  checkDeclared(store: Store): void {
    const { defaults, tables } = this.#release;
    const report = (kind: string, name: string, advice: string) =>
      this.#report(`${kind} ${name}`, {
        code: "undeclaredData",
        message:
          `The group stores the ${kind} ${name}, which this release does not declare as a ${kind}. Its data is kept. ${advice}`,
      });
    for (const [key] of store.tree(FIELDS)?.from("") ?? []) {
      const name = String(decodeKey(key));
      if (defaults.has(name)) continue;
      report(
        "field",
        name,
        `To rename or delete it, or to move it into a table, migrate ${FIELDS}`,
      );
    }
    for (const name of store.names) {
      if (name.startsWith("$") || tables.includes(name)) continue;
      report(
        "table",
        name,
        `To delete it, add the migration { ${name}: null }. To rename it, add { $rename: { ${name}: "newName" } }`,
      );
    }
  }

  /** Reports an error of a handler if it looks like a bug. */
  handlerThrew(name: string, cause: unknown): void {
    if (!isBug(cause)) return;
    const message = `The handler of ${name} failed: ${messageOf(cause)}`;
    const count = this.#bugCounts.get(name) ?? 0;
    if (count === MAX_BUGS) return;
    const isNew = this.#report(message, { code: "handlerBug", message, cause });
    if (isNew) this.#bugCounts.set(name, count + 1);
  }

  timerFailed(name: string, cause: unknown): void {
    const message =
      `A timer of the command ${name} failed and will be retried: ${
        messageOf(cause)
      }`;
    this.#report(name, { code: "timerFailed", message, cause });
  }

  migrationFailed(error: Error): void {
    const { cause, message } = error;
    this.#report("", { code: "migrationFailed", message, cause });
  }

  /** Returns false if the problem was reported before. */
  #report(subject: string, warning: MachineWarning): boolean {
    const key = `${warning.code} ${subject}`;
    if (this.#reported.has(key)) return false;
    this.#reported.add(key);
    const listener = this.listener ?? ((it) => this.#log(it));
    // A listener that throws or rejects must neither fail a command nor end the
    // process.
    new Promise((resolve) => resolve(listener(warning))).catch(noop);
    return true;
  }

  #log({ cause, code, message }: MachineWarning): void {
    const log = logOf(this.#machine);
    const details = { cause, fields: { code } };
    log.write("warn", "machine", `${log.subject}: ${message}`, details);
  }
}
