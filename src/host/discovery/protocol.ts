/**
 * The two requests with which a host without data bootstraps or joins a group.
 * docs/internals/protocol.md explains why they are safe.
 *
 * @module
 */
import * as z from "zod/mini";
import type {
  GroupId,
  MemberAddress,
  MemberId,
  Term,
} from "../../core/types.ts";
import { MAX_MEMBERS } from "../../core/validate_change.ts";
import { wholeNumber } from "../../codec/options.ts";
import { natural, storageId } from "../../codec/schema.ts";
import type { InitialMember } from "../options.ts";
import { GROUP_ID, NAME } from "../settings.ts";

/** Asks what a host knows about a group. The response is a {@linkcode Probed}. */
export const PROBE = "balsa.probe";
/** Asks the leader for an id. The response is a {@linkcode JoinResponse}. */
export const JOIN = "balsa.join";

/** What a host knows about a group. */
export type Probed =
  /** The host neither runs the group nor tries to start it. */
  | { readonly type: "absent" }
  | {
    /** The host has no log entries. */
    readonly type: "empty";
    /** The initial members it would bootstrap with; empty if it would not. */
    readonly members: readonly InitialMember[];
  }
  | {
    /** The host has log entries, so the group exists. */
    readonly type: "member";
    readonly clusterId: number;
    readonly term: Term;
    readonly isLeader: boolean;
    /** False while a crash could still undo all entries. */
    readonly hasCommitted: boolean;
    /** Version of the host's configuration. */
    readonly version: number;
    /** The members in that configuration. */
    readonly members: readonly MemberAddress[];
    /** The ids that have been removed from it. */
    readonly removed: readonly MemberId[];
  };

/** Asks the leader to make the sender a member. */
export interface JoinRequest {
  readonly group: GroupId;
  /**
   * The configuration version that the sender saw while it had no data. The
   * request is valid only for this version, so a delayed duplicate cannot evict
   * the member that the sender has since become.
   */
  readonly version: number;
  /** The sender's storage. The id that it gets is valid only with this one. */
  readonly storageId: string;
  /** Set if the sender's `members` list it as a witness. */
  readonly role?: "witness" | undefined;
}

/** The id of the new member, or the reason why it has to wait. */
export type JoinResponse =
  | { readonly id: MemberId }
  | { readonly reason: string };

const role = z.optional(z.literal("witness"));
const members = z.array(
  z.strictObject({ id: wholeNumber(), address: NAME, role }),
).check(z.maxLength(MAX_MEMBERS));

export const PROBED: z.ZodMiniType<Probed> = z.discriminatedUnion("type", [
  z.object({ type: z.literal("absent") }),
  z.object({ type: z.literal("empty"), members }),
  z.object({
    type: z.literal("member"),
    clusterId: natural,
    term: natural,
    isLeader: z.boolean(),
    hasCommitted: z.boolean(),
    version: natural,
    members,
    removed: z.array(natural),
  }),
]);

export const JOIN_REQUEST: z.ZodMiniType<JoinRequest> = z.object({
  group: GROUP_ID,
  role,
  version: natural,
  storageId,
});

export const JOIN_RESPONSE: z.ZodMiniType<JoinResponse> = z.union([
  z.object({ id: z.int().check(z.minimum(1)) }),
  z.object({ reason: z.string() }),
]);
