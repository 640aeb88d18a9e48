/**
 * Remembers hosts whose options contradict this member's, and describes them
 * for `explain()`.
 *
 * @module
 */
import type { Envelope } from "../../contracts/transport.ts";
import type { Message } from "../../core/message.ts";
import type { RawNode } from "../../core/raw_node.ts";
import type { GroupId, MemberId } from "../../core/types.ts";
import { setNewest } from "../../util/maps.ts";

/** Milliseconds for which a conflict is reported after its last message. */
const CONFLICT_TTL_MS = 10_000;
/** Senders choose their own addresses, so their number needs a limit (H126). */
const MAX_CONFLICTS = 16;

/** A host that cannot be in one group with this member. */
export interface Conflict {
  /**
   * - `otherGroup`: it has the data of another group with the same number.
   * - `otherMembers`: it has no data yet, and its initial members differ.
   * - `sameId`: its member has the same id as this one.
   */
  readonly kind: "otherGroup" | "otherMembers" | "sameId";
  /** Id of the member on that host. */
  readonly id: MemberId;
  readonly address: string;
}

/** The conflicts that recent messages have revealed. */
export class Conflicts {
  readonly #byAddress = new Map<string, Conflict & { readonly at: number }>();

  add(conflict: Conflict, now: number): void {
    const dated = { ...conflict, at: now };
    setNewest(this.#byAddress, conflict.address, dated, MAX_CONFLICTS);
  }

  /** Called when a message from `address` was accepted. */
  resolve(address: string): void {
    if (this.#byAddress.size > 0) this.#byAddress.delete(address);
  }

  /** Returns the current conflicts, ordered by address. */
  current(now: number): readonly Conflict[] {
    return [...this.#byAddress.values()]
      .filter(({ at }) => now - at < CONFLICT_TTL_MS)
      .sort((left, right) => left.address < right.address ? -1 : 1);
  }
}

/** Returns true if the message asks for a vote or a pre-vote. */
export function isVoteRequest(
  message: Message,
): message is Extract<Message, { type: "requestVote" | "requestPreVote" }> {
  return message.type === "requestVote" || message.type === "requestPreVote";
}

/**
 * Returns the conflict that a message reveals, if any.
 *
 * A member without entries follows any leader, because it has nothing to lose.
 * But its vote in a first election confirms that it has the same initial
 * members as the candidate, so the cluster ids must match.
 */
export function detectConflict(
  { conf, id, lastIndex }: Pick<RawNode, "conf" | "id" | "lastIndex">,
  { message, clusterId = 0 }: Pick<Envelope<Message>, "message" | "clusterId">,
): Conflict["kind"] | null {
  if (message.from === id) return "sameId";
  if (clusterId !== 0 && conf.clusterId !== clusterId) {
    const isFirst = isVoteRequest(message) && message.lastLogIndex === 0;
    if (lastIndex > 0 && conf.clusterId !== 0) {
      return isFirst ? "otherMembers" : "otherGroup";
    }
    if (lastIndex === 0 && isFirst) return "otherMembers";
  }
  if (message.type !== "removed") return null;
  const { reason } = message;
  return reason === "otherGroup" || reason === "otherMembers" ? reason : null;
}

/** Describes a conflict and how to fix it. */
export function describeConflict(
  { address, id, kind }: Conflict,
  { group, hasData }: { readonly group: GroupId; readonly hasData: boolean },
): string {
  const member = `member ${id} at "${address}"`;
  if (kind === "sameId") {
    return `the host at "${address}" also runs member ${id}: give each member its own id, and all of them the same \`members\``;
  }
  if (kind === "otherMembers") {
    return hasData
      ? `${member} is trying to bootstrap another group with the number ${group}. If it belongs to this group, add it with changeMembership()`
      : `${member} was started with different \`members\`: all initial members need the same list`;
  }
  return hasData
    ? `${member} belongs to another group with the number ${group}. To merge them, keep the group that has your data. Back up the other one, start its members again with \`join: true\` and an empty storage, and add them with admit() or changeMembership()`
    : `${member} already has the data of a group with other initial members. If this member belongs to that group, add it there with changeMembership()`;
}
