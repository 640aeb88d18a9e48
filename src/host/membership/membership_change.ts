/**
 * The membership changes that callers can request, and the steps that they
 * need.
 *
 * @module
 */
import * as z from "zod/mini";
import {
  type CallShape,
  parseOptions,
  wholeNumber,
} from "../../codec/options.ts";
import { type ConfMisfit, tryChange } from "../../core/conf_change.ts";
import type { DropReason } from "../../core/message.ts";
import type {
  ConfChange,
  ConfChangeStep,
  ConfState,
  MemberAddress,
  MemberId,
} from "../../core/types.ts";
import { MAX_MEMBERS } from "../../core/validate_change.ts";
import {
  type ProposalOutcome,
  RaftError,
  type RaftErrorCode,
  reasonOf,
  withAction,
} from "../../contracts/errors.ts";
import { SELF_LISTED } from "../initial_members.ts";
import type { ProposeOptions } from "../options.ts";
import { FORWARD_OPTIONS } from "../calls/call_options.ts";
import { HOST_ADDRESS } from "../settings.ts";

/** A new member of a group. */
export interface NewMember extends MemberAddress {
  /**
   * The role of the new member:
   *
   * - `voter`: receives the log first, and votes after it has caught up.
   * - `staging`: also becomes a voter, but the call does not wait for that.
   * - `learner`: receives the log and never votes.
   * - `witness`: votes but stores no data (thesis §11.7.2).
   *
   * @default {"voter"}
   */
  readonly role?: "voter" | "learner" | "staging" | "witness" | undefined;
}

/** A membership change. All its parts take effect together. */
export interface MembershipChange {
  /** Members to add. Their ids must never have been used in this group. */
  readonly add?: readonly NewMember[] | undefined;
  /** Members to remove permanently. */
  readonly remove?: readonly MemberId[] | undefined;
  /** Learners that become voters. */
  readonly promote?: readonly MemberId[] | undefined;
  /** Voters that become learners. */
  readonly demote?: readonly MemberId[] | undefined;
  /** Members with a new address. */
  readonly update?: readonly MemberAddress[] | undefined;
}

/** Options of a membership change. */
export interface MembershipOptions extends Omit<ProposeOptions, "onAppended"> {
  /**
   * The `version` of the configuration that the caller has seen. If another
   * version is in force, the change is refused with `conflict`.
   */
  readonly expect?: number | undefined;
  /**
   * If `true`, makes the change even if new voters have not caught up, or if
   * the leader does not hear from a quorum of the new configuration. The call
   * then waits at most one election timeout for a quorum to learn of any
   * removals.
   *
   * @default {false}
   */
  readonly force?: boolean | undefined;
  /**
   * With `auto`, the group leaves a joint configuration by itself. With
   * `explicit`, the change always uses a joint configuration, and the group
   * leaves it only when `leaveJoint` is called.
   *
   * @default {"auto"}
   */
  readonly leave?: "auto" | "explicit" | undefined;
}

export const MEMBERSHIP_OPTIONS: CallShape<MembershipOptions> = {
  ...FORWARD_OPTIONS,
  expect: z.unknown(),
  force: z.boolean(),
  leave: z.enum(["auto", "explicit"]),
};

const MEMBER_ADDRESS: CallShape<MemberAddress> = {
  id: wholeNumber(),
  address: HOST_ADDRESS,
};

const NEW_MEMBER: CallShape<NewMember> = {
  ...MEMBER_ADDRESS,
  role: z.optional(z.enum(["voter", "learner", "staging", "witness"])),
};

export const MEMBERSHIP_CHANGE = z.partial(z.strictObject(
  {
    add: z.array(z.strictObject(NEW_MEMBER)),
    remove: z.array(wholeNumber()),
    promote: z.array(wholeNumber()),
    demote: z.array(wholeNumber()),
    update: z.array(z.strictObject(MEMBER_ADDRESS)),
  } satisfies CallShape<MembershipChange>,
));

/**
 * Returns a copy of a membership change, with its addresses cleaned.
 *
 * @param checkAddress Throws if an address is invalid for the transport.
 * @throws {TypeError | RangeError} If an id, an address or a role is invalid.
 */
