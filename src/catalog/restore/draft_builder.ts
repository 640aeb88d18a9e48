/**
 * Builds a draft, the hidden group of a restore. The host that received the
 * call stores the backup as the draft's only voter, checks the state, and then
 * adds the other hosts as it would add new servers.
 *
 * @module
 */
import type { BackupReader } from "../../codec/backup_format.ts";
import { deriveClusterId } from "../../codec/hash.ts";
import { RaftError } from "../../contracts/errors.ts";
import { internalsOf, RESERVE } from "../../contracts/machine_internals.ts";
import type { GroupStatus, MemberStatus } from "../../contracts/status.ts";
import { EMPTY_CONF, type Term } from "../../core/types.ts";
import type { LocalHost } from "../../host/local_host.ts";
import { KvMachine } from "../../machines/kv/machine.ts";
import {
  countSkipped,
  FIRST_RECOVERY_TERM,
  LAST_RECOVERY_TERM,
  recoveryTerm,
} from "../../codec/recovery_term.ts";
import { liftFence, restoreGroup } from "../../rsm/restore_group.ts";
import type { SessionSection } from "../../rsm/session_snapshot.ts";
import { formatBytes } from "../../util/format_bytes.ts";
import { nameOption, phrase, phraseError } from "../../util/phrase.ts";
import { noop } from "../../util/tasks.ts";
import { SILENT_MS } from "../reconcile/bootstrap.ts";
import {
  findHidden,
  isReplacing,
  type Restore,
} from "../decisions/restores.ts";
import { DRAFT_PREFIX, draftOf, groupOf, isDraft } from "../list/entries.ts";
import { holdsCatalog } from "../list/view.ts";
import { readNamedGroup } from "./group_backup.ts";
import type {
  LocalGroups,
  LocalGroupsOptions,
} from "../reconcile/local_groups.ts";
import { hasVote } from "../reconcile/group_members.ts";
import type { CreateGroupOptions } from "../types.ts";

/** Asks a host whether its machine has loaded a draft, or has `"failed"` to. */
export const LOADED = "balsa.catalog.loaded";
/** The terms that a draft leaves for elections of the group that it follows. */
const SPARE_TERMS = 10;
/** The numbers of one term are enough for this many entries. */
const ENTRIES_PER_TERM = 10_000;
/** The most revisions that any release has skipped for a term before a recovery's. */
const MAX_SKIP_PER_TERM = 100_000_000;
/**
 * Maximum index, term and membership version of a backup. No real group reaches
 * it, and an overflow would fail the whole host's storage.
 */
const MAX_COUNTER = 2 ** 48;

/** Interval of the requests to a host that has no vote in the draft yet. */
const ASK_MS = 1_000;
/** A host retries a failed start several times within this time. */
const FAILING_MS = 3_000;
/** How much longer than other hosts one with an earlier release may take. */
const EARLIER_RELEASE_MS = 15_000;

/** A restore, and what its call has specified. */
type DraftRequest = Restore & Pick<CreateGroupOptions, "from" | "timers"> & {
  /** Prefix of the call's error messages. */
  readonly action: string;
  readonly deadline: number;
};

export class DraftBuilder {
  /** The term in which the draft begins. Set by `load`. */
  firstTerm: Term = 0;
  readonly #groups: LocalGroups;
  readonly #request: DraftRequest;
  readonly #host: LocalHost;
  readonly #startedAt: number;
  /** When a majority had loaded the draft. */
  #majorityAt: number | undefined;
  /** When to stop waiting for the hosts beyond a majority. */
  #proceedAt: number | undefined;
  #failingSince: number | undefined;
  #hasEffects = false;
  /** The latest response of each host to `LOADED`, by member id. */
  readonly #loaded = new Map<number, unknown>();
  /** When each host was last asked. `Infinity` while it has not responded. */
  readonly #askedAt = new Map<number, number>();

  constructor(
    groups: LocalGroups,
    request: DraftRequest,
  ) {
    this.#groups = groups;
    this.#request = request;
    this.#host = groups.options.host;
    this.#startedAt = groups.options.host.clock.now();
  }

