/**
 * Encodes the input of a call when the call is made, so that retries are identical.
 * It accepts and refuses the same inputs as a member.
 *
 * @module
 */
import { encodeRequest } from "../../codec/client_cbor.ts";
import { toCommandError } from "../../codec/command_errors.ts";
import {
  checkInput,
  checkSize,
  MAX_INPUT_VALUES,
  MAX_VALUE_BYTES,
} from "../../codec/value_size.ts";
import { RaftError } from "../../contracts/errors.ts";
import type { NamedCall } from "../../contracts/named_calls.ts";
import { formatExcess } from "../../util/format_bytes.ts";
import type { SentCall } from "../protocol.ts";

export interface EncodedCall {
  readonly sent: SentCall;
  /** An upper bound of its bytes in a request. */
  readonly length: number;
}

/** Where the input of a command is in a log entry. */
const INPUT_PATH = [0, "input"];
/** Covers the names and lengths of a call's fields, including the `seen` of a live query. */
const FIELD_BYTES = 64;

/** @throws {RaftError} `invalidCommand` or `tooLarge` */
export function encodeCommand(call: NamedCall): EncodedCall {
  let bytes: number;
  try {
    bytes = checkSize(call.input, Infinity, MAX_INPUT_VALUES);
    // Only the member knows its `maxEntryBytes`.
    if (bytes <= MAX_VALUE_BYTES) {
      return withInput(call, encodeRequest(call.input, INPUT_PATH));
    }
  } catch (cause) {
    throw toCommandError(cause);
  }
  const excess = formatExcess(bytes, MAX_VALUE_BYTES);
  throw new RaftError(
    "tooLarge",
    `Cannot call ${call.name}: its input has at least ${excess} for a client, whatever maxEntryBytes is`,
    { outcome: "notAppended" },
  );
}

/** @throws {RaftError} `invalidCommand` or `tooLarge` */
export function encodeQuery(call: NamedCall): EncodedCall {
  const input = checkInput(call, MAX_VALUE_BYTES, encodeRequest) as Uint8Array;
  return withInput(call, input);
}

function withInput(call: NamedCall, input: Uint8Array): EncodedCall {
  const sent = { ...call, input: call.input === undefined ? undefined : input };
  const { idempotencyKey = "", name } = call;
  const length = input.length + 3 * (name + idempotencyKey).length +
    FIELD_BYTES;
  return { sent, length };
}
