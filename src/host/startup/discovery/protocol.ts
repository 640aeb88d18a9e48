/**
 * The two requests with which a host without data bootstraps or joins a group.
 * docs/internals/protocol.md explains why they are safe.
 *
 * @module
 */
import * as z from "zod/mini";
import { MAX_MEMBERS } from "../../../core/validate_change.ts";
import { wholeNumber } from "../../../codec/options.ts";
import { natural, storageId } from "../../../codec/schema.ts";
import { GROUP_ID, NAME } from "../../settings.ts";

/** Asks what a host knows about a group. The response is a {@linkcode Probed}. */
export const PROBE = "balsa.probe";
/** Asks the leader for an id. The response is a {@linkcode JoinResponse}. */
export const JOIN = "balsa.join";

const role = z.optional(z.literal("witness"));
const members = z.readonly(
  z.array(z.object({ id: wholeNumber(), address: NAME, role })).check(
    z.maxLength(MAX_MEMBERS),
  ),
);

/** What a host knows about a group. */
export const PROBED = z.discriminatedUnion("type", [
  // The host neither runs the group nor tries to start it.
  z.object({ type: z.literal("absent") }),
  // The host has no log entries. It would bootstrap with `members`, if any.
  z.object({ type: z.literal("empty"), members }),
  // The host has log entries, so the group exists.
  z.object({
    type: z.literal("member"),
    clusterId: natural,
    term: natural,
    isLeader: z.boolean(),
    /** False while a crash could still undo all entries. */
    hasCommitted: z.boolean(),
    /** Version of the host's configuration. */
    version: natural,
    /** The members in that configuration. */
    members,
    /** The ids that have been removed from it. */
    removed: z.readonly(z.array(natural)),
  }),
]);
export type Probed = z.output<typeof PROBED>;

/** Asks the leader to make the sender a member. */
export const JOIN_REQUEST = z.object({
  group: GROUP_ID,
  /** Set if the sender's `members` list it as a witness. */
  role,
  /**
   * The configuration version that the sender saw while it had no data. The
   * request is valid only for this version, so a delayed duplicate cannot evict
   * the member that the sender has since become.
   */
  version: natural,
  /** The sender's storage. The id that it gets is valid only with this one. */
  storageId,
});
export type JoinRequest = z.output<typeof JOIN_REQUEST>;

/** The id of the new member, or the reason why it has to wait. */
export const JOIN_RESPONSE = z.union([
  z.object({ id: z.int().check(z.minimum(1)) }),
  z.object({ reason: z.string() }),
]);
export type JoinResponse = z.output<typeof JOIN_RESPONSE>;
