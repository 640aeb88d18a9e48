/**
 * What the users of a catalog may rely on.
 *
 * @module
 */
import type { GroupId } from "../../../../../src/core/types.ts";
import { fail } from "../../../../../src/simulator/base/violation.ts";
import {
  checkLinearizable,
  type SequentialModel,
  type TimedOperation,
} from "../../linearizability.ts";

/** The calls of a catalog that concern one name. */
export type NameCall =
  | "create"
  | "createIfMissing"
  | "delete"
  | "forceDelete"
  | "open";

/**
 * The group that a call has returned. `true` if a deletion has found a group or a
 * creation was refused, and `false` if there was no group.
 */
export type NameResult = GroupId | boolean;

/** The group that has a name. `true` if no call has returned it yet. */
interface NameState {
  readonly group: NameResult;
  /** The number of the newest group that a call has returned. */
  readonly newest: GroupId;
}

const NAME_MODEL: SequentialModel<NameState, NameCall, NameResult> = {
  initial: { group: false, newest: 0 },
  key: ({ group, newest }) => `${group} ${newest}`,
  step(state, call, output) {
    const exists = state.group !== false;
    const { value } = output ?? {};
    // A forced deletion also succeeds if it finishes an earlier one.
    if (call === "forceDelete" && value !== false) {
      return { ...state, group: false };
    }
    if (call === "delete" || call === "forceDelete") {
      return (value ?? exists) === exists
        ? { ...state, group: false }
        : undefined;
    }
    if (typeof value === "boolean") return value === exists ? state : undefined;
    if (value === undefined) return exists ? state : { ...state, group: true };
    if (call === (exists ? "create" : "open")) return undefined;
    if (typeof state.group === "number") {
      return state.group === value ? state : undefined;
    }
    return value > state.newest ? { group: value, newest: value } : undefined;
  },
};

/** What is known about a group that was handed to a program. */
interface Known {
  readonly name: string;
  /** The keys of the acknowledged writes. */
  readonly keys: string[];
  readonly startedAt: number;
  /** When its deletion was acknowledged, or its name got another group. */
  endedAt: number;
}

export class NameChecks {
  readonly #histories = new Map<
    string,
    TimedOperation<NameCall, NameResult>[]
  >();
  readonly #groups = new Map<GroupId, Known>();

  record(name: string, operation: TimedOperation<NameCall, NameResult>): void {
    this.#histories.set(name, [...this.#histories.get(name) ?? [], operation]);
    const { input, invokedAt, output, returnedAt } = operation;
    const isDeletion = input === "delete" || input === "forceDelete";
    if (!isDeletion || output?.value !== true) return;
    this.#end(name, returnedAt, (_, known) => known.startedAt < invokedAt);
  }

  /** Called when a host hands a group to its program. */
  started(name: string, group: GroupId, now: number): void {
    const known = this.#groups.get(group) ??
      { name, keys: [], startedAt: now, endedAt: Infinity };
    if (known.name !== name) {
      fail("catalog", `Group ${group} is both "${known.name}" and "${name}"`);
    }
    this.#groups.set(group, known);
    this.#end(name, now, (other) => other < group);
  }

  hasStarted(group: GroupId): boolean {
    return this.#groups.has(group);
  }

  /** Returns the keys that a read of a group must find if it begins now. */
  keysOf(group: GroupId): readonly string[] {
    return [...this.#groups.get(group)?.keys ?? []];
  }

  /** Called for each acknowledged write. */
  wrote(group: GroupId, key: string, invokedAt: number): void {
    const known = this.#groups.get(group);
    if (known === undefined) fail("catalog", `Group ${group} never started`);
    known.keys.push(key);
    const { endedAt, name } = known;
    if (invokedAt <= endedAt) return;
    fail(
      "catalog",
      `Group ${group} has acknowledged a write of ${invokedAt} ms, but "${name}" was deleted or had another group at ${endedAt} ms`,
    );
  }

  checkHistories(): void {
    for (const [name, history] of this.#histories) {
      if (checkLinearizable(history, NAME_MODEL) !== "violated") continue;
      fail(
        "linearizability",
        `The calls for the name "${name}" have no valid order: ${
          JSON.stringify(history)
        }`,
      );
    }
  }

  #end(
    name: string,
    now: number,
    isOver: (group: GroupId, known: Known) => boolean,
  ): void {
    for (const [group, known] of this.#groups) {
      if (known.name !== name || !isOver(group, known)) continue;
      known.endedAt = Math.min(known.endedAt, now);
    }
  }
}
