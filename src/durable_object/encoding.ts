/**
 * The results of calls travel to a Worker as CBOR, because the platform's RPC
 * drops the fields of errors.
 *
 * @module
 */
import { decodeOwnCbor, encodeCbor } from "../codec/cbor.ts";
import { checkSize, MAX_VALUE_BYTES } from "../codec/value_size.ts";
import {
  type ErrorData,
  fromErrorData,
  isRaftError,
  messageOf,
  toErrorData,
} from "../contracts/errors.ts";
import type { AnyGroup } from "../host/raft_group.ts";
import { type Call, runCall } from "../rpc/server/calls.ts";
import type { Answer } from "../rpc/client/failover.ts";
import { isInstance } from "../util/realm.ts";

type SentError = ErrorData | Pick<Error, "message" | "name">;

/** Runs a call, and returns the encoded {@linkcode Answer}. */
export async function serveCall(
  member: AnyGroup,
  call: Call,
): Promise<Uint8Array> {
  try {
    const value = await runCall(member, call);
    checkSize(value, MAX_VALUE_BYTES);
    const { leader, members } = member.status();
    const address = members.find(({ id }) => id === leader)?.address;
    return encodeCbor({ value, leader: address } satisfies Answer<unknown>);
  } catch (error) {
    return encodeFailure(error);
  }
}

/** Returns the encoded {@linkcode Answer} for an error. */
export function encodeFailure(thrown: unknown): Uint8Array {
  const message = messageOf(thrown);
  const error: SentError = isRaftError(thrown)
    ? toErrorData(thrown)
    : { message, name: isInstance(thrown, Error) ? thrown.name : "Error" };
  return encodeCbor({ error });
}

export function decodeAnswer<T>(encoded: Uint8Array): Answer<T> {
  const sent = decodeOwnCbor(encoded) as { value: T } | { error: SentError }; // from `serveCall`
  return "error" in sent ? { error: toError(sent.error) } : sent;
}

function toError(sent: SentError): Error {
  if ("code" in sent) return fromErrorData(sent);
  const known = [TypeError, RangeError].find(({ name }) => name === sent.name);
  return new (known ?? Error)(sent.message);
}
