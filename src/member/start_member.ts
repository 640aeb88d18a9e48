/**
 * Starts a host and its only group with one call. This module imports no storage
 * and no transport, so a bundle contains only those that the caller brings.
 *
 * @module
 */
import * as z from "zod/mini";
import {
  copyOptions,
  type OptionShape,
  parseOptions,
} from "../codec/options.ts";
import type { ExtendedMachine } from "../contracts/state_machine.ts";
import { keepGuard } from "../host/initial_members.ts";
import type { GroupOptions, RaftHostOptions } from "../host/options.ts";
import type { GroupFor, GroupHost } from "../host/raft_group.ts";
import { type HostUse, LocalHost } from "../host/local_host.ts";
import {
  type CheckedGroupOptions,
  checkWitness,
  GROUP_ID,
  GROUP_OPTIONS,
  GROUP_RECOVERY,
  GROUP_TUNING,
  groupSettings,
  HOST_OPTIONS,
  HOST_RECOVERY,
  HOST_TUNING,
  type HostSettings,
  MACHINE,
  NAME,
  resolveMembers,
} from "../host/settings.ts";
import { runDetached } from "../util/async_context.ts";

/**
 * Options of {@linkcode startMember}: those of a host and those of a group.
 *
 * @typeParam C Commands of the machine
 * @typeParam R Results of commands
 * @typeParam Q Queries
 * @typeParam A Answers to queries
 * @typeParam E Events of the change feed
 */
export interface MemberOptions<C, R, Q, A, E = C>
  extends
    Omit<RaftHostOptions, "deployment" | "limits" | "recovery" | "tuning">,
    Omit<
      GroupOptions<C, R, Q, A, E>,
      "group" | "recovery" | "tuning"
    > {
  /**
   * Number of the group, which is the same on all its members.
   * @default {1}
   */
  readonly group?: number | undefined;
  /**
   * Name of the deployment. Members of other deployments are refused.
   * @default {"balsa"}
   */
  readonly deployment?: string | undefined;
  /**
   * Timing, elections, replication and background work.
   *
   * These options carry no compatibility promise: any release may change them.
   */
  readonly tuning?:
    & RaftHostOptions["tuning"]
    & GroupOptions<C, R, Q, A, E>["tuning"];
  /** Options for a start after a move or an incident. */
  readonly recovery?:
    & RaftHostOptions["recovery"]
    & GroupOptions<C, R, Q, A, E>["recovery"];
}

type AnyMemberOptions = MemberOptions<unknown, unknown, unknown, unknown>;

/** The checked options of a member. */
type MemberSettings = HostSettings & CheckedGroupOptions;

export const MEMBER_RECOVERY: typeof HOST_RECOVERY & typeof GROUP_RECOVERY = {
  ...HOST_RECOVERY,
  ...GROUP_RECOVERY,
};

export const MEMBER_OPTIONS: OptionShape<
  AnyMemberOptions,
  MemberSettings & Pick<AnyMemberOptions, "machine">
> = {
  ...HOST_OPTIONS,
  ...GROUP_OPTIONS,
  machine: z.optional(MACHINE),
  group: z._default(GROUP_ID, 1),
  deployment: z._default(NAME, "balsa"),
  tuning: z.prefault(z.strictObject({ ...HOST_TUNING, ...GROUP_TUNING }), {}),
  recovery: z.prefault(z.strictObject(MEMBER_RECOVERY), {}),
};

const OPTIONS = z.strictObject(MEMBER_OPTIONS);

/**
 * Like `startMember`, but without the default storage and transport, which need
 * `node:` modules.
 */
export async function startCustomMember<C, R, Q = void, A = unknown, E = C>(
  options: MemberOptions<C, R, Q, A, E>,
): Promise<GroupFor<C, R, Q, A, E>> {
  options = copyOptions(options, MEMBER_OPTIONS);
  const settings = parseOptions("Cannot start a member", OPTIONS, options);
  return await startWithParts(keepGuard(options, settings), options.machine);
}

/** Returns the option `address`, or else the member's entry in `members`. */
function addressIn(
  { address, id, members }: Pick<MemberSettings, "address" | "id" | "members">,
): string | undefined {
  return address ??
    resolveMembers({ id, members }).members?.find((member) => member.id === id)
      ?.address;
}

interface StartHooks extends Pick<HostUse, "open"> {
  /**
   * Starts a server before the member, which may have to wait for its id. Returns
   * the function that closes the server when the host stops.
   */
  readonly serve?:
    | ((host: GroupHost) => Promise<() => Promise<void>>)
    | undefined;
}

/** Starts a member whose options are checked and complete. */
export function startWithParts<C, R, Q, A, E>(
  options: MemberSettings,
  machine: ExtendedMachine<C, R, Q, A, E> | undefined,
  { open, serve }: StartHooks = {},
): Promise<GroupFor<C, R, Q, A, E>> {
  const hostSettings = { ...options, address: addressIn(options) };
  // Validate first, so that conflicting options create no files.
  const onlyGroup = groupSettings(options, hostSettings);
  if (machine === undefined) {
    checkWitness("Cannot start a member", onlyGroup, hostSettings.address);
  }
  return runDetached(async () => {
    let close: (() => Promise<void>) | undefined;
    const onStop = () => close?.();
    const host = await LocalHost.start(hostSettings, {
      onlyGroup,
      onStop,
      open,
    });
    try {
      close = await serve?.(host);
      return await host.startWithSettings(onlyGroup, machine);
    } catch (error) {
      // A failure of `stop` must not mask the original error.
      await host.stop().catch(() => {});
      throw error;
    }
  });
}
