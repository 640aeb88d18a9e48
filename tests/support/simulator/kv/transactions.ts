/**
 * Checks that transactions, writes and reads of several keys are linearizable.
 * The check only uses what clients have seen.
 *
 * @module
 */
import {
  checkLinearizable,
  type Linearizability,
  type SequentialModel,
  type TimedOperation,
} from "../linearizability.ts";
import type {
  KvAnswer,
  KvCommand,
  KvItem,
  KvOperation,
  KvQuery,
  KvResult,
  KvRevision,
} from "../../../../src/machines/kv/mod.ts";
import type { KvHistory } from "./locks.ts";
import { PAST_KEY, PLAIN_PREFIX } from "./operations.ts";

/** The value of a key as text, and the revision that wrote it. */
interface Value {
  readonly revision: number;
  readonly value: string;
}

/** The store at one revision. */
interface State {
  readonly revision: number;
  readonly values: ReadonlyMap<string, Value>;
}

type Input =
  | {
    readonly type: "command";
    readonly command: KvCommand;
    /**
     * The revision that the command created. Set only if the client does not
     * know the result of the command.
     */
    readonly revision?: number | undefined;
  }
  | { readonly type: "query"; readonly query: KvQuery }
  /** A write that changes only keys outside of the model. */
  | { readonly type: "other"; readonly revision: number };

const decoder = new TextDecoder();

const MODEL: SequentialModel<State, Input, string> = {
  initial: { revision: 0, values: new Map() },
  step: (state, input, output) => {
    const { result, next } = stepOf(state, input);
    const isRight = output === undefined || output.value === result;
    const revision = "revision" in input ? input.revision : undefined;
    return isRight && (revision ?? next.revision) === next.revision
      ? next
      : undefined;
  },
  // No two commands create the same revision, so it identifies the state.
  key: ({ revision }) => `${revision}`,
};

/**
 * Checks a history.
 *
 * @param revisions All changes, as a client has watched them. They tell which
 * commands with an unknown outcome were applied.
 */
export function checkTransactions(
  history: KvHistory,
  revisions: readonly KvRevision[],
): Linearizability {
  const free = new Map(
    revisions.map((one) => [one.revision, writtenBy(one)]),
  );
  const operations: TimedOperation<Input, string>[] = [];
  const unknown = new Map<string, KvHistory[number]>();
  for (const entry of history) {
    const { answer, invokedAt, operation, outcome, result, returnedAt } = entry;
    if (!isModelled(entry)) continue;
    if (outcome === "unknown" && operation.type === "command") {
      unknown.set(valueOf(operation.command), entry);
    }
    const output = result ?? answer;
    if (output === undefined) continue;
    if (output.type === "put" || output.type === "txn" && output.succeeded) {
      free.delete(output.revision);
    }
    operations.push({
      input: operation,
      output: { value: describe(output) },
      invokedAt,
      returnedAt,
    });
  }
  for (const [revision, value] of free) {
    const entry = value === undefined ? undefined : unknown.get(value);
    if (value !== undefined && entry === undefined) {
      throw new Error(
        `No client has written ${value} at revision ${revision}, or it was written twice`,
      );
    }
    if (value !== undefined) unknown.delete(value);
    const { invokedAt = 0, operation } = entry ?? {};
    const input: Input = operation?.type === "command"
      ? { ...operation, revision }
      : { type: "other", revision };
    const output = undefined;
    operations.push({ input, output, invokedAt, returnedAt: Infinity });
  }
  return checkLinearizable(operations, MODEL);
}

function isModelled({ consistency, operation }: KvHistory[number]): boolean {
  if (operation.type === "query") {
    const { type } = operation.query;
    return consistency !== "stale" && (type === "get" || type === "list");
  }
  const { command } = operation;
  if (command.type === "txn") {
    return !command.then?.some((one) => "key" in one && one.key === PAST_KEY);
  }
  return command.type === "put" && command.lease === undefined;
}

