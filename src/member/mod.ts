/**
 * Starts a member with one call: its log on disk, its connections over TCP.
 *
 * @example Three members of a replicated counter
 * ```ts ignore
 * import { readFileSync } from "node:fs";
 * import { defineMachine } from "@balsa/raft";
 * import { startMember } from "@balsa/raft/member";
 * import * as z from "zod";
 *
 * const newCounter = defineMachine({
 *   command: z.int(),
 *   initial: 0,
 *   apply: (total, add) => ({ state: total + add, result: total + add }),
 *   query: (total) => total,
 * });
 * const members = ["10.0.0.1:9000", "10.0.0.2:9000", "10.0.0.3:9000"];
 * // On the first machine; the others start members 2 and 3.
 * const group = await startMember({
 *   id: 1,
 *   members,
 *   directory: "/var/lib/counter",
 *   machine: newCounter(),
 *   // The same random text on all machines: openssl rand -hex 32
 *   secret: readFileSync("/etc/counter/secret", "utf8").trim(),
 * });
 * const { result } = await group.propose(20);
 * ```
 *
 * @module
 */
import type { MemberAddress, MemberId } from "../core/types.ts";
import type { GroupOptions, RaftHostOptions } from "../host/options.ts";
import type { RaftGroup } from "../host/raft_group.ts";
import { GROUP_OPTIONS, HOST_OPTIONS } from "../host/settings.ts";
import { checkMembers } from "../host/first_start.ts";
import { startNode } from "./start_node.ts";
import {
  checkCount,
  checkOptions,
  describeFound,
  type OptionTable,
  SWITCH,
} from "../util/option_checks.ts";
import type { Storage } from "../contracts/storage.ts";
import type { Transport } from "../contracts/transport.ts";
import {
  type ForceAtStart,
  RecoveringStorage,
  type RestoreAtStart,
} from "../../storage/tools/recovering_storage.ts";
import {
  TcpTransport,
  type TcpTransportOptions,
} from "../../transports/tcp/mod.ts";

/**
 * Options of {@linkcode startMember}. All options of `RaftHost.start` and
 * `RaftHost.startGroup` are accepted as well.
 *
 * @typeParam C Commands of the machine
 * @typeParam R Results of commands
 * @typeParam Q Queries
 * @typeParam A Answers to queries
 */
export interface MemberOptions<C, R, Q, A>
  extends
    Partial<Omit<RaftHostOptions, "deployment" | "storage" | "transport">>,
    Omit<GroupOptions<C, R, Q, A>, "group" | "id" | "members">,
    Pick<TcpTransportOptions, "secret" | "tls"> {
  /** Number of this member, from 1. It never changes. */
  readonly id: MemberId;
  /**
   * Addresses (`host:port`) of the initial members of the group. The list is
   * the same on every member. The first address is that of member 1, and so on.
   * If this member joins a running group with `join`, omit the list and set
   * `address` to this member's own address.
   */
  readonly members?: readonly (string | MemberAddress)[] | undefined;
  /**
   * The directory for the write-ahead log and the snapshots. Required unless
   * `storage` is set. Each member needs its own directory.
   */
  readonly directory?: string | undefined;
  /**
   * Address to listen on (`host:port`). Set this if the other members reach
   * this member at another address, for example in a container.
   * @default {the address of this member}
   */
  readonly listen?: string | undefined;
  /**
   * Allows other machines to connect although neither `secret` nor `tls` is set.
   * Anyone who can reach the port can then change the data, so use this only in
   * a network that you trust. Without this option, such a member does not start.
   * @default {false}
   */
  readonly insecure?: boolean | undefined;
  /** Number of the group. It is the same on all its members. @default {1} */
  readonly group?: number | undefined;
  /**
   * Name of the deployment. Members of other deployments are refused.
   * @default {"balsa"}
   */
  readonly deployment?: string | undefined;
  /** Storage to use instead of the write-ahead log in `directory`. */
  readonly storage?: Storage | undefined;
  /**
   * Transport to use instead of TCP. Set `secret`, `tls` or `insecure` in the
   * options of this transport.
   */
  readonly transport?: Transport | undefined;
  /**
   * Creates the data of this member from a backup, as the command `balsa
   * restore` does. This happens only if `directory` is missing or empty.
   * Otherwise, the member continues from its data and ignores the backup. So
   * you can use the same options for every start.
   *
   * The backup becomes a new cluster with the name `deployment`, which must
   * differ from the old name. Start all of its `members` with the same backup.
   */
  readonly restore?: RestoreAtStart | undefined;
  /**
   * Creates a new cluster from the data of one member, after a quorum was lost
   * forever. **Acknowledged writes can be lost.** Read the section "Lost
   * quorum" of `docs/operations.md` first, and use this option for one member
   * only.
   *
   * `id` and `deployment` must be new. The old directory is renamed and kept. The
   * start fails if another process uses it.
   *
   * The new cluster is created only if `directory` has the given `incarnation`.
   * The new directory has another incarnation, so later starts with the same
   * options continue from the new data. Remove the option before you restore a
   * copy of the old directory.
   */
  readonly forceNewCluster?: ForceAtStart | undefined;
}