export function parseMembershipChange(
  given: MembershipChange,
  checkAddress: (address: string) => void,
): MembershipChange {
  const action = "Cannot change the membership";
  const change = parseOptions(
    action,
    MEMBERSHIP_CHANGE,
    given,
  ) as MembershipChange;
  const { add = [], update = [] } = change;
  for (const { address } of [...add, ...update]) checkAddress(address);
  return change;
}

const STEP_OF_ROLE = {
  voter: "addVoter",
  learner: "addLearner",
  staging: "addStaging",
  witness: "addWitness",
} as const;

/** Returns the steps of a change in the order in which they are applied. */
export function toSteps(change: MembershipChange): ConfChangeStep[] {
  const { add = [], remove = [], promote = [], demote = [], update = [] } =
    change;
  return [
    ...add.map(({ id, address, role = "voter" }): ConfChangeStep => ({
      type: STEP_OF_ROLE[role],
      id,
      address,
    })),
    ...promote.map((id): ConfChangeStep => ({ type: "addVoter", id })),
    ...demote.map((id): ConfChangeStep => ({ type: "addLearner", id })),
    ...update.map(({ id, address }): ConfChangeStep => ({
      type: "update",
      id,
      address,
    })),
    ...remove.map((id): ConfChangeStep => ({ type: "remove", id })),
  ];
}

/** A requested change, with the data that is derived from it. */
export interface Plan {
  /** The steps of the change. Empty to leave a joint configuration. */
  readonly steps: readonly ConfChangeStep[];
  /** Ids of members that must already be in the configuration. */
  readonly named: readonly MemberId[];
  /** Ids of members to add. They must not already be voters. */
  readonly added: readonly MemberId[];
  /** Ids of the members that must catch up before they vote (H81). */
  readonly newVoters: readonly MemberId[];
  /** The steps that first add the new voters as learners. */
  readonly learners: readonly ConfChangeStep[];
  readonly options: MembershipOptions;
}

/** Plans a change. With `force`, new voters do not have to catch up. */
export function planChange(
  change: MembershipChange,
  options: MembershipOptions,
): Plan {
  const { add = [], remove = [], promote = [], demote = [], update = [] } =
    change;
  const isForced = options.force === true;
  const voters = isForced
    ? []
    : add.filter(({ role = "voter" }) => role === "voter");
  return {
    steps: toSteps(change),
    named: [...remove, ...promote, ...demote, ...update.map(({ id }) => id)],
    added: add.map(({ id }) => id),
    newVoters: [...voters.map(({ id }) => id), ...isForced ? [] : promote],
    learners: voters.map(({ id, address }) => ({
      type: "addLearner",
      id,
      address,
    })),
    options,
  };
}

export function addressOf(
  conf: ConfState,
  memberId: MemberId,
): string | undefined {
  return conf.addresses.find(({ id }) => id === memberId)?.address;
}

/**
 * Returns the change that applies these steps to `conf`. It uses a joint
 * configuration if a simple change is not sufficient (thesis §4.3). Without
 * steps, the change ends the joint configuration that is in force.
 */
export function toConfChange(
  steps: readonly ConfChangeStep[],
  conf: ConfState,
  options: MembershipOptions,
): ConfChange {
  if (steps.length === 0) return { transition: "auto", steps };
  if (options.leave === "explicit") return { transition: "explicit", steps };
  const simple = { transition: "simple", steps } as const;
  return typeof tryChange(conf, simple) === "string"
    ? { transition: "implicit", steps }
    : simple;
}

/**
 * Returns true if `conf` already contains the effect of all steps. Returns
 * false if `conf` is joint.
 */
export function hasSteps(
  conf: ConfState,
  steps: readonly ConfChangeStep[],
): boolean {
  const transition = "simple";
  const unchanged = tryChange(conf, { transition, steps: [] });
  const changed = tryChange(conf, { transition, steps });
  return typeof changed !== "string" &&
    JSON.stringify(changed) === JSON.stringify(unchanged);
}