/** Returns the value that a revision has written to the keys of the model. */
function writtenBy({ changes }: KvRevision): string | undefined {
  for (const change of changes) {
    if (change.type === "put" && change.item.key.startsWith(PLAIN_PREFIX)) {
      return decoder.decode(change.item.value);
    }
  }
  return undefined;
}

/** Returns the value that a command writes. It identifies the command. */
function valueOf(command: KvCommand): string {
  const puts = command.type === "txn" ? command.then ?? [] : [command];
  for (const put of puts) {
    if (put.type === "put") return decoder.decode(put.value);
  }
  return "";
}

/** Returns the next state, and the result as text. */
function stepOf(state: State, input: Input): { result: string; next: State } {
  if (input.type === "other") {
    return { result: "", next: { ...state, revision: state.revision + 1 } };
  }
  if (input.type === "query") {
    const { query } = input;
    const result = query.type === "get"
      ? tellValue(state.values.get(query.key))
      : `${state.revision}: ${
        [...state.values].sort(([left], [right]) => left < right ? -1 : 1)
          .map(([key, value]) => `${key}=${tellValue(value)}`).join()
      }`;
    return { result, next: state };
  }
  const { command } = input;
  if (command.type !== "txn") {
    const { next } = run(state, [command as KvOperation]);
    return { result: `${next.revision}`, next };
  }
  const succeeded = (command.if ?? []).every((condition) => {
    if ("field" in condition) throw notModelled("comparison");
    const found = state.values.get(condition.key);
    const { exists, revision, value } = condition;
    if (exists !== undefined) return exists === (found !== undefined);
    if (revision !== undefined) return revision === found?.revision;
    return value !== undefined && decoder.decode(value) === found?.value;
  });
  const { next, results } = run(
    state,
    (succeeded ? command.then : command.else) ?? [],
  );
  return { result: `${next.revision} ${succeeded} ${results.join()}`, next };
}

function run(
  { revision, values: before }: State,
  operations: readonly KvOperation[],
): { next: State; results: string[] } {
  const values = new Map(before);
  let last = revision;
  const results = operations.map((operation) => {
    if (operation.type === "txn") throw notModelled(operation.type);
    const { key } = operation;
    if (operation.type === "get") return tellValue(values.get(key));
    if (operation.type === "delete") {
      const isThere = values.delete(key);
      if (isThere) last = revision + 1;
      return `${isThere}`;
    }
    if (operation.type !== "put") throw notModelled(operation.type);
    last = revision + 1;
    const value = decoder.decode(operation.value);
    values.set(key, { revision: last, value });
    return `${last}`;
  });
  return { next: { revision: last, values }, results };
}

function notModelled(what: string): Error {
  return new Error(`The model has no ${what}`);
}

/** Describes a result or an answer in the same way as {@linkcode stepOf}. */
function describe(output: KvResult | KvAnswer): string {
  switch (output.type) {
    case "get":
      return tellItem(output.item);
    case "list":
      return `${output.revision}: ${
        output.items.filter(({ key }) => key.startsWith(PLAIN_PREFIX))
          .map((item) => `${item.key}=${tellItem(item)}`).join()
      }`;
    case "put":
      return `${output.revision}`;
    case "txn": {
      const results = output.results.map((result) => {
        if (result.type === "get") return tellItem(result.item);
        if (result.type === "put") return `${result.revision}`;
        if (result.type === "delete") return `${result.deleted}`;
        throw notModelled(result.type);
      });
      return `${output.revision} ${output.succeeded} ${results.join()}`;
    }
    default:
      return output.type;
  }
}

function tellItem(item: KvItem | null): string {
  return item === null
    ? "none"
    : tellValue({ ...item, value: decoder.decode(item.value) });
}

function tellValue(found: Value | undefined): string {
  return found === undefined ? "none" : `${found.value}@${found.revision}`;
}
