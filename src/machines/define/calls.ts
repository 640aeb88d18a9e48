/**
 * The requests, replies and effects of a defined machine.
 *
 * @module
 */
import { BATCH } from "../../codec/batch.ts";
import { checkSize, MAX_INPUT_VALUES } from "../../codec/value_size.ts";
import { messageOf, RaftError } from "../../contracts/errors.ts";
import {
  HandlerError,
  MAX_CALLER_LENGTH,
  type NamedCall,
  type Reply,
} from "../../contracts/named_calls.ts";
import {
  describeRefusal,
  invalidInput,
  isSchemaBug,
} from "../../contracts/state_machine.ts";
import { clip } from "../../util/clip.ts";
import { describeFound } from "../../util/describe_value.ts";
import { isObject } from "../../util/is_object.ts";
import { type Handler, MAX_NAME_LENGTH } from "./releases/release.ts";
import { publicMessageOf } from "./store/usage_errors.ts";
import { copyValue } from "./store/values.ts";
import { decodeWrite, encodeWrite, type Write } from "./store/writes.ts";

/** What the log contains in place of a command. */
export interface Effect<Outcome = Reply> {
  readonly reply: Outcome;
  readonly writes: readonly Write[];
  readonly events: readonly unknown[];
}

/** The request that fires a timer. Its input is the timer's id. */
export const FIRE = "$fire";
/**
 * The request that records that a timer or task is about to run. Its input is
 * the timer's id.
 */
export const ATTEMPT = "$attempt";
/** The request that records the outcome of a task. Its input is a `Settlement`. */
export const SETTLE = "$settle";
/** The request that adjusts some timers to a clock that has gone back. */
export const REWIND = "$rewind";
/** The request that upgrades the state or rewrites some of its rows. */
export const MIGRATE = "$migrate";
/** The request that deletes expired idempotency keys. */
export const EXPIRE = "$expire";
/** A write without a handler. It is the only request that a refused release executes. */
export const REPAIR = "$repair";

/** Errors are stored in the log, so their code and message are truncated. */
const MAX_ERROR_LENGTH = 10_000;
export const MAX_ERROR_DATA_BYTES = 64 << 10;

/**
 * Checks only the shape of a call. The leader's schema checks the input, so
 * that a transform runs once.
 */
export function parseCall(call: unknown): NamedCall {
  const { caller, idempotencyKey, input, name } = isObject(call) ? call : {};
  if (typeof name !== "string" || name.length > MAX_NAME_LENGTH) {
    throw new TypeError(
      `The call is ${
        describeFound(call)
      }, expected { name, input }. Use member.commands or member.queries`,
    );
  }
  // Omit undefined fields, which would take space on the wire.
  const parsed: { -readonly [Part in keyof NamedCall]: NamedCall[Part] } = {
    name,
    input,
  };
  if (caller !== undefined) {
    parsed.caller = parseText("caller", caller, MAX_CALLER_LENGTH);
  }
  if (idempotencyKey !== undefined) {
    parsed.idempotencyKey = parseText("idempotency key", idempotencyKey);
  }
  return parsed;
}

function parseText(name: string, value: unknown, max = Infinity): string {
  const isText = typeof value === "string" && value !== "";
  if (isText && value.length <= max) return value;
  throw new RaftError(
    "invalidCommand",
    `The ${name} is ${describeFound(value)}, expected ${
      isText ? `at most ${max} characters` : "a non-empty string"
    }`,
  );
}

/**
 * Returns a call as it is sent to the leader. Refuses batches, because the leader
 * trusts the CBOR inside them.
 */
export function parseProposedCall(proposed: unknown): NamedCall {
  const call = parseCall(proposed);
  checkSize(call.input, Infinity, MAX_INPUT_VALUES);
  if (call.name !== BATCH) return call;
  throw new TypeError(
    `The name ${BATCH} is reserved for internal use`,
  );
}

/**
 * @throws {RaftError} `invalidCommand` if the schema refuses the input.
 * A bug in the schema is `machineFailed`, whose message no remote caller sees.
 */
export function parseInput(
  handler: Handler<never>,
  { input, name }: NamedCall,
  problems?: { handlerThrew(name: string, error: unknown): void },
  parse = handler.parse,
): unknown {
  try {
    return parse(input);
  } catch (cause) {
    if (!isSchemaBug(handler.input, cause)) throw invalidInput(name, cause);
    problems?.handlerThrew(name, cause);
    const message = `Cannot call ${name}: ${describeRefusal(cause)}`;
    throw new RaftError("machineFailed", message, { cause });
  }
}

/** Returns the reply for a handler that has thrown, and reports a bug. */
export function toErrorReply(
  thrown: unknown,
  onBug: (error: unknown) => void,
): Reply {
  let bug = thrown;
  if (thrown instanceof HandlerError) {
    try {
      const data = copyValue(
        thrown.data,
        "the error's data",
        MAX_ERROR_DATA_BYTES,
      );
      return {
        error: { ...describeError(thrown), ...data !== undefined && { data } },
      };
    } catch (error) {
      bug = error;
    }
  }
  onBug(bug);
  const error = { ...describeError(bug), isBug: true } as const;
  const publicMessage = clip(publicMessageOf(bug) ?? "", MAX_ERROR_LENGTH);
  return { error: publicMessage ? { ...error, publicMessage } : error };
}

function describeError(
  thrown: unknown,
): Pick<HandlerError, "code" | "message"> {
  const fields = isObject(thrown) ? thrown : {};
  const { code, name, message = messageOf(thrown) } = fields;
  const text = (value: unknown) => clip(messageOf(value), MAX_ERROR_LENGTH);
  return {
    code: typeof code === "number" ? code : text(code ?? name ?? "Error"),
    message: text(message),
  };
}

/** Returns an effect without events. */
export function effectOf<T>(reply: T, writes: Write[] = []): Effect<T> {
  return { reply, writes, events: [] };
}

export function encodeEffect(effect: Effect<unknown>): unknown[] {
  return [effect.reply, effect.writes.map(encodeWrite), effect.events];
}

/** @throws {RaftError} `unsupportedFormat` if another machine wrote the entry. */
export function parseEffect(command: unknown): Effect {
  if (!Array.isArray(command) || command.length !== 3) throwUnsupported();
  const [reply, encoded, events] = command;
  if (!Array.isArray(encoded) || !Array.isArray(events)) throwUnsupported();
  const writes = encoded.map((item) => decodeWrite(item) ?? throwUnsupported());
  return { reply, writes, events };
}

/** Returns the number of calls in an encoded effect. Only a batch has a `load`. */
export function countCalls(effect: unknown): number {
  const reply = Array.isArray(effect) ? effect[0] : undefined;
  const isBatch = reply?.load !== undefined && Array.isArray(reply.value);
  return isBatch ? reply.value.length : 1;
}

function throwUnsupported(): never {
  throw new RaftError(
    "unsupportedFormat",
    "Cannot read the effect: another kind of machine or a later version of Balsa wrote it",
  );
}