/** Descriptions of why a change does not fit a configuration. */
const MISFITS: Readonly<Record<ConfMisfit, string>> = {
  joint: "the group is in a joint configuration",
  notJoint: "the group is not in a joint configuration",
  zeroVoters: "the group has no voters yet",
  noVoters: "no voter would be left",
  manyVoters: "more than one voter would change at the same time",
  witness:
    "the witnesses alone would be a quorum, or a member would change its role to or from witness",
  otherStorage: "another data directory is registered for a member",
};

export function whyInvalid(conf: ConfState, change: ConfChange): string {
  const result = tryChange(conf, change);
  if (typeof result === "string") return MISFITS[result];
  const { addresses } = result;
  if (addresses.length > MAX_MEMBERS) {
    return `it would have more than ${MAX_MEMBERS} members`;
  }
  const owners = new Map(addresses.map(({ id, address }) => [address, id]));
  for (const { id, address } of addresses) {
    const other = owners.get(address);
    if (other === id) continue;
    return `members ${id} and ${other} would share the address "${address}"`;
  }
  return "the change has no effect, or it names a member twice";
}

/** Reasons why a change did not take effect. */
export type RefusalReason =
  | DropReason
  | "corrected"
  | "leadershipLost"
  | "otherGroup"
  | "selfListed"
  | "timeout"
  | "unconfirmed";

/** Error code and description of each {@linkcode RefusalReason}. */
const REFUSALS: Readonly<
  Record<RefusalReason, readonly [RaftErrorCode, string]>
> = {
  noLeader: ["noLeader", "no leader is known"],
  notLeader: ["notLeader", "only the leader can change the membership"],
  notMember: ["notMember", "this member was removed from the group"],
  transferring: ["transferring", "a leadership transfer is in progress"],
  tooLarge: ["tooLarge", "the change exceeds the maximum size of a log entry"],
  uncommittedLimit: ["overloaded", "too many bytes are uncommitted"],
  changePending: [
    "changePending",
    "another change is in progress, or this leader has not committed an entry yet",
  ],
  conflict: ["conflict", "the current configuration is not the expected one"],
  invalidChange: ["invalidChange", "the new configuration would be invalid"],
  quorumAtRisk: [
    "quorumAtRisk",
    "the leader does not hear from a quorum of the new configuration; start the silent members first",
  ],
  removedMember: [
    "removedMember",
    "the id of a removed member can never be used again",
  ],
  unknownMember: ["unknownMember", "the change names an unknown member"],
  forwardingDisabled: [
    "notLeader",
    "only the leader can change the membership",
  ],
  corrected: [
    "conflict",
    "a later change for the same members replaced this one",
  ],
  leadershipLost: ["leadershipLost", "another member became the leader first"],
  otherGroup: [
    "invalidChange",
    "a new member belongs to another group that has data",
  ],
  selfListed: [
    "invalidChange",
    `the leader cannot add members: ${SELF_LISTED}`,
  ],
  timeout: ["timeout", "the deadline passed before the change took effect"],
  unconfirmed: [
    "timeout",
    "the change has taken effect, but too few voters know it yet; keep the removed members running, and retry only their removal",
  ],
};

/**
 * Returns the error for a change that was not proposed, because this member
 * could not learn the newest configuration.
 */
export function unconfirmedError(cause: RaftError): RaftError {
  const reason = cause.code === "noLeader"
    ? reasonOf(cause)
    : "the leader did not confirm the newest configuration";
  const outcome = "notAppended";
  return withAction(cause, "Cannot change the membership", { outcome, reason });
}

/** Returns the error for a change that did not take effect. */
export function refusal(
  reason: RefusalReason,
  about: {
    readonly outcome: ProposalOutcome;
    readonly leader?: MemberId | null | undefined;
    /** Further details for the message. */
    readonly more?: string | undefined;
  },
): RaftError {
  const [code, why] = REFUSALS[reason];
  const { outcome, leader, more } = about;
  const text = more === undefined ? why : `${why}: ${more}`;
  return new RaftError(code, `Cannot change the membership: ${text}`, {
    outcome,
    leader,
  });
}
