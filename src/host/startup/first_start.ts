/**
 * Determines a member's configuration and addresses at startup. The first
 * start uses the options, later starts use the stored data. Also checks that the
 * data of the state machine fits the log.
 *
 * @module
 */
import {
  type ConfState,
  EMPTY_CONF,
  type Entry,
  type GroupId,
  INITIAL_HARD_STATE,
  type MemberAddress,
  type MemberId,
} from "../../core/types.ts";
import { deriveClusterId } from "../../codec/hash.ts";
import { copyError, isRaftError, RaftError } from "../../contracts/errors.ts";
import { isSame } from "../../util/is_same.ts";
import type { ExtendedMachine } from "../../contracts/state_machine.ts";
import type { GroupStatus } from "../../contracts/status.ts";
import {
  newestConf,
  type Storage,
  type StoredGroup,
} from "../../contracts/storage.ts";
import { addressOf } from "../membership/membership_change.ts";
import type { MemberLocations } from "../peers/locations.ts";
import type { Peers } from "../peers/peers.ts";
import { removalReason } from "../context/stop_reasons.ts";
import {
  SELF_LISTED,
  toInitialMembers,
  withoutRoles,
  witnessesIn,
} from "../initial_members.ts";
import type {
  FirstOptions,
  GroupSettings,
  InitialMember,
  StartSettings,
} from "../options.ts";
import type { HostSettings } from "../settings.ts";
import { ignoreDamage } from "../context/log_size.ts";

/** Maximum size of the entries that one call reads from the storage. */
const READ_BYTES = 1 << 20;

/**
 * Returns true if a stored member has neither voted nor heard from a leader.
 * Nobody relies on it yet, so its options can still be corrected.
 */
function isBlank({ damage, hardState, lastIndex }: StoredGroup): boolean {
  return damage === undefined && hardState.term === 0 && lastIndex === 0;
}

/**
 * Returns true if the options replace a stored member, because the member is
 * blank and was created with another id or other initial members.
 */
export function isSuperseded(
  stored: StoredGroup,
  { id: member, members = [], join }: FirstOptions,
): boolean {
  const isComplete = join || members.some(({ id }) => id === member);
  if (!isBlank(stored) || !isComplete) return false;
  // Let `firstState` reject the combination of `join` and `members`.
  if (join && members.length > 0) return true;
  const given = sortedById(members);
  return stored.id !== member ||
    !isSame(given, toInitialMembers(stored.snapshot.conf));
}

/**
 * Returns the id of a member from the options or from its data. Returns
 * `undefined` if the group has to choose the id. A blank member requests a new
 * id, because its group may have removed it.
 *
 * @throws {RangeError} If the options determine no id, or do not list this
 * host.
 */
export function identify(
  { id, join, members, seeds }: StartSettings,
  stored: StoredGroup | undefined,
  address: string,
): MemberId | undefined {
  if (id !== undefined) return id;
  if (stored !== undefined && !isBlank(stored)) return stored.id;
  if (seeds !== undefined) {
    // A mistyped address would otherwise join as an additional voter.
    if (join || "dns" in seeds || lists(seeds, address)) return undefined;
    throw new RangeError(
      `Cannot start a group: \`members\` does not include this host's address "${address}". Correct one of them, or set \`join\` to join through the listed hosts`,
    );
  }
  const found = members?.find((member) => member.address === address)?.id ??
    stored?.id;
  if (found !== undefined) return found;
  throw new RangeError(
    members === undefined
      ? "Cannot start a group: it has no data yet, and the option `members` is missing. List the addresses of the group's hosts"
      : `Cannot start a group: \`id\` is missing, and no id in \`members\` has the address "${address}"`,
  );
}

/**
 * Returns the address in the stored groups, or the `address` option if there
 * are none or the host has moved.
 *
 * @param first The group that starts together with the host, if there is one.
 * @throws {RangeError} If the `address` option is required and missing.
 * @throws {RaftError} `identityMismatch` if `recovery.moved` is set, but the
 * storage has no groups. The host would otherwise create its groups again,
 * without their data.
 */
