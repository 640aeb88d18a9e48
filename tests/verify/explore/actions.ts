/**
 * The events that can happen to a member.
 *
 * @module
 */
import type { Entry, MemberId, Message } from "../../../src/core/mod.ts";

/** An event that happens to one member. */
export type Input =
  /** The election timeout of the member expires. */
  | { readonly type: "campaign" }
  /** The member is leader and sends heartbeats. */
  | { readonly type: "heartbeat" }
  /** The member is leader and receives a command to propose. */
  | { readonly type: "propose" }
  /** The member is leader and proposes the scenario's membership change. */
  | { readonly type: "change" }
  /** The oldest pending write of the member becomes durable. */
  | { readonly type: "persist" }
  /** The member crashes, loses all pending writes, and restarts. */
  | { readonly type: "crash" }
  /** The member receives a message. */
  | { readonly type: "deliver"; readonly message: Message };

/** An input for one member. */
export interface Action {
  readonly id: MemberId;
  readonly input: Input;
  /**
   * With `stalls`, the disk does not complete the writes of this input. See
   * `Member.perform`.
   */
  readonly disk: "works" | "stalls";
}

/** Inputs without a message. */
export type PlainInput = Exclude<Input, { type: "deliver" }>;

/** All inputs without a message. `LocalStates` identifies them by index. */
export const PLAIN_INPUTS: readonly PlainInput[] = [
  { type: "campaign" },
  { type: "heartbeat" },
  { type: "propose" },
  { type: "change" },
  { type: "persist" },
  { type: "crash" },
];

/**
 * Returns an action as text, for example `2 deliver appendEntries 1->2 term 1
 * …`.
 */
export function describeAction({ id, input, disk }: Action): string {
  const what = input.type === "deliver"
    ? `deliver ${describeMessage(input.message)}`
    : input.type;
  return `${id} ${what}${disk === "stalls" ? " (its disk stalls)" : ""}`;
}

function describeMessage(message: Message): string {
  const { type, from, to, term, ...fields } = message;
  const words = Object.entries(fields).map(([name, value]) =>
    name === "entries" && message.type === "appendEntries"
      ? `entries=[${message.entries.map(describeEntry).join(" ")}]`
      : `${name}=${JSON.stringify(value)}`
  );
  return `${type} ${from}->${to} term ${term} ${words.join(" ")}`;
}

/**
 * Returns the term, the type and the content of an entry as text, without the
 * index. Used for output and for keys.
 */
export function describeEntry(entry: Entry): string {
  switch (entry.type) {
    case "command":
      return `${entry.term}:${entry.data.join(".")}`;
    case "noop":
    case "omitted":
      return `${entry.term}:${entry.type}`;
    case "confChange":
      return `${entry.term}:${
        entry.change.steps.map(({ type, id }) => type + id).join("+")
      }(${entry.change.transition})`;
    default: {
      const unreachable: never = entry;
      return unreachable;
    }
  }
}

/** Returns actions as lines of JSON, for `--replay`. */
export function writeActions(actions: readonly Action[]): string {
  return actions.map((action) => `${JSON.stringify(action, replacer)}\n`)
    .join("");
}

/**
 * Parses the output of {@linkcode writeActions}.
 *
 * @throws {SyntaxError} If a line is not valid JSON.
 */
export function readActions(text: string): Action[] {
  return text.split("\n").filter((line) => line.trim() !== "")
    .map((line): Action => JSON.parse(line, reviver));
}

function replacer(_: string, value: unknown): unknown {
  return value instanceof Uint8Array ? { bytes: [...value] } : value;
}

function reviver(_: string, value: unknown): unknown {
  return typeof value === "object" && value !== null && "bytes" in value &&
      Array.isArray(value.bytes)
    ? Uint8Array.from(value.bytes)
    : value;
}
