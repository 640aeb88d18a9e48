/**
 * The calls from a client to a member, independent of their encoding.
 *
 * @module
 */
import {
  copyError,
  isRaftError,
  messageOf,
  type ProposalOutcome,
  RaftError,
} from "../../contracts/errors.ts";
import type { NamedCall } from "../../contracts/named_calls.ts";
import type { LogIndex, MemberId } from "../../core/types.ts";
import type { SessionProposeOptions } from "../../host/writes/session.ts";
import type { RpcGroup } from "../../host/access.ts";
import type { ReadOptions, WaitOptions } from "../../host/options.ts";
import type { AnyGroup } from "../../host/raft_group.ts";
import { isInstance } from "../../util/realm.ts";

/** What a client asks for. All but `command` are safe to retry anywhere. */
export type RpcOperation =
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
  /** A named call without a session. Only its idempotency key deduplicates it. */
  | { readonly type: "command"; readonly command: NamedCall }
  /** Named calls with a session of their own. See `LocalGroup.commandsOnce`. */
  | {
    readonly type: "commands";
    readonly calls: readonly NamedCall[];
    readonly client: string;
    readonly afterIndex: LogIndex;
  }
  | { readonly type: "commitIndex" }
  | { readonly type: "status" };

/** One attempt of an operation. */
export type Call = RpcOperation & { readonly timeoutMs: number };

/** Runs a call that is already authorized, and returns its value. */
export async function runCall(
  member: AnyGroup,
  call: RpcOperation & WaitOptions,
): Promise<unknown> {
  try {
    return await run(member, call);
  } catch (error) {
    throw toRemoteError(member, error);
  }
}

async function run(
  member: AnyGroup,
  call: RpcOperation & WaitOptions,
): Promise<unknown> {
  const wait = { signal: call.signal, timeoutMs: call.timeoutMs };
  switch (call.type) {
    case "propose":
      return await member.session(call.client).propose(call.command, {
        ...call.options,
        ...wait,
      });
    case "command":
      return await (member as RpcGroup).command(call.command, wait);
    case "commands":
      return await (member as RpcGroup).commandsOnce(call.calls, call);
    case "read":
      return await member.read(call.query, { ...call.options, ...wait });
    case "remove":
      return await member.changeMembership({ remove: [call.id] }, wait);
    case "commitIndex": {
      const { behind, quiesced, ready } = member.status();
      // A quiesced member may have fallen behind the group without noticing.
      if (quiesced || behind || !ready) await member.barrier(wait);
      return member.status().commitIndex;
    }
    case "status":
      await member.barrier(wait);
      return member.status();
  }
}

/** Makes an error retryable if it is due to the condition of this member. */
export function toRemoteError<E>(member: AnyGroup, error: E): E | RaftError {
  return member.status().stopped === null ? error : asRetryable(error);
}

/**
 * Makes one member's failure retryable, so that the client tries the others.
 */
export function asRetryable<E>(
  error: E,
  outcome?: ProposalOutcome,
): E | RaftError {
  // Invalid options would fail on every member.
  if (isInstance(error, TypeError) || isInstance(error, RangeError)) {
    return error;
  }
  if (!isRaftError(error)) {
    return new RaftError("stopped", messageOf(error), { outcome });
  }
  const code = error.retryable ? error.code : "stopped";
  return copyError(error, { code, outcome: outcome ?? error.outcome });
}

/** Returns true if a failure of the operation has an `outcome`. */
export function isWrite({ type }: RpcOperation): boolean {
  return type !== "read" && type !== "commitIndex" && type !== "status";
}
