/**
 * Bugs of hosts that find their group without an id.
 *
 * @module
 */
import type { Bug, Mutant } from "../mutant.ts";

const DECISION = "src/host/startup/discovery/decision.ts";
const RESPONSES = "src/host/startup/discovery/responses.ts";
const SEARCH = "src/host/startup/discovery/search.ts";

const BUGS: readonly Bug[] = [
  {
    id: "bootstrap-ignores-silent-hosts",
    hazard: "H80",
    what: "a host bootstraps although an initial member does not respond",
    patches: [{
      find: `if (finding.type !== "empty") return [describe(finding)];`,
      replace: `if (finding.type !== "empty") return [];`,
    }],
  },
  {
    id: "bootstrap-ignores-other-lists",
    hazard: "H87",
    what: "a host bootstraps with hosts that list other members",
    patches: [{
      find: `if (isSame(numberedByAddress(finding.members), own)) return [];`,
      replace: `if (finding.members.length > 0) return [];`,
    }],
  },
  {
    id: "bootstrap-numbers-unsorted",
    hazard: "H87",
    what: "the initial ids depend on the order of the list",
    patches: [{
      file: "src/host/initial_members.ts",
      find: `left.address < right.address ? -1 : 1`,
      replace: `0`,
    }],
  },
  {
    id: "bootstrap-ignores-explicit-ids",
    hazard: "H87",
    what:
      "a host keeps its own numbers although another host has the option `id`",
    patches: [{
      find: `return { type: "bootstrap", members };`,
      replace: `return { type: "bootstrap", members: own };`,
    }],
  },
  {
    id: "bootstrap-with-fewer-hosts",
    hazard: "H87",
    what: "fewer hosts than `expect` bootstrap a group",
    patches: [{
      find: `found.size === seeds.expect`,
      replace: `found.size <= seeds.expect`,
    }],
  },
  {
    id: "bootstrap-with-more-hosts",
    hazard: "H87",
    what: "more hosts than `expect` bootstrap a group",
    patches: [{
      find: `found.size === seeds.expect`,
      replace: `found.size >= seeds.expect`,
    }],
  },
  {
    id: "bootstrap-despite-join",
    hazard: "H87",
    what: "a host with the option `join` bootstraps a group",
    patches: [{
      file: SEARCH,
      find: `if (join) {`,
      replace: `if (join && false) {`,
    }],
  },
  {
    id: "search-forgets-group",
    hazard: "H80",
    what: "a host that has seen a committed entry offers to bootstrap again",
    patches: [{
      find: `this.#hasCommitted ? this.#known : undefined`,
      replace: `undefined`,
    }],
  },
  {
    id: "search-trusts-any-entry",
    what:
      "a host never bootstraps after it has seen an entry that is then lost",
    patches: [{
      find: `this.#hasCommitted ? this.#known : undefined`,
      replace: `this.#known`,
    }],
  },
  {
    id: "search-asks-only-seeds",
    what: "a host does not find a leader that is not on its list",
    patches: [{
      find: `[...addresses, ...this.#known ?? []]`,
      replace: `addresses`,
    }],
  },
  {
    id: "search-chooses-a-cluster",
    hazard: "H87",
    what: "a host joins one of two clusters that it finds",
    patches: [{
      find: `  if (other !== undefined) {
    return wait(`,
      replace: `  if (other !== undefined && false) {
    return wait(`,
    }],
  },
  {
    id: "search-asks-oldest-leader",
    what: "a host asks a leader although it has found a newer one",
    patches: [{
      find: `right.term - left.term`,
      replace: `left.term - right.term`,
    }],
  },
  {
    id: "probe-hides-uncommitted",
    hazard: "H80",
    what: "a member claims to be empty until it knows of a commit",
    patches: [{
      find: `if (lastIndex === 0)`,
      replace: `if (commitIndex === 0)`,
    }],
  },
  {
    id: "join-ignores-version",
    hazard: "H90",
    what: "a leader accepts a delayed request to join",
    patches: [{
      find: `  const { storageId, version } = applicant;`,
      replace: `  const { storageId } = applicant;
  const { version } = member.status().conf;`,
    }],
  },
  {
    id: "join-without-barrier",
    what: "a leader without a quorum hands out an id",
    patches: [{
      file: RESPONSES,
      find: `await member.reads.barrier(wait);`,
      replace: ``,
    }],
  },
  {
    id: "join-ignores-removal",
    what: "a removed address joins again by itself",
    patches: [{
      find: `conf.removedAddresses?.includes(address) === true`,
      replace: `false`,
    }],
  },
  {
    id: "join-registers-nothing",
    hazard: "H80",
    what: "a leader hands out an id without registering the storage",
    patches: [{
      file: RESPONSES,
      find: `{ type: "register", id, storageId },`,
      replace: ``,
    }],
  },
  {
    id: "join-retry-of-any-disk",
    hazard: "H80",
    what: "an empty disk gets the id of a non-voter that had another disk",
    patches: [{
      find: `owner === storageId &&`,
      replace: `owner !== undefined &&`,
    }],
  },
  {
    id: "join-retry-of-voter",
    hazard: "H80",
    what: "a voter that has lost its log but not its storage keeps its id",
    patches: [{
      find: ` && !conf.voters.includes(old.id)`,
      replace: ``,
    }],
  },
  {
    id: "join-retry-replaces",
    what: "each retry of a request to join gets a new id",
    patches: [{
      find: `owner === storageId &&`,
      replace: `false &&`,
    }],
  },
  {
    id: "join-takes-any-unregistered-id",
    hazard: "H80",
    what:
      "an empty disk gets the id of a voter whose disk is not registered yet",
    patches: [{
      find: ` && old.role === "staging"`,
      replace: ``,
    }],
  },
  {
    id: "join-takes-acknowledged-id",
    hazard: "H80",
    what:
      "an empty disk gets the id of a staging member that has acknowledged entries",
    patches: [{
      find: `old.matchIndex === 0`,
      replace: `true`,
    }],
  },
  {
    id: "join-ignores-admission",
    what: "a host does not get the id that `admit` has returned",
    patches: [{
      find: `owner === undefined &&`,
      replace: `false &&`,
    }],
  },
  {
    id: "join-replaces-live-member",
    what: "a leader replaces a member that has just responded",
    patches: [{
      find: `(old.lastContactMs ?? Infinity) < electionMs`,
      replace: `electionMs < 0`,
    }],
  },
  {
    id: "join-replaces-waking-member",
    what: "a leader replaces a quiesced member before it can respond",
    patches: [{
      find: `if (wasQuiesced)`,
      replace: `if (wasQuiesced && electionMs < 0)`,
    }],
  },
  {
    id: "join-forgets-role",
    hazard: "H89",
    what: "a learner or a witness returns as a voter",
    patches: [{
      find: `old.role === "voter" ? "staging" : old.role`,
      replace: `"staging"`,
    }],
  },
  {
    id: "removed-joiner-waits",
    what: "a member that was removed before its first entry waits forever",
    patches: [{
      file: DECISION,
      find: `removed.includes(id))`,
      replace: `removed.includes(-id))`,
    }],
  },
  {
    id: "outrun-member-waits",
    what: "an initial member waits forever although others have bootstrapped",
    patches: [{
      find: `clusterId !== conf.clusterId`,
      replace: `clusterId < 0`,
    }],
  },
  {
    id: "blank-member-ignores-dns",
    what:
      "a member that has not voted keeps initial members that DNS no longer shows",
    patches: [{
      find: `isSame(own, members) ? undefined`,
      replace: `own.length > 0 ? undefined`,
    }],
  },
  {
    id: "voter-follows-dns",
    hazard: "H87",
    what: "a member that has voted starts again with other initial members",
    patches: [{
      find: `term > 0 || members.length === 0`,
      replace: `members.length === 0`,
    }],
  },
  {
    id: "stranded-member-restarts",
    what: "a member that has stopped in a dead end starts in it again",
    patches: [{
      find: `|| !isInDoubt) return false;`,
      replace: `|| isInDoubt || !isInDoubt) return false;`,
    }],
  },
  {
    id: "blank-member-keeps-id",
    what:
      "a member that has neither voted nor stored entries does not search again",
    patches: [{
      find: `stored !== undefined && !isBlank(stored)) return stored.id`,
      replace: `stored !== undefined) return stored.id`,
    }],
  },
  {
    id: "removed-address-forgotten",
    what: "a configuration does not record the address of a removed member",
    patches: [{
      find: `if (address !== undefined) draft.removedAddresses.push(address);`,
      replace: ``,
    }],
  },
  {
    id: "removed-address-kept",
    what: "an address stays barred although a member has it again",
    patches: [{
      find: `.filter((address) => !used.has(address))`,
      replace: ``,
    }],
  },
  {
    id: "replacement-shares-address",
    what: "a new witness cannot take the address of the one that it replaces",
    patches: [{
      find: ` && !isRemoved(other.id)`,
      replace: ``,
    }],
  },
];

/** All mutants of this file. */
export const DISCOVERY_BUGS: readonly Mutant[] = BUGS.map((bug) => ({
  hazard: "–",
  ...bug,
  scenario: "discovery",
  tests: ["tests/unit/host/startup/discovery_test.ts"],
}));
