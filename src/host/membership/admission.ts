/**
 * Adds servers to a group, and chooses their ids.
 *
 * @module
 */
import * as z from "zod/mini";
import type { MemberAddress, MemberId } from "../../core/types.ts";
import { isRaftError, RaftError } from "../../contracts/errors.ts";
import type { GroupStatus } from "../../contracts/status.ts";
import type { Clock } from "../../util/clock.ts";
import type { Wait } from "../calls/pending_call.ts";
import { sleep } from "../../util/timers.ts";
import { HOST_ADDRESS } from "../settings.ts";

/** Milliseconds between two attempts while another change is in progress. */
const RETRY_MS = 50;

/** A server that wants to join a group. */
export interface Newcomer {
  /** The address at which other hosts will reach the server. */
  readonly address: string;
}

export const NEWCOMER: z.ZodMiniObject<
  Record<keyof Newcomer, typeof HOST_ADDRESS>
> = z.strictObject({
  address: HOST_ADDRESS,
});

/** The id of a newly admitted member, and the group's membership. */
export interface Admission {
  /** Id of the new member. */
  readonly id: MemberId;
  /** All members of the group. */
  readonly members: readonly MemberAddress[];
  /** Version of the configuration. */
  readonly version: number;
}

/**
 * Retries `attempt` while another membership change is in progress.
 *
 * @throws {RaftError} `changePending` if there is no time for another attempt.
 */
export async function retryWhileBusy<T>(
  clock: Clock,
  { deadline, signal }: Wait,
  attempt: () => Promise<T>,
): Promise<T> {
  for (;;) {
    try {
      return await attempt();
    } catch (error) {
      const isBusy = isRaftError(error, "changePending") ||
        isRaftError(error, "conflict");
      if (!isBusy) throw error;
      if (clock.now() + RETRY_MS >= deadline) {
        const { leader, outcome } = error;
        throw new RaftError(
          "changePending",
          "Cannot admit a member: other membership changes were still in progress at the deadline",
          { cause: error, leader, outcome },
        );
      }
    }
    await sleep(RETRY_MS, { clock, signal });
    signal?.throwIfAborted();
  }
}

/**
 * Returns the id of the member that an earlier call has admitted at an address.
 *
 * @throws {RaftError} `addressInUse` if a voter, a learner or a witness has the
 * address.
 */
export function admittedId(
  { members }: GroupStatus,
  address: string,
): MemberId | undefined {
  const found = members.find((member) => member.address === address);
  if (found === undefined || found.role === "staging") return found?.id;
  throw new RaftError(
    "addressInUse",
    `Cannot add a member at "${address}": this is the address of member ${found.id}. If that member has lost its data, start its host without an id, and the host joins as its replacement`,
    { outcome: "notAppended" },
  );
}

/** Returns the lowest id that a group has never used. */
export function unusedId(
  { conf, members }: Pick<GroupStatus, "conf" | "members">,
): MemberId {
  const used = new Set([...members.map(({ id }) => id), ...conf.removed]);
  let id = 1;
  while (used.has(id)) id++;
  return id;
}