export function hostAddress(
  { address, recovery: { moved } }: HostSettings,
  groups: readonly StoredGroup[],
  first?: StartSettings,
): string {
  if (moved && groups.length === 0) {
    throw new RaftError(
      "identityMismatch",
      "Cannot start a host with the option `recovery.moved`: its storage has no groups",
    );
  }
  const relevant = groups.filter((group) =>
    address === undefined || !isBlank(group)
  );
  const known = relevant.flatMap((group) =>
    addressOf(newestConf(group).conf, group.id) ?? []
  );
  // The groups disagree if the host moved again before all of them had recorded
  // its previous move.
  const isNew = moved || address !== undefined && known.includes(address);
  const chosen = isNew ? address : known[0] ?? address;
  if (chosen !== undefined) return chosen;
  const isUnlisted = first?.id !== undefined && first.members !== undefined &&
    !first.join &&
    !first.members.some(({ id }) => id === first.id);
  if (!moved && isUnlisted) {
    const ids = first.members.map(({ id }) => id).join(", ") || "none";
    throw new RangeError(
      `Cannot start a member: \`members\` has no address for member ${first.id}, and the storage contains no address yet. \`members\` lists: ${ids}`,
    );
  }
  const hasNoMembers = first !== undefined && !first.join &&
    first.members === undefined && first.seeds === undefined;
  if (!moved && hasNoMembers) {
    throw new RangeError(
      "Cannot start a member: the option `members` is missing, and the storage contains no address yet. Set `address`, and list the addresses of all members",
    );
  }
  throw new RangeError(
    moved
      ? "Cannot start a host with the option `recovery.moved`: the option `address` is missing. Set it to the new address of this host"
      : "Cannot start a host: the option `address` is missing, and the storage contains no address yet. Set it to the address at which other hosts reach this host",
  );
}

/**
 * Checks that a stored group is intact, and belongs to a member and to this
 * host.
 *
 * @throws {RaftError} `corrupt` if the group is damaged. `identityMismatch` if
 * the data belongs to another member, or if the configuration has a different
 * address for this member. `replacedDisk` if the configuration has a different
 * data directory for this member.
 * @throws {RangeError} If the options would bootstrap a second group.
 */
export function checkOwner(
  { group, id: member, mustStayAlone }: Pick<
    GroupSettings,
    "group" | "id" | "mustStayAlone"
  >,
  stored: StoredGroup,
  host: {
    readonly address: string;
    readonly storageId: string;
    readonly moved: boolean;
  },
): void {
  if (stored.damage !== undefined) throw stored.damage;
  const what = `Cannot start group ${group} as member ${member}`;
  if (stored.id !== member) {
    throw new RaftError(
      "identityMismatch",
      `${what}: the data belongs to member ${stored.id}`,
    );
  }
  const { conf } = newestConf(stored);
  const registered = conf.storageIds.find(({ id }) => id === member);
  if (registered !== undefined && registered.storageId !== host.storageId) {
    // Do not rely on the other voters to refuse this member. If this member is
    // the only voter, it would elect itself and replace entries that learners
    // have (H80).
    const { version } = conf;
    const reason = removalReason(group, { reason: "replacedDisk", version });
    throw new RaftError(reason.code, `${what}: ${reason.message}`);
  }
  const own = addressOf(conf, member);
  if (mustStayAlone && own !== undefined && conf.addresses.length > 1) {
    throw new RangeError(`${what}: the member has peers, but ${SELF_LISTED}`);
  }
  if (own === undefined || own === host.address || host.moved) return;
  throw new RaftError(
    "identityMismatch",
    isBlank(stored)
      ? `${what}: \`members\` lists it at "${own}", but \`address\` is "${host.address}". Correct one of them`
      : `${what}: the configuration has the address "${own}" for this member, but this host is at "${host.address}". If the member moved, start the host with the option \`recovery.moved\``,
  );
}

