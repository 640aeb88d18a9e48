/**
 * The default workload: reads and writes of lists, and a history check that
 * does not use the log.
 *
 * @module
 */
import { isSame } from "../../../../src/util/is_same.ts";
import {
  checkLinearizable,
  type SequentialModel,
  type TimedOperation,
} from "../linearizability.ts";
import type { SimRandom } from "../../../../src/simulator/base/prng.ts";
import { fail } from "../../../../src/simulator/base/violation.ts";
import type {
  HistoryEntry,
  MachineDisk,
  Operation,
  Workload,
} from "../../../../src/simulator/base/workload.ts";
import type { LogIndex } from "../../../../src/core/types.ts";
import type {
  CommittedCommand,
  Schema,
  SnapshotSource,
  StateMachine,
} from "../../../../src/contracts/state_machine.ts";
import { mix32 } from "../../../../src/simulator/base/trace_hash.ts";

export interface RegisterShares {
  readonly keyCount: number;
  readonly readRate: number;
  readonly appendRate: number;
  readonly compareAndSetRate: number;
  /**
   * Maximum length of a command's padding in bytes. Most commands have at most
   * 20 bytes of padding.
   */
  readonly padBytes: number;
  readonly isDurable: boolean;
}

type RegisterHistory = readonly HistoryEntry<
  RegisterCommand,
  RegisterResult,
  RegisterQuery,
  RegisterList
>[];

export function drawRegisterShares(
  random: SimRandom,
  isDurable: boolean,
): RegisterShares {
  return {
    keyCount: random.pick([1, 2, 5]),
    readRate: random.pick([0.2, 0.5]),
    appendRate: random.pick([0, 0.2]),
    compareAndSetRate: random.pick([0, 0.2]),
    padBytes: random.pick([0, 40, 400]),
    isDurable,
  };
}

export function registerWorkload(
  shares: RegisterShares,
): Workload<RegisterCommand, RegisterResult, RegisterQuery, RegisterList> {
  return {
    machine: (disk) => new RegisterMachine(shares.isDurable ? disk : undefined),
    next: (random, serial, seen) => drawOperation(shares, random, serial, seen),
    checkHistory: checkRegisterHistory,
  };
}

function drawOperation(
  shares: RegisterShares,
  random: SimRandom,
  serial: number,
  seen: readonly (RegisterResult | RegisterList)[],
): Operation<RegisterCommand, RegisterQuery> {
  const key = random.below(shares.keyCount);
  const draw = random.float();
  if (draw < shares.readRate) return { type: "query", query: { key } };
  const padBytes = random.chance(0.3)
    ? random.below(shares.padBytes + 1)
    : random.below(Math.min(20, shares.padBytes) + 1);
  const padding = ".".repeat(padBytes);
  const common = { id: serial + 1, key, expect: 0, padding };
  const rest = draw - shares.readRate;
  if (rest < shares.appendRate) {
    return { type: "command", command: { ...common, type: "append" } };
  }
  if (rest < shares.appendRate + shares.compareAndSetRate) {
    const expect = expectation(random, seen);
    return {
      type: "command",
      command: { ...common, expect, type: "compareAndSet" },
    };
  }
  return { type: "command", command: { ...common, type: "put" } };
}

function expectation(
  random: SimRandom,
  seen: readonly (RegisterResult | RegisterList)[],
): number {
  if (seen.length === 0) return 0;
  const known = random.pick(seen);
  return lastId("before" in known ? known.before : known);
}

type KeyInput =
  | { readonly type: "read" }
  | { readonly type: "write"; readonly command: RegisterCommand };

type KeyOperation = TimedOperation<KeyInput, RegisterList>;

const KEY_MODEL: SequentialModel<RegisterList, KeyInput, RegisterList> = {
  initial: [],
  step: (list, input, output) => {
    if (output !== undefined && !isSame(list, output.value)) return undefined;
    return input.type === "read" ? list : nextList(input.command, list);
  },
  key: (list) => list.join(),
};

/**
 * Checks that the operations on each key are linearizable.
 *
 * @throws {Violation} If they are not.
 */