  /** Stores the backup and starts this host's member. */
  async load(backup: AsyncIterable<Uint8Array>): Promise<void> {
    const { action, from, group, name } = this.#request;
    const replace = isReplacing(this.#request);
    const machine = this.#groups.options.newMachine(name, group);
    const { quota } = internalsOf(machine);
    const { list } = this.#groups;
    await readNamedGroup(
      backup,
      { action, from, name, replace },
      (reader) => {
        const hidden = findHidden(list, this.#request, reader.manifest.group);
        if (hidden) throw new RaftError("groupExists", hidden);
        return this.#store(reader, { hasQuota: quota !== undefined });
      },
    );
    await this.#groups.startMember({ group, name }, machine);
    // A cluster's backup without any named groups looks like the backup of a
    // single group, but that group is the catalog.
    if (machine instanceof KvMachine && holdsCatalog(machine)) {
      throw new RangeError(`${action}: the backup contains only a catalog`);
    }
    if (quota) this.#checkQuota(quota.stateBytes());
  }

  /**
   * Continues to replicate the loaded draft. Returns why it must not become
   * visible yet, or `null`.
   *
   * @throws {RaftError} If the release of a host cannot use the state.
   */
  advance(): string | null {
    const { group, name } = this.#request;
    const status = this.#statusOf(draftOf(name));
    if (status === undefined) return "this host has not started it yet";
    const { stopped, versions } = status;
    if (stopped !== null) throw new RaftError(stopped.code, stopped.message);
    const { checkedPercent, own = 1, problem, stored = 1 } = versions ?? {};
    if (own < stored) {
      throw new RaftError(
        "unsupportedFormat",
        `The backup has version ${stored} of the machine, but this host runs version ${own}`,
      );
    }
    if (problem !== undefined) throw new RaftError("machineFailed", problem);
    if (checkedPercent !== undefined) return "the release check is running";
    const voters = this.#groups.options.catalog.status().members.filter(
      hasVote,
    );
    // The draft is not ready if the hosts that have failed were its quorum.
    const failure = this.#findFailure(voters, status);
    if (failure !== undefined) return failure;
    if (!status.ready || status.behind) {
      return "its member on this host is not ready";
    }
    this.#groups.reconcileMembersOf(group);
    const obstacle = this.#findMissingHosts(voters, status);
    // The drafts of other hosts may have taken the room in the meantime.
    if (obstacle !== null || this.#checkQuota(status.stateBytes ?? 0)) {
      return obstacle;
    }
    return "other restores hold the room that it needs";
  }

  #findMissingHosts(
    voters: readonly MemberStatus[],
    { members, role, versions }: GroupStatus,
  ): string | null {
    const replicas = members.filter(({ id }) =>
      voters.some((voter) => voter.id === id)
    );
    const { own = 1, stored = 1 } = versions ?? {};
    const outdated = replicas.find(({ version }) =>
      (version ?? stored) < stored
    );
    // A canceled move only brings back the state that these hosts already had.
    if (outdated !== undefined && this.#request.kind !== "rollback") {
      throw new RaftError(
        "unsupportedFormat",
        `The backup has version ${stored} of the machine, but member ${outdated.id} runs version ${outdated.version}`,
      );
    }
    const voting = replicas.filter(hasVote);
    // A voter has stored all the data, but its machine may still fail on it. A
    // witness has a vote before it has ever responded. So a silent witness counts
    // only once all hosts have a vote, when every quorum of the group is a
    // majority of the hosts.
    const usable = voting.filter(({ id, matchIndex, role }) =>
      role === "voter"
        ? this.#loaded.get(id) === true
        : matchIndex || voting.length === voters.length
    );
    if (usable.length <= voters.length / 2) {
      return "a majority of the hosts must have loaded its data";
    }
    // With only two of three hosts as voters, the group would depend on both.
    // So wait for the remaining hosts about as long as the majority took, but
    // no longer, because a host that is down or stuck must not fail the call.
    const now = this.#host.clock.now();
    this.#proceedAt ??= now + Math.min(
      now - this.#startedAt + SILENT_MS,
      (this.#request.deadline - now) / 2,
    );
    // A host that has yet to respond may run a release that is too old for the
    // backup, or that prevents its migration.
    this.#majorityAt ??= now;
    const unheardMs = own > 1 ? now - this.#majorityAt : Infinity;
    const joining = replicas.filter((one) =>
      !hasVote(one) &&
      (role !== "leader" || (one.lastContactMs ?? unheardMs) < SILENT_MS)
    );
    // Only a voter can keep a defined machine from migrating during a rolling upgrade.
    const earlier = joining.find(({ version }) => (version ?? own) < own);
    if (earlier !== undefined && this.#hasEffects) {
      const reason =
        `member ${earlier.id} runs an earlier release, and is still catching up`;
      if (now < this.#proceedAt + EARLIER_RELEASE_MS) return reason;
      throw new RaftError(
        "timeout",
        `The group would migrate too early: ${reason}. Upgrade or stop that member`,
      );
    }
    const isJoining = replicas.length < voters.length || joining.length > 0 ||
      voting.some(({ id, role }) => role === "voter" && !this.#loaded.get(id));
    return isJoining && now < this.#proceedAt ? "a host is catching up" : null;
  }

  /** @throws {RaftError} If half of the hosts with data keep failing to load it. */
  #findFailure(
    voters: readonly MemberStatus[],
    { conf }: GroupStatus,
  ): string | undefined {
    const now = this.#host.clock.now();
    const hosts = voters.filter(({ role }) => role === "voter");
    for (const host of hosts) {
      this.#ask(host, conf.voters.includes(host.id) ? 0 : ASK_MS);
    }
    const failed = hosts.filter(({ id }) => this.#loaded.get(id) === "failed");
    if (failed.length < hosts.length / 2) return this.#failingSince = undefined;
    this.#failingSince ??= now;
    const reason = `member ${failed[0]?.id} cannot load the backup`;
    if (now - this.#failingSince < FAILING_MS) return reason;
    throw new RaftError(
      "machineFailed",
      `The machine of ${reason}. Its log has the reason`,
    );
  }

  #ask({ address, id }: MemberStatus, pauseMs: number): void {
    const { clock } = this.#host;
    const askedAt = this.#askedAt.get(id) ?? this.#startedAt;
    if (this.#loaded.get(id) === true || clock.now() - askedAt < pauseMs) {
      return;
    }
    this.#askedAt.set(id, Infinity);
    void this.#host.request(address, LOADED, this.#request.group)
      .then((response) => this.#loaded.set(id, response), noop)
      .then(() => this.#askedAt.set(id, clock.now()));
  }

  async #store(
    reader: BackupReader,
    { hasQuota }: { hasQuota: boolean },
  ): Promise<void> {
    const { manifest } = reader;
    const { address, clock, memory, storageId } = this.#host;
    const request = this.#request;
    const { action, group, kind, name, timers } = request;
    const { id } = this.#groups.options.catalog;
    checkManifest(manifest);
    const { chunks, section } = await liftFence(reader.chunks(), name);
    const isMove = kind === "arrival" || kind === "rollback";
    if (
      isMove &&
      (section.fence !== "move" || manifest.group !== request.move.group)
    ) {
      throw new RangeError(
        `${action}: the backup is not of the group that this move has fenced`,
      );
    }
    this.#checkTimers(section);
    this.#hasEffects = section.hasEffects;
    this.firstTerm = this.#chooseFirstTerm(manifest, section);
    const target = {
      group,
      id,
      conf: {
        ...EMPTY_CONF,
        version: manifest.conf.version + 1,
        voters: [id],
        addresses: [{ id, address }],
        clusterId: deriveClusterId([storageId, group, `${clock.random()}`]),
        restoredThrough: manifest.index + 1,
      },
      firstTerm: this.firstTerm,
      dropsTimers: timers === "drop",
    };
    // The exact size is known only after loading, which could exhaust the memory.
    // The factor leaves room for data that the quota does not count.
    const maxBytes = hasQuota ? reader.bytes + 2 * memory.maxBytes : Infinity;
    await this.#host.seedGroup(
      group,
      (storage) =>
        restoreGroup({ manifest, chunks }, { ...target, storage }, (bytes) => {
          if (bytes > maxBytes) throw overQuota(bytes, "host", memory.maxBytes);
        }),
    );
  }

  #checkTimers({ hasEffects }: SessionSection): void {
    const { action, timers } = this.#request;
    if (hasEffects && timers === undefined) {
      throw phraseError(
        TypeError,
        phrase`${action}: the backup may contain timers and tasks that the original group runs too. Set ${
          nameOption("timers")
        } to "keep" or "drop"`,
      );
    }
    if (!hasEffects && timers === "drop") {
      throw phraseError(
        RangeError,
        phrase`${action}: ${
          nameOption("timers")
        } can be "drop" only for a machine from defineMachine()`,
      );
    }
  }

  /**
   * Returns a term that puts the draft's terms and numbers above those of every
   * earlier group with its name.
   */
  #chooseFirstTerm(
    { index, term }: BackupReader["manifest"],
    { hasEffects }: SessionSection,
  ): Term {
    const { action, kind, name } = this.#request;
    const old = this.#statusOf(name);
    const known = Math.max(
      term,
      this.#groups.list.restoredTerm(name),
      old?.term ?? 0,
    );
    const lostEntries = Math.max(0, (old?.lastIndex ?? 0) - index);
    // An arriving group has lost nothing. A canceled move has, if it was forced
    // after the destination had begun to serve.
    const first = Math.max(
      known + SPARE_TERMS + Math.floor(lostEntries / ENTRIES_PER_TERM),
      kind === "arrival" ? 0 : recoveryTerm(term, this.#host.clock.wallNow()),
    );
    const mayOverflow = !hasEffects && term < FIRST_RECOVERY_TERM &&
      !Number.isSafeInteger(
        term * MAX_SKIP_PER_TERM + countSkipped(term, first),
      );
    if (first <= LAST_RECOVERY_TERM && !mayOverflow) return first;
    throw new RangeError(
      `${action}: it has been restored so often that its terms or revisions would overflow. Restore an earlier backup under another name`,
    );
  }

  /**
   * Concurrent drafts get room in the order of their numbers, which all hosts
   * agree on. Otherwise, they could all fail because of each other.
   *
   * @returns False while drafts that will fail, or deleted groups, hold the room.
   * @throws {RaftError} If the state does not fit beside the earlier drafts.
   */
  #checkQuota(bytes: number): boolean {
    const { group, name } = this.#request;
    const { memory } = this.#host;
    const sizeOf = (name: string) => this.#statusOf(name)?.stateBytes ?? 0;
    const freedBytes = sizeOf(name);
    // Always allow a state that is no larger than the one it replaces, so that
    // a move can be canceled even on a full host.
    if (bytes <= freedBytes) return true;
    const entries = [...this.#groups.list.all.values()];
    const drafts = entries.filter(isDraft)
      .map((draft) => ({ name: draft.name, number: groupOf(draft) ?? group }))
      .sort((a, b) => a.number - b.number);
    // An unclaimed group is hidden, but stays until an operator deletes it.
    let plannedBytes = entries.filter(({ stage }) => stage === "unclaimed")
      .reduce((sum, { name }) => sum + sizeOf(name), memory.visibleBytes);
    let replacedBytes = 0;
    const plan = (draft: { name: string }) => {
      const oldBytes = sizeOf(draft.name.slice(DRAFT_PREFIX.length));
      const total = plannedBytes + sizeOf(draft.name) - oldBytes;
      if (total > memory.maxBytes) return;
      plannedBytes = total;
      replacedBytes += oldBytes;
    };
    drafts.filter(({ number }) => number < group).forEach(plan);
    const usedBytes = plannedBytes - freedBytes;
    checkRoom(this.#groups.options, { name, bytes, usedBytes });
    plannedBytes = usedBytes + bytes;
    drafts.filter(({ number }) => number > group).forEach(plan);
    return memory.usedBytes - freedBytes - replacedBytes <= memory.maxBytes;
  }

  #statusOf(name: string): GroupStatus | undefined {
    const groups = this.#groups;
    return groups.findMember(groups.list.all.get(name))?.status();
  }
}

/** @throws {RaftError} Unless a state fits beside the `usedBytes` of other groups. */
export function checkRoom(
  { groupOptions, host }: LocalGroupsOptions,
  { bytes, name, usedBytes }: {
    readonly name: string;
    readonly bytes: number;
    readonly usedBytes: number;
  },
): void {
  const { maxStateBytes = Infinity } = groupOptions?.(name).limits ?? {};
  // A full group may have used its reserve, and must still be able to move.
  if (bytes > maxStateBytes * (1 + RESERVE)) {
    throw overQuota(bytes, "group", maxStateBytes);
  }
  const room = host.memory.maxBytes - usedBytes;
  if (bytes > room) throw overQuota(bytes, "host", Math.max(0, room));
}

function checkManifest({ conf, index, term }: BackupReader["manifest"]): void {
  if (index === 0) {
    throw new RaftError(
      "corrupt",
      "The backup has no state, because its member had not received any yet",
    );
  }
  if (Math.max(conf.version, index, term) > MAX_COUNTER) {
    throw new RaftError(
      "corrupt",
      "The backup's index, term or membership version is too large",
    );
  }
}

function overQuota(bytes: number, owner: string, room: number): RaftError {
  const [size, limit] = [bytes, room].map((one) => formatBytes(one));
  return new RaftError(
    "storeFull",
    `The state has at least ${size}, but the ${owner}'s quota has room for ${limit}`,
  );
}