/**
 * Checks that a member can find the others after a move.
 *
 * @throws {RangeError} If `members` has only new addresses and no ids, because
 * such a list does not say which member is where.
 */
export function checkMove({ seeds }: StartSettings, stored: StoredGroup): void {
  if (seeds === undefined || "dns" in seeds || seeds.length < 2) return;
  const { addresses } = newestConf(stored).conf;
  const others = addresses.filter(({ id }) => id !== stored.id);
  if (others.length === 0) return;
  if (others.some(({ address }) => lists(seeds, address))) return;
  const before = addresses.map(({ address, id }) => `${id} at "${address}"`);
  throw new RangeError(
    `Cannot start group ${stored.group} with \`recovery.moved\`: \`members\` has new addresses without ids. List each member as \`{ id, address }\`. The members were ${
      before.join(", ")
    }`,
  );
}

/**
 * Adds a hint to a `listenFailed` error if the host used the address of its
 * stored groups instead of the `address` option.
 */
export function explainAddress(
  error: unknown,
  { address, given = address }: {
    readonly address: string;
    readonly given?: string | undefined;
  },
): unknown {
  if (given === address || !isRaftError(error, "listenFailed")) return error;
  const message =
    `${error.message}. This is the host's address in its stored groups. If the host is at "${given}" now, start it with the option \`recovery.moved\`. If its directory is a copy of another host's, move it aside and start with an empty one`;
  return copyError(error, { message, cause: error });
}

/**
 * Returns the addresses of the members of a stored group. This host's member is
 * at `address`. For the other members, an address in `members` replaces the one
 * in the stored configuration.
 *
 * If the stored configuration already has this host's address, it is unknown
 * which address of another member is newer:
 *
 * - `members` is outdated if the other member has moved again since the list
 *   was written.
 * - The configuration is outdated if the other member has moved, but this host
 *   has not.
 *
 * This member therefore tries both.
 */
export function locateMembers(
  stored: StoredGroup,
  { address: own, members = [] }: {
    readonly address: string;
    readonly members?: readonly MemberAddress[] | undefined;
  },
): MemberLocations {
  const { conf, index } = newestConf(stored);
  const moved = new Map(members.map(({ id, address }) => [id, address]));
  moved.set(stored.id, own);
  const isRecorded = addressOf(conf, stored.id) === own;
  return {
    index,
    members: conf.addresses.map(({ id, address: stored }) => {
      const address = moved.get(id) ?? stored;
      return {
        id,
        stored,
        address,
        isUnsure: isRecorded && address !== stored,
      };
    }),
  };
}

/**
 * Extends the tail of a stored group to all uncommitted entries. They may
 * contain new addresses, without which no leader can be elected to commit them.
 */
export async function withUncommitted(
  storage: Pick<Storage, "read">,
  stored: StoredGroup,
): Promise<StoredGroup> {
  const { firstIndex, group, hardState, lastIndex, tail } = stored;
  const through = (tail[0]?.index ?? lastIndex + 1) - 1;
  const missing: Entry[] = [];
  let from = Math.max(hardState.commit + 1, firstIndex);
  while (from <= through) {
    const range = { group, from, through, maxBytes: READ_BYTES };
    const entries = await storage.read(range).catch(ignoreDamage);
    if (entries.length === 0) return stored;
    missing.push(...entries);
    from += entries.length;
  }
  return missing.length === 0
    ? stored
    : { ...stored, tail: [...missing, ...tail] };
}

/**
 * Checks a state machine with its own disk.
 *
 * @throws {RaftError} `identityMismatch` if the machine has applied entries
 * that are missing from the log. The log will get different entries at these
 * indexes, and the machine would miss their commands.
 */
