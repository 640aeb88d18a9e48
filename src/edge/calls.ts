/**
 * The calls from a Worker to a member. They travel as CBOR, because the
 * platform's RPC drops the fields of errors.
 *
 * @module
 */
import { encodeCbor } from "../codec/cbor.ts";
import {
  isRaftError,
  messageOf,
  type ProposalOutcome,
  RaftError,
} from "../contracts/errors.ts";
import type { LogIndex, MemberId } from "../core/types.ts";
import type { SessionProposeOptions } from "../host/calls/session.ts";
import type { ReadOptions } from "../host/options.ts";
import type { AnyGroup } from "../host/raft_group.ts";
import { checkSize, MAX_VALUE_BYTES } from "../codec/value_size.ts";

/** What a client asks for. Each of these can safely be retried on any member. */
export type Operation =
  | {
    readonly type: "propose";
    readonly command: unknown;
    readonly client: string;
    readonly options: Pick<SessionProposeOptions, "sequence" | "afterIndex">;
  }
  | {
    readonly type: "read";
    readonly query: unknown;
    readonly options: Pick<ReadOptions, "consistency" | "minIndex">;
  }
  | { readonly type: "remove"; readonly id: MemberId }
  | { readonly type: "commitIndex" | "status" };

/** One attempt of an operation. */
export type Call = Operation & { readonly timeoutMs: number };

/** The response to a {@linkcode Call}. */
export type CallResult =
  | {
    readonly value: unknown;
    /** The address of the leader, which gets the next call. */
    readonly leader: string | undefined;
  }
  | { readonly error: SentError };

type SentError =
  | Pick<RaftError, "code" | "message" | "outcome" | "leader">
  | { readonly name: string; readonly message: string };

/** Runs a call, and returns the encoded {@linkcode CallResult}. */
export async function serveCall(
  member: AnyGroup,
  call: Call,
): Promise<Uint8Array> {
  try {
    const value = await run(member, call);
    checkSize(value, MAX_VALUE_BYTES);
    const { leader, members } = member.status();
    const address = members.find(({ id }) => id === leader)?.address;
    return encodeCbor({ value, leader: address } satisfies CallResult);
  } catch (error) {
    const hasStopped = member.status().stopped !== null;
    return encodeFailure(hasStopped ? asRetryable(error) : error);
  }
}

async function run(member: AnyGroup, call: Call): Promise<unknown> {
  const { timeoutMs } = call;
  switch (call.type) {
    case "propose":
      return await member.session(call.client).propose(call.command, {
        ...call.options,
        timeoutMs,
      });
    case "read":
      return await member.read(call.query, { ...call.options, timeoutMs });
    case "remove":
      return await member.changeMembership({ remove: [call.id] }, {
        timeoutMs,
      });
    case "commitIndex":
      return await recentCommitIndex(member, timeoutMs);
    case "status":
      await member.barrier({ timeoutMs });
      return member.status();
  }
}

async function recentCommitIndex(
  member: AnyGroup,
  timeoutMs: number,
): Promise<LogIndex> {
  const { quiesced, ready } = member.status();
  // A quiesced member may have fallen behind the group without noticing.
  if (quiesced || !ready) await member.barrier({ timeoutMs });
  return member.status().commitIndex;
}

/**
 * Makes one member's failure retryable, so that the client tries the others.
 */
export function asRetryable(
  error: unknown,
  outcome?: ProposalOutcome,
): unknown {
  // Invalid options would fail on every member.
  if (error instanceof TypeError || error instanceof RangeError) return error;
  const known = isRaftError(error) ? error : undefined;
  return new RaftError(
    known?.retryable ? known.code : "stopped",
    messageOf(error),
    { outcome: outcome ?? known?.outcome },
  );
}

/** Returns the encoded {@linkcode CallResult} for an error. */
export function encodeFailure(thrown: unknown): Uint8Array {
  const message = messageOf(thrown);
  const error: SentError = isRaftError(thrown)
    ? {
      message,
      code: thrown.code,
      outcome: thrown.outcome,
      leader: thrown.leader,
    }
    : { message, name: thrown instanceof Error ? thrown.name : "Error" };
  return encodeCbor({ error } satisfies CallResult);
}

/** Rebuilds the error of a {@linkcode CallResult}. */
export function toError(sent: SentError): Error {
  if ("code" in sent) return new RaftError(sent.code, sent.message, sent);
  const known = [TypeError, RangeError].find(({ name }) => name === sent.name);
  return new (known ?? Error)(sent.message);
}

/** Returns true if a failure of the operation has an `outcome`. */
export function isWrite({ type }: Operation): boolean {
  return type === "propose" || type === "remove";
}
