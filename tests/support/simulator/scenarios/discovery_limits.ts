/**
 * The assumption of docs/deployment/clustering.md: which disks a group can lose without
 * splitting or stopping for good.
 *
 * @module
 */
import type { RawNode } from "../../../../src/core/raw_node.ts";
import type { ConfState, MemberId } from "../../../../src/core/types.ts";
import type { Server } from "./deployment.ts";
import type { DiscoveryChecks } from "./discovery_checks.ts";

/** What the limits need to know about the servers. */
export interface Fleet {
  readonly checks: DiscoveryChecks;
  /**
   * The option `members` of each server: it lists this many servers from the
   * first one on, or expects this many behind the DNS name.
   */
  readonly sizes: ReadonlyMap<Server, number>;
  /** Servers that have lost a disk on which they had voted or stored entries. */
  readonly wiped: ReadonlySet<Server>;
}

/**
 * Returns true if the option `members` of every server names a member that has
 * entries, other than `lost`. With a DNS name, this implies that fewer than
 * `expect` servers are empty, because every server is among those it expects.
 */
export function keepsGroup(fleet: Fleet, lost?: Server): boolean {
  const { checks, sizes } = fleet;
  const keepers = [...sizes.keys()].filter((server) => {
    const { id = 0, stableIndex = 0 } = checks.coreOf(server) ?? {};
    const isMember = checks.conf?.addresses.some((it) => it.id === id);
    return server !== lost && stableIndex > 0 && isMember;
  });
  return [...sizes.values()].every((size) => {
    const others = [...sizes].filter(([server, own]) =>
      own === size && !keepers.includes(server)
    );
    return others.length < size && keepers.some(({ number }) => number <= size);
  });
}

/** Returns the members that have their disks, if `lost` loses its own. */
export function keptMembers(fleet: Fleet, lost?: Server): RawNode[] {
  return [...fleet.sizes.keys()].flatMap((server) => {
    const core = fleet.checks.coreOf(server);
    if (core === undefined || server === lost) return [];
    const isRefilled = core.stableIndex > 0 && !core.status().fresh;
    const isFirst = !fleet.wiped.has(server) && core.conf.voters.length > 0;
    return isRefilled || isFirst ? [core] : [];
  });
}

/**
 * Returns true if every configuration that may still count has a quorum without
 * `lost`.
 */
export function keepsQuorum(fleet: Fleet, lost: Server): boolean {
  const own = fleet.checks.coreOf(lost);
  if (own === undefined) return true;
  const kept = keptMembers(fleet, lost);
  const isKept = (id: MemberId) => kept.some((core) => core.id === id);
  const isQuorum = (ids: readonly MemberId[]) =>
    ids.length === 0 || 2 * ids.filter(isKept).length > ids.length;
  const holds = ({ staging, voters, votersOutgoing }: ConfState) =>
    // The leader may be about to promote a member that has lost its disk.
    isQuorum([...voters, ...staging.filter((id) => !isKept(id))]) &&
    isQuorum(votersOutgoing);
  const conf = fleet.checks.conf ?? own.conf;
  // A witness completes a quorum, but cannot supply the entries.
  const hasCopy = (core: RawNode) =>
    conf.voters.includes(core.id) && !conf.witnesses.includes(core.id) &&
    core.stableIndex >= own.lastIndex &&
    core.termAt(own.lastIndex) === own.termAt(own.lastIndex);
  return holds(conf) &&
    kept.every((core) =>
      fleet.checks.confsAfterCrash(core).every((conf) =>
        !conf.voters.includes(core.id) || holds(conf)
      )
    ) &&
    (conf.witnesses.length === 0 || kept.some(hasCopy));
}