function checkRegisterHistory(history: RegisterHistory): void {
  for (const [key, entries] of byKey(history)) {
    if (checkLinearizable(keyOperations(entries), KEY_MODEL) !== "violated") {
      continue;
    }
    fail(
      "linearizability",
      `The history of key ${key} is not linearizable: no order of its ${entries.length} operations explains all results`,
    );
  }
}

function byKey(history: RegisterHistory): Map<number, RegisterHistory> {
  const keys = new Map<number, RegisterHistory[number][]>();
  for (const entry of history) {
    const { operation } = entry;
    const key = operation.type === "command"
      ? operation.command.key
      : operation.query.key;
    const entries = keys.get(key);
    if (entries === undefined) keys.set(key, [entry]);
    else entries.push(entry);
  }
  return keys;
}

/**
 * Returns the operations that matter for the check. Some writes have an unknown
 * outcome:
 *
 * - If no client has seen the effect of such a write, the write is left out.
 * - Otherwise, the write gets the earliest return time of an operation that saw
 *   its effect. The write must have taken effect before that time.
 *
 * Both rules keep the search small without changing its result.
 */
function keyOperations(entries: RegisterHistory): KeyOperation[] {
  const firstSeen = firstSightings(entries);
  const operations: KeyOperation[] = [];
  for (const { operation, outcome, result, answer, ...at } of entries) {
    const { invokedAt, consistency } = at;
    if (consistency === "stale") continue;
    if (operation.type === "query") {
      if (outcome !== "ok") continue;
      const { returnedAt } = at;
      const input = { type: "read" } as const;
      const output = answer && { value: answer };
      operations.push({ input, output, invokedAt, returnedAt });
      continue;
    }
    const { command } = operation;
    if (outcome === "notAppended") continue;
    const seenAt = firstSeen.get(command.id);
    if (outcome === "unknown" && seenAt === undefined) continue;
    operations.push({
      input: { type: "write", command },
      output: result && { value: result.before },
      invokedAt,
      returnedAt: outcome === "ok" ? at.returnedAt : seenAt ?? Infinity,
    });
  }
  return operations;
}

/**
 * Returns when each write was first seen, by the id of the write. This is the
 * lowest `returnedAt` of all operations that saw the write.
 */
function firstSightings(entries: RegisterHistory): Map<number, number> {
  const firstSeen = new Map<number, number>();
  const note = (id: number, time: number) => {
    if (time < (firstSeen.get(id) ?? Infinity)) firstSeen.set(id, time);
  };
  for (const { operation, outcome, result, answer, returnedAt } of entries) {
    if (outcome === "ok") {
      for (const id of answer ?? result?.before ?? []) note(id, returnedAt);
    }
    if (operation.type === "command" && operation.command.expect !== 0) {
      // A compare-and-swap also depends on the write that it expects. Keep that
      // write even if no client has seen it.
      const { expect } = operation.command;
      if (!firstSeen.has(expect)) firstSeen.set(expect, Infinity);
    }
  }
  return firstSeen;
}

const CHUNK_BYTES = 200;

/** A write. All writes of a run have different ids. */
export interface RegisterCommand {
  /**
   * `put` replaces the whole list with `id`. `append` adds `id` to the end.
   * `compareAndSet` is a `put` that requires `expect` to be the last id.
   */
  readonly type: "put" | "append" | "compareAndSet";
  readonly id: number;
  readonly key: number;
  /** The expected last id for `compareAndSet`; 0 means an empty list. */
  readonly expect: number;
  /** Meaningless text that makes the command larger. */
  readonly padding: string;
}

export interface RegisterQuery {
  readonly key: number;
}

/** The ids in a list, oldest first. */
export type RegisterList = readonly number[];

export interface RegisterResult {
  /** `false` if a `compareAndSet` did not find the expected last id. */
  readonly done: boolean;
  readonly before: RegisterList;
}

const TYPES = ["put", "append", "compareAndSet"] as const;

/**
 * Returns the list after a write. The machine and the model share this
 * function.
 */