export function checkMachineIndex<C, R, Q, A>(
  { appliedIndex = 0 }: ExtendedMachine<C, R, Q, A, unknown>,
  { group, lastIndex }: StoredGroup,
): void {
  if (appliedIndex <= lastIndex) return;
  throw new RaftError(
    "identityMismatch",
    `Cannot start group ${group}: the state machine has applied entry ${appliedIndex}, but the log ends at entry ${lastIndex}. The log was repaired or is new, so the files of the state machine may be the only copy of the data. Do not delete them. If the storage is the right one, and the other members, this log or a backup have the data, move the files aside so that the member rebuilds them`,
  );
}

/** The data that distinguishes a new group from all other groups. */
export interface GroupName {
  readonly deployment: string;
  readonly group: GroupId;
  /** A random number that makes the group unique. */
  readonly serial: number;
}

/**
 * Returns the state of a group without data. A joining member starts with an
 * empty configuration and receives the rest from the leader.
 *
 * @throws {RangeError} If `members` does not include this member, or if a
 * joining member has the `members` option.
 */
export function firstState(
  options: FirstOptions,
  name: GroupName,
): StoredGroup {
  return {
    group: name.group,
    id: options.id,
    hardState: INITIAL_HARD_STATE,
    snapshot: { index: 0, term: 0, conf: firstConf(options, name) },
    firstIndex: 1,
    lastIndex: 0,
    prevTerm: 0,
    termRuns: [],
    tail: [],
  };
}

function firstConf(
  { id: member, members = [], join }: FirstOptions,
  name: GroupName,
): ConfState {
  if (join) {
    if (members.length === 0) return EMPTY_CONF;
    throw new RangeError(
      "Cannot start a group: `members` cannot be combined with `join` and `id`. Leave out `members`, and set `address`",
    );
  }
  if (!members.some(({ id }) => id === member)) {
    const ids = members.map(({ id }) => id).join(", ") || "none";
    throw new RangeError(
      `Cannot start a group: it has no data yet, and member ${member} is missing from members: ${ids}`,
    );
  }
  const sorted = sortedById(members);
  return {
    ...EMPTY_CONF,
    voters: sorted.map(({ id }) => id),
    witnesses: witnessesIn(sorted).map(({ id }) => id),
    addresses: withoutRoles(sorted),
    clusterId: members.length === 1
      ? deriveClusterId(name.serial)
      : sharedClusterId(name, members),
  };
}

/**
 * All initial members compute the same cluster id, unless their lists differ.
 * The first election relies on this to compare the lists.
 */
function sharedClusterId(
  { deployment, group }: Omit<GroupName, "serial">,
  members: readonly InitialMember[],
): number {
  return deriveClusterId([deployment, group, sortedById(members)]);
}

function lists(members: readonly MemberAddress[], address: string): boolean {
  return members.some((member) => member.address === address);
}

function sortedById(members: readonly InitialMember[]): InitialMember[] {
  return [...members].sort((left, right) => left.id - right.id);
}

/**
 * Describes the entries in `members` that the group never had. An
 * operator who has edited the list probably expects them to be members.
 */
export function describeIgnoredMembers(
  { conf, group, id: member }: GroupStatus,
  peers: Pick<Peers, "addressOf">,
  { deployment, members = [] }: {
    readonly deployment: string;
    readonly members: readonly MemberAddress[] | undefined;
  },
): string[] {
  const ignored = members.filter(({ id, address }) =>
    id !== member && !conf.removed.includes(id) &&
    address !== addressOf(conf, id) &&
    (addressOf(conf, id) === undefined || address !== peers.addressOf(id))
  );
  if (ignored.length === 0) return [];
  // The initial list remains valid after its members have moved.
  if (sharedClusterId({ deployment, group }, members) === conf.clusterId) {
    return [];
  }
  return ignored.map(({ id, address }) => {
    const actual = addressOf(conf, id);
    const fact = actual === undefined
      ? "the group never had this member"
      : `the group has this member at "${actual}"`;
    return `\`members\` lists member ${id} at "${address}", but ${fact}: the list only bootstraps a group, and changeMembership() changes it afterwards`;
  });
}
