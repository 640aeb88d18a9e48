/**
 * Adds servers to a group, and chooses their ids.
 *
 * @module
 */
import type { MemberAddress, MemberId } from "../../core/types.ts";
import { isRaftError, RaftError } from "../../contracts/errors.ts";
import type { OptionTable } from "../../util/option_checks.ts";
import type { GroupStatus, MemberStatus } from "../../contracts/status.ts";
import type { Clock } from "../../util/clock.ts";
import type { MembershipChange } from "./membership_change.ts";
import type { Wait } from "./pending_call.ts";
import { sleep } from "../../util/timers.ts";

/** Milliseconds between two attempts while another change is in progress. */
const BUSY_MS = 50;

/** A server that wants to join a group. */
export interface Newcomer {
  /** The address at which other hosts will reach the server. */
  readonly address: string;
  /**
   * Id of the server's data directory, if known. This is the `storageId` of
   * the opened storage. If the server loses its data before it can vote, its
   * new data directory has another `storageId`. The group then gives the
   * server a new id.
   */
  readonly storageId?: string | undefined;
}

export const NEWCOMER: OptionTable<Newcomer> = {
  address: null,
  storageId: null,
};

/** The place of a new member in its group. */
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
export async function whileBusy<T>(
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
      if (clock.now() + BUSY_MS >= deadline) {
        const { leader, outcome } = error;
        throw new RaftError(
          "changePending",
          "Cannot admit a member: other membership changes were still in progress at the deadline",
          { cause: error, leader, outcome },
        );
      }
    }
    await sleep(BUSY_MS, { clock, signal });
    signal?.throwIfAborted();
  }
}

/** Returns the lowest id that a group has never used. */
export function unusedId(
  members: readonly { readonly id: MemberId }[],
  removed: readonly MemberId[],
): MemberId {
  const used = new Set([...members.map(({ id }) => id), ...removed]);
  let id = 1;
  while (used.has(id)) id++;
  return id;
}

/**
 * Returns the id for a new server, and the change that adds it. The change is
 * `undefined` if an earlier request has already added the server.
 *
 * If the staging member at this address has another data directory, the server
 * lost its data before it could vote. The change then replaces the old member
 * with a new member, which has a new id.
 *
 * @throws {RaftError} `addressInUse` if a voter, a learner or a witness has the
 * address.
 */
export function placeOf(
  { conf, members }: {
    readonly conf: GroupStatus["conf"];
    readonly members: readonly Pick<MemberStatus, "id" | "address" | "role">[];
  },
  { address, storageId }: Newcomer,
): { readonly id: MemberId; readonly change?: MembershipChange } {
  const found = members.find((member) => member.address === address);
  if (found !== undefined && found.role !== "staging") {
    throw new RaftError(
      "addressInUse",
      `Cannot add a member at "${address}": this is the address of member ${found.id}. If member ${found.id} has lost its data, remove it first`,
      { outcome: "notAppended" },
    );
  }
  const registered = conf.storageIds.find(({ id }) => id === found?.id);
  const isSame = registered === undefined || storageId === undefined ||
    registered.storageId === storageId;
  if (found !== undefined && isSame) return { id: found.id };
  const id = unusedId(members, conf.removed);
  const remove = found === undefined ? [] : [found.id];
  return { id, change: { add: [{ id, address, role: "staging" }], remove } };
}
