/**
 * Runs a caller's membership change against a configuration that is current.
 *
 * @module
 */
import { isRaftError, traceCall } from "../../contracts/errors.ts";
import type { ForwardableWait } from "../calls/pending_call.ts";
import {
  type Admission,
  admittedId,
  retryWhileBusy,
  unusedId,
} from "../membership/admission.ts";
import { refusal, unconfirmedError } from "../membership/membership_change.ts";
import type { Member } from "./member.ts";

/**
 * Runs a membership change after a read barrier, because it is validated
 * against the local configuration. Even a leader needs the barrier, since it
 * may have been deposed.
 */
export async function changeAfterBarrier<T, C, R, Q, A>(
  member: Member<C, R, Q, A>,
  wait: ForwardableWait,
  change: (wait: ForwardableWait) => Promise<T>,
): Promise<T> {
  const { conf, id, role } = member.core;
  // A witness cannot confirm that its configuration is the newest one.
  const forward = wait.forward && !conf.witnesses.includes(id);
  if (role === "leader" || forward) {
    try {
      await member.reads.barrier(wait);
    } catch (error) {
      // The caller gets the reason of the signal, which may be a `RaftError`.
      wait.signal?.throwIfAborted();
      throw isRaftError(error) ? unconfirmedError(error) : error;
    }
    member.assertRunning("notAppended");
  } else {
    // Wake up, or a quiesced follower would keep redirecting to a dead
    // leader.
    member.context.inTurn(() => member.core.wake());
  }
  return await traceCall(change({ ...wait, forward }), wait);
}

/** Adds the server at `address` as a staging member, with an unused id. */
export async function admitNewcomer<C, R, Q, A>(
  member: Member<C, R, Q, A>,
  address: string,
  wait: ForwardableWait,
): Promise<Admission> {
  return await retryWhileBusy(member.context.clock, wait, () => {
    member.assertRunning("notAppended");
    return changeAfterBarrier(member, wait, async (forwardable) => {
      const { core: { leader, role }, memberships } = member;
      // The configuration of this member may be out of date.
      if (role !== "leader" && !forwardable.forward) {
        throw refusal("notLeader", { leader, outcome: "notAppended" });
      }
      const status = member.status();
      const admitted = admittedId(status, address);
      const id = admitted ?? unusedId(status);
      const change = { add: [{ id, address, role: "staging" }] } as const;
      const expect = status.conf.version;
      const { conf } = admitted === undefined
        ? await memberships.request(change, { expect }, forwardable)
        : status;
      return { id, members: conf.addresses, version: conf.version };
    });
  });
}