type OwnOptions = Omit<
  MemberOptions<unknown, unknown, unknown, unknown>,
  | keyof RaftHostOptions
  | keyof GroupOptions<unknown, unknown, unknown, unknown>
>;

const OWN_OPTIONS: OptionTable<OwnOptions> = {
  directory: null,
  listen: null,
  secret: null,
  tls: null,
  insecure: SWITCH,
  restore: null,
  forceNewCluster: null,
};

/** Lists all options of {@linkcode startMember}. */
const MEMBER_OPTIONS: Readonly<Record<string, readonly unknown[] | null>> = {
  ...OWN_OPTIONS,
  ...HOST_OPTIONS,
  ...GROUP_OPTIONS,
};

/**
 * Starts a member of a group. If the member has stored data, it continues from
 * there. Resolves once the member takes part in the group. `group.ready`
 * resolves once it has caught up. `group.stop()` stops everything that this
 * call started.
 *
 * @throws {TypeError | RangeError} If an option is missing or wrong.
 * @throws {RaftError} `locked` if another process uses the directory,
 * `identityMismatch` if the data belongs to another member, `unreachable` if
 * the address cannot be used, `corrupt`, `unsupportedFormat`, `storageFailed`,
 * `removedMember`, `machineFailed`.
 * @throws {ToolError} If `restore` or `forceNewCluster` is refused. The data is
 * unchanged. `@balsa/raft/tools` exports this class.
 */
export async function startMember<C, R, Q = void, A = unknown>(
  {
    id,
    members,
    directory,
    listen,
    tls,
    insecure,
    group = 1,
    deployment = "balsa",
    storage,
    transport,
    restore,
    forceNewCluster,
    ...others
  }: MemberOptions<C, R, Q, A>,
): Promise<RaftGroup<C, R, Q, A>> {
  const { secret, ...rest } = others;
  checkOptions(
    "Cannot start a member",
    { insecure, ...rest },
    MEMBER_OPTIONS,
  );
  checkCount("Cannot start a member", "id", id);
  if (members !== undefined && !Array.isArray(members)) {
    throw new TypeError(
      `Cannot start a member: members is ${
        describeFound(members)
      }, expected a list of "host:port"`,
    );
  }
  const list = members?.map((member, at) =>
    typeof member === "string" ? { id: at + 1, address: member } : member
  );
  if (storage === undefined && directory === undefined) {
    throw new TypeError(
      "Cannot start a member: the option `directory` is missing, expected the path of the member's data directory",
    );
  }
  // The transport refuses `secret: undefined`, which usually comes from a
  // missing environment variable. Only `insecure` makes the secret optional.
  const hasSecret = insecure ? secret !== undefined : "secret" in others;
  const network = chooseTransport(
    { insecure, listen, tls, transport, ...hasSecret && { secret } },
  );
  const address = rest.address ??
    list?.find((member) => member.id === id)?.address;
  const recovery = { restore, forceNewCluster };
  checkRecovery({ ...recovery, id, join: rest.join, members: list, storage });
  if (restore !== undefined) {
    checkMembers(list ?? [], network);
  }
  return await startNode({
    ...rest,
    address,
    deployment,
    group,
    id,
    members: list,
    storage: storage ?? new RecoveringStorage({
      ...recovery,
      directory: directory ?? "",
      group,
      id,
      address,
      members: list ?? [],
    }),
    transport: network,
  });
}

/** Returns the given transport, or else one over TCP. */
function chooseTransport(
  { insecure, transport, ...options }: Pick<
    MemberOptions<never, never, never, never>,
    "insecure" | "listen" | "secret" | "tls" | "transport"
  >,
): Transport {
  if (transport === undefined) {
    return new TcpTransport({ ...options, insecure });
  }
  const { listen, tls } = options;
  const isProtected = "secret" in options || tls !== undefined;
  if (!isProtected && !insecure && listen === undefined) return transport;
  throw new RangeError(
    "Cannot start a member: `insecure`, `listen`, `secret` and `tls` cannot be combined with `transport`. Set them in the options of the transport",
  );
}

/**
 * Checks that the other options allow the member to recover its data.
 *
 * @throws {RangeError} If they do not.
 */
function checkRecovery(
  { forceNewCluster, id, join, members = [], restore, storage }:
    & Pick<
      MemberOptions<never, never, never, never>,
      "forceNewCluster" | "id" | "join" | "restore" | "storage"
    >
    & { readonly members: readonly MemberAddress[] | undefined },
): void {
  if (restore === undefined && forceNewCluster === undefined) return;
  const name = restore === undefined ? "forceNewCluster" : "restore";
  const refuse = (why: string) => {
    throw new RangeError(
      `Cannot start a member with the option \`${name}\`: ${why}`,
    );
  };
  if (restore !== undefined && forceNewCluster !== undefined) {
    refuse("`forceNewCluster` is set, too");
  }
  if (storage !== undefined) {
    refuse("`storage` is set, expected only `directory`");
  }
  if (join === true) refuse("`join` is true, but the member starts a cluster");
  if (restore !== undefined && !members.some((member) => member.id === id)) {
    refuse(`\`members\` does not contain member ${id}`);
  }
}