export function nextList(
  command: RegisterCommand,
  list: RegisterList,
): RegisterList {
  switch (command.type) {
    case "put":
      return [command.id];
    case "append":
      return [...list, command.id];
    case "compareAndSet":
      return lastId(list) === command.expect ? [command.id] : list;
  }
}

/** The newest id of a list; 0 for an empty list. */
export function lastId(list: RegisterList): number {
  return list[list.length - 1] ?? 0;
}

export interface RegisterState {
  readonly lists: Map<number, RegisterList>;
  /** Digest of all writes so far, in order. */
  checksum: number;
  appliedIndex: LogIndex;
}

export class RegisterMachine
  implements
    StateMachine<RegisterCommand, RegisterResult, RegisterQuery, RegisterList> {
  /** Accepts every value with the fields of a command. */
  readonly command: Schema<RegisterCommand> = { parse: parseRegisterCommand };
  readonly #state: RegisterState;
  readonly #isDurable: boolean;

  /** Creates an empty machine, or one with the state stored on `disk`. */
  constructor(disk?: MachineDisk) {
    const stored = disk?.get("registers");
    this.#isDurable = disk !== undefined;
    this.#state = isState(stored)
      ? stored
      : { lists: new Map(), checksum: 0, appliedIndex: 0 };
    disk?.set("registers", this.#state);
  }

  /** Only defined for a machine with a disk of its own. */
  get appliedIndex(): LogIndex | undefined {
    return this.#isDurable ? this.#state.appliedIndex : undefined;
  }

  apply(
    entries: readonly CommittedCommand<RegisterCommand>[],
  ): RegisterResult[] {
    const results = entries.map(({ command }) => this.#applyOne(command));
    const last = entries[entries.length - 1];
    if (last !== undefined) this.#state.appliedIndex = last.index;
    return results;
  }

  query(query: RegisterQuery): RegisterList {
    return this.#state.lists.get(query.key) ?? [];
  }

  checksum(): number {
    return this.#state.checksum >>> 0;
  }

  /** Captures the state synchronously and streams it in small pieces. */
  snapshot(): SnapshotSource {
    const { appliedIndex, checksum, lists } = this.#state;
    const captured = new TextEncoder().encode(
      JSON.stringify({ appliedIndex, checksum, lists: [...lists] }),
    );
    return {
      async *chunks() {
        for (let at = 0; at < captured.length; at += CHUNK_BYTES) {
          yield await Promise.resolve(captured.slice(at, at + CHUNK_BYTES));
        }
      },
    };
  }

  async restore(chunks: AsyncIterable<Uint8Array>): Promise<void> {
    const decoder = new TextDecoder();
    let text = "";
    for await (const chunk of chunks) {
      text += decoder.decode(chunk, { stream: true });
    }
    const { appliedIndex, checksum, lists } = JSON.parse(text);
    this.#state.lists.clear();
    for (const [key, list] of lists) this.#state.lists.set(key, list);
    this.#state.checksum = checksum;
    this.#state.appliedIndex = appliedIndex;
  }

  #applyOne(command: RegisterCommand): RegisterResult {
    const before = this.query(command);
    const after = nextList(command, before);
    const state = this.#state;
    state.lists.set(command.key, after);
    state.checksum = mix32(mix32(state.checksum, command.key), lastId(after));
    return { done: after !== before, before };
  }
}

function isState(value: unknown): value is RegisterState {
  return typeof value === "object" && value !== null && "lists" in value;
}

/** @throws {TypeError} If `input` is not a register command. */
function parseRegisterCommand(input: unknown): RegisterCommand {
  if (typeof input === "object" && input !== null) {
    const { type, id, key, expect, padding } = input as Record<
      string,
      unknown
    >; // every field is checked below
    const known = TYPES.find((name) => name === type);
    if (
      known !== undefined && isUint32(id) && isUint32(key) &&
      isUint32(expect) && typeof padding === "string"
    ) {
      return { type: known, id, key, expect, padding };
    }
  }
  throw new TypeError("Cannot parse the command: it is not a register command");
}

function isUint32(value: unknown): value is number {
  return Number.isInteger(value) && Number(value) >= 0 &&
    Number(value) < 2 ** 32;
}
