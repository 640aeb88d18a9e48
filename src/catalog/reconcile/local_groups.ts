/**
 * Reconciles one host's groups with the catalog.
 *
 * After a restart, the catalog's group replays its log, so the list passes
 * through old versions that contain deleted groups. Until a linearizable read
 * has shown that the list is current, a host only resumes the active groups
 * whose data it has. They can then vote, even if the catalog never gets a
 * quorum.
 *
 * @module
 */
import { isRaftError, messageOf, RaftError } from "../../contracts/errors.ts";
import type { ExtendedMachine } from "../../contracts/state_machine.ts";
import type { GroupId, MemberAddress } from "../../core/types.ts";
import { accessOf } from "../../host/access.ts";
import { GUARDED_BOOTSTRAP } from "../../host/initial_members.ts";
import type { LocalGroup } from "../../host/local_group.ts";
import { ANY_RESERVED_KEY } from "../../machines/kv/key_order.ts";
import type { WaitOptions } from "../../host/options.ts";
import type { LocalHost } from "../../host/local_host.ts";
import type { KvMachine } from "../../machines/kv/machine.ts";
import type { KvCommand } from "../../machines/kv/types.ts";
import { untilAborted } from "../../util/aborts.ts";
import { logOf } from "../../util/log.ts";
import { noop, withResolvers } from "../../util/tasks.ts";
import { sleep } from "../../util/timers.ts";
import { Backlog } from "./backlog.ts";
import { campaignsFirst, hasBootstrapped, nextStep } from "./bootstrap.ts";
import { Drafts } from "./drafts.ts";
import { lateRescue, removal, withdrawal } from "../list/changes.ts";
import {
  type CatalogEntry,
  draftOf,
  groupOf,
  isDraft,
  isFinal,
  isPermanent,
  ISSUED_ABOVE,
  moveOf,
  numberOf,
  ownerOf,
  publicName,
} from "../list/entries.ts";
import { ANY_QUERY, Entries } from "../list/view.ts";
import { type GroupStep, GroupSteps } from "./group_steps.ts";
import { GroupMembers, isRemoved, type NamedMember } from "./group_members.ts";
import { describePending, describeUnclaimed } from "../list/pending.ts";
import { askForOverview, type Overview } from "./removed_host.ts";
import { StartFailures } from "./start_failures.ts";
import type {
  Catalog,
  CatalogOptions,
  CatalogProblem,
  StartedGroup,
} from "../types.ts";
import type { Problem } from "../../contracts/problems.ts";
import { followList } from "./witness_list.ts";

/** A start or deletion that takes longer is listed as a problem. */
const STEP_MS = 5_000;
/**
 * Like `STEP_MS`, for a start without data. It is shorter, so that `create`
 * still has time to bootstrap the group without this host.
 */
const EMPTY_START_MS = 2_000;
/**
 * Maximum number of peers remembered, for queries after this host's removal.
 */
const MAX_PEERS = 256;
const RETRY_MS = 1_000;
/** A change that stays at one stage for longer is listed as a problem. */
const STUCK_MS = 15_000;
/** Interval between two checks of the members of all groups. */
const CHECK_MS = 30_000;
/** Polling interval while a group is being created or deleted. */
const POLL_MS = 50;
/** Minimum pause between reconciliations, which batches changes. */
const PAUSE_MS = 20;

export interface LocalGroupsOptions extends
  Pick<
    CatalogOptions<unknown, unknown, unknown, unknown>,
    "groupOptions" | "newMachine" | "onProblem" | "onStart"
  > {
  readonly host: LocalHost;
  /** This host's member of the catalog's group, and its machine. */
  readonly catalog: Catalog<unknown>["member"];
  readonly machine: KvMachine;
  /**
   * The hosts' new addresses after a move. The groups need them to elect
   * leaders.
   */
  readonly moved: readonly MemberAddress[] | undefined;
}

/** A member that this host has started. Its group may not be active yet. */
interface Running extends Omit<StartedGroup<LocalGroup, unknown>, "signal"> {
  /** Set once `onStart` has announced the group to the application. */
  announced?: AbortController;
  /** Set once the group is active or unclaimed. */
  isPermanent?: boolean;
}

interface ListedGroup {
  readonly name: string;
  readonly group: GroupId;
  /** Set only while the group is bootstrapping. */
  readonly members?: readonly MemberAddress[];
}

/** The groups of the catalog on this host. */
export class LocalGroups {
  readonly entries: Entries;
  readonly drafts: Drafts;
  readonly #backlog: Backlog;
  /** The groups that had data here when the catalog started. */
  readonly #stored: ReadonlySet<GroupId>;
  #nextPending = withResolvers<readonly CatalogEntry[]>();
  /**
   * The latest version of the list that was known to be current, and whose
   * starts and deletions have begun.
   */
  #followed: Pick<Entries, "revision" | "version"> | undefined;
  readonly options: LocalGroupsOptions;
  readonly #running = new Map<GroupId, Running>();
  readonly #steps: GroupSteps;
  readonly #members: GroupMembers;
  readonly #startFailures: StartFailures;
  readonly #ending = new AbortController();
  /** Aborted to wake the reconciliation loop. */
  #waking = new AbortController();
  /** True if the list is at least as new as it was before the restart. */
  #isCurrent = false;
  /**
   * The names that `ready` still waits for: their start or deletion was running
   * when the list became current, and has not finished.
   */
  #unready: (string | undefined)[] | undefined;
  /** The groups whose members may differ from the catalog's. */
  readonly #unsettled = new Set<NamedMember>();
  /** When to next check the members of the unsettled groups. */
  #unsettledAt = Infinity;
  /** When to next check the members of all groups. */
  #membersAt = 0;
  /** Known peers, which this host asks for an overview after its removal. */
  readonly #peers = new Set<string>();
  #overview: Overview | undefined;
  /** Set on a witness, whose own `entries` are always empty. */
  #witnessList: { readonly isCurrent: boolean } | undefined;
  /** The steps for which a proposal of this host is pending. */
  readonly #proposing = new Set<string>();
  /** When this host first saw each unfinished stage. */
  readonly #pendingSince = new WeakMap<CatalogEntry, number>();
  readonly #starting = new Set<GroupId>();
  /** When this host last failed to start each group. */
  readonly #unstarted = new Map<GroupId, number>();
  /** When this host last failed to delete each group's data. */
  readonly #undeleted = new Map<GroupId, number>();
  /** The latest failure of each step, and whether it still matters. */
  readonly #failures = new Map<
    string,
    { readonly message: string; readonly isOngoing: () => boolean }
  >();

  /** Call {@linkcode run} to start the groups. */
  constructor(options: LocalGroupsOptions) {
    this.options = options;
    this.#steps = new GroupSteps(options.host.clock, this.ended, (step) => {
      if (step.state === "overdue") this.#reportOverdue(step);
      this.#waking.abort();
    });
    this.#startFailures = new StartFailures(options.host, options.catalog);
    options.host.problems.add(() =>
      this.#listProblems().concat(this.#startFailures.problems())
    );
    this.drafts = new Drafts(options.host, options.catalog);
    this.#backlog = new Backlog(options.host.groups());
    this.#stored = new Set(options.host.groups());
    options.host.directory.attach({
      findGroup: (name) => this.#backlog.findGroup(name),
      describePending: (name) => {
        const entry = this.entries.all.get(name);
        return entry && describePending(entry);
      },
      isReserved: (group) => group > ISSUED_ABOVE && !this.#starting.has(group),
      listHosts: (group) =>
        group > ISSUED_ABOVE ? options.catalog.status().members : [],
    });
    this.entries = new Entries(options.machine, {
      changed: (name, entry) => this.#backlog.update(name, entry),
      failed: (error) => this.#fail(error),
    });
    this.#members = new GroupMembers({
      address: options.host.address,
      clock: options.host.clock,
      catalog: () => options.catalog.status(),
      overview: () => this.#overview,
      onError: (group, error) =>
        this.reportFailure(
          "change the members of",
          group.name,
          error,
          () => this.#unsettled.has(group),
        ),
    });
  }

  /** Aborts when this host no longer follows the catalog. */
  get ended(): AbortSignal {
    return this.#ending.signal;
  }

  /**
   * The latest revision whose steps have begun, or `null` until the list is
   * known to be current.
   */
  get followed(): number | null {
    if (this.#followed === undefined) return null;
    const { revision, version } = this.#followed;
    // Writes to the application's own keys need no steps.
    const isUnchanged = !this.ended.aborted && this.entries.version === version;
    return isUnchanged ? this.entries.revision : revision;
  }

  /** Returns this host's member of an entry's group, in whatever stage. */
  findMember(
    entry: CatalogEntry | undefined,
  ): LocalGroup | undefined {
    return this.#running.get(groupOf(entry) ?? 0)?.member;
  }

  /** Returns the member of an active group by its number. */
  activeMemberAt(group: GroupId): LocalGroup | undefined {
    const running = this.#running.get(group);
    return running?.announced && running.member;
  }

  /**
   * Reconciles one group's membership at once. A draft uses this to add the
   * other hosts.
   */
  reconcileMembersOf(group: GroupId): void {
    const running = this.#running.get(group);
    if (running !== undefined) this.#members.reconcile(running);
  }

  /** Keeps a draft's data, even if it is canceled, until `build` has settled. */
  async whileBuilding<T>(group: GroupId, build: () => Promise<T>): Promise<T> {
    this.drafts.building.add(group);
    try {
      return await build();
    } finally {
      this.drafts.building.delete(group);
      this.#waking.abort();
    }
  }

  hasFailedToStart(group: GroupId): boolean {
    const { action, state } = this.#steps.all.get(group) ?? {};
    return this.#unstarted.has(group) ||
      action === "start" && state === "overdue";
  }

  /** See `LOADED`. */
  hasLoaded(group: GroupId): boolean | "failed" {
    const status = this.#running.get(group)?.member.status();
    const hasFailed = this.#unstarted.has(group) || status?.stopped ||
      status?.versions?.problem !== undefined;
    if (hasFailed) return "failed";
    return status !== undefined && status.appliedIndex > 0 &&
      status.versions?.checkedPercent === undefined;
  }

  /**
   * Returns `followed`, or 0 while this host is still starting or deleting a
   * group with this name.
   */
  followedFor(name: string): number | null {
    const isForced = this.entries.all.get(name)?.stage === "abandoned";
    const isBusy = [...this.#steps.all.values()].some((step) =>
      (step.name ?? name) === name &&
      // Without a fence, the group may accept writes until it has stopped.
      (step.state !== "overdue" || isForced && step.action === "delete")
    );
    return isBusy && this.followed !== null ? 0 : this.followed;
  }

  /** Returns the name or number of a group that may need this removed host. */
  findDependent(): string | GroupId | undefined {
    const { host } = this.options;
    const listed = this.#overview &&
      new Map(this.#overview.groups.map((one) => [one.group, one]));
    for (const group of host.groups().filter((one) => one > ISSUED_ABOVE)) {
      const [running, entry] = [this.#running.get(group), listed?.get(group)];
      const status = running?.member.status();
      if (listed !== undefined && entry === undefined) continue;
      // A member with an empty log cannot have been promoted to voter.
      if (status?.stopped?.code === "removed" || status?.lastIndex === 0) {
        continue;
      }
      // A member that has failed cannot learn of its removal, but may have the
      // only copy of the data. So the remaining hosts have to release it.
      if (status?.stopped === null || entry?.mayNeedRemovedHost !== false) {
        return running?.name ?? entry?.name ?? group;
      }
    }
  }

  /**
   * Returns the groups in the overview that are stored here but not running.
   */
  #unresumed(): Overview["groups"] {
    if (this.#overview === undefined) return [];
    const { host } = this.options;
    return this.#overview.groups
      .filter(({ group }) => host.hasGroup(group) && !this.#running.has(group));
  }

  /**
   * Resolves with the unfinished changes that the next pass finds. Only the passes
   * of a host that may change the list count, so this may never settle.
   */
  nextPending(): Promise<readonly CatalogEntry[]> {
    return this.#nextPending.promise;
  }

  /** Waits until the list contains all acknowledged changes. */
  async catchUp(options: WaitOptions): Promise<void> {
    await this.options.catalog.read(ANY_QUERY, options);
    this.entries.requireReadable();
    if (!this.#isCurrent) this.#waking.abort();
    this.#isCurrent = true;
  }

  /**
   * Follows the catalog until the host stops or the catalog's member fails.
   *
   * @param onReady Called once the first current list has been acted on, and
   * possibly again later.
   */
  async run(onReady: () => void): Promise<void> {
    const { host: { clock }, machine } = this.options;
    const { ended } = this;
    void this.#watchHost();
    void this.#watchMembers();
    void this.#untilCurrent();
    let checked: number | undefined;
    let nextAt = 0;
    while (!ended.aborted) {
      const isDue = this.#waking.signal.aborted || clock.now() >= nextAt;
      const waking = this.#waking = new AbortController();
      const { revision, version } = this.entries;
      if (ended.aborted) break;
      const isCurrent = this.#isCurrent;
      if (isDue || version !== checked) {
        checked = version;
        const waitMs = this.#reconcile(this.#witnessList ?? { isCurrent });
        nextAt = clock.now() + waitMs;
      }
      if (isCurrent && !ended.aborted) this.#followed = { revision, version };
      if (this.#followed !== undefined) {
        const busy = this.#steps.busyNames;
        this.#unready = (this.#unready ?? [...busy])
          .filter((name) => busy.has(name));
        if (this.#unready.length === 0) onReady();
      }
      if (machine.revision === revision) {
        const limit = new AbortController();
        await Promise.race([
          sleep(nextAt - clock.now(), { clock, signal: limit.signal }),
          this.#listChanged(limit.signal),
          untilAborted(waking.signal),
        ]);
        limit.abort();
      }
      await sleep(PAUSE_MS, { clock, signal: ended });
    }
    for (const { member } of this.#running.values()) {
      this.#stopWithCatalog(member);
    }
  }

  #stopWithCatalog(member: LocalGroup): void {
    if (this.options.catalog.status().stopped?.code !== "stopped") return;
    member.stop().catch(noop);
  }

  /**
   * Waits until an entry of the list changes. Writes to the application's own
   * keys do not wake this wait.
   */
  async #listChanged(signal: AbortSignal): Promise<void> {
    const { version } = this.entries;
    while (!signal.aborted && this.entries.version === version) {
      await this.options.machine.changed(signal, [ANY_RESERVED_KEY]);
    }
  }

  /** Stops following a list that this release cannot read. */
  #fail(error: RaftError): void {
    this.#end();
    accessOf(this.options.catalog)?.fail(error);
  }

  #end(): void {
    this.#ending.abort();
    this.#waking.abort();
  }

  async #watchHost(): Promise<void> {
    const events = this.options.host.events({ signal: this.ended });
    for await (const event of events) {
      const isPeer = event.type === "peer" || event.type === "ignored";
      if (isPeer && this.#peers.size < MAX_PEERS) {
        this.#peers.add(event.address);
      }
    }
    this.#end();
  }

  async #watchMembers(): Promise<void> {
    const { catalog } = this.options;
    for await (const { type } of catalog.events({ signal: this.ended })) {
      if (type !== "membership" && type !== "stopped") continue;
      const isWitness = catalog.status().conf.witnesses.includes(catalog.id);
      if (isWitness && !this.#witnessList) void this.#followAsWitness();
      this.#membersAt = 0;
      this.#waking.abort();
    }
    // Keep running after a removal, because the named groups may still depend
    // on this host.
    if (catalog.status().stopped?.code !== "removed") return this.#end();
    const { host } = this.options;
    for (const { address } of catalog.status().members) {
      this.#peers.add(address);
    }
    while (!this.ended.aborted) {
      const overview = await askForOverview(
        host,
        catalog.status(),
        this.#peers,
      );
      if (overview !== undefined) {
        this.#overview = overview;
        this.#stopUnlisted(overview);
        this.#membersAt = 0;
        this.#waking.abort();
      }
      await sleep(RETRY_MS, { clock: host.clock, signal: this.ended });
    }
  }

  /** A forced deletion sets no fence, so removed hosts could keep its group serving. */
  #stopUnlisted({ groups }: Overview): void {
    const listed = new Set(groups.map(({ group }) => group));
    for (const [group, { member }] of this.#running) {
      if (listed.has(group)) continue;
      // Discarding fails the streams, but would serve until open backups end.
      member.discard().catch(noop);
      member.stop().catch(noop);
    }
  }

  async #followAsWitness(): Promise<void> {
    // A witness cannot serve the read of `catchUp`, and does not need it,
    // because it hands no groups to the application.
    this.#isCurrent = true;
    this.#witnessList = { isCurrent: false };
    const updates = followList(
      this.options,
      this.ended,
      (error) => this.#fail(error),
    );
    for await (const { changes, isCurrent } of updates) {
      for (const [name, entry] of changes) this.#backlog.update(name, entry);
      this.#witnessList = { isCurrent };
      this.#waking.abort();
    }
  }

  async #untilCurrent(): Promise<void> {
    const { clock } = this.options.host;
    const signal = this.ended;
    while (!this.#isCurrent && !signal.aborted) {
      await this.catchUp({ signal })
        .catch(() => sleep(RETRY_MS, { clock, signal }));
    }
  }

  /** Works on the backlog. Returns the delay until the next pass. */
  #reconcile({ isCurrent }: { readonly isCurrent: boolean }): number {
    const { catalog } = this.options;
    this.#steps.dropFinished();
    this.#dropSettled();
    const entries = [...this.#backlog.entries.values()];
    // Delete first, so that the program has two groups with one name only if
    // the older one hangs.
    this.#steps.begin(this.#planDeletions(isCurrent));
    this.#steps.begin(this.#planStarts(entries, isCurrent));
    const untilNext = this.#unstarted.size > 0 ? RETRY_MS : CHECK_MS;
    if (this.#witnessList !== undefined) return untilNext;
    for (const entry of entries) this.#announce(entry);
    const untilMembers = this.#reconcileMembers(isCurrent);
    if (isCurrent && !isRemoved(catalog.status())) {
      const pending = entries.filter((one) =>
        one.stage !== "active" || one.move
      );
      for (const entry of pending) this.#advance(entry);
      this.#nextPending.resolve(pending);
      this.#nextPending = withResolvers();
      if (pending.some(({ stage }) => stage !== "unclaimed")) return POLL_MS;
    }
    if (entries.some((entry) => this.#isLoading(entry))) return POLL_MS;
    return Math.min(untilMembers, untilNext);
  }

  /** Removes the entries and groups that need no more work from the backlog. */
  #dropSettled(): void {
    const { entries, unlisted } = this.#backlog;
    for (const entry of entries.values()) {
      if (entry.stage !== "active") continue;
      const running = this.#running.get(entry.group);
      const isSettled = this.#witnessList ? running : running?.announced;
      const isDue = entry.isCanceled ||
        entry.move && !running?.member.status().fenced;
      if (isSettled && !isDue) entries.delete(entry.name);
    }
    for (const group of unlisted) {
      this.#unstarted.delete(group);
      // A start that is still queued will create data.
      if (this.#steps.all.has(group) || this.drafts.building.has(group)) {
        continue;
      }
      if (!this.options.host.hasGroup(group)) unlisted.delete(group);
    }
  }

  #planStarts(
    entries: readonly CatalogEntry[],
    isCurrent: boolean,
  ): GroupStep[] {
    const { catalog, host } = this.options;
    const busy = this.#steps.busyNames;
    const unstarted = entries.filter((entry) => "group" in entry).filter(
      (entry) => {
        if (this.#running.has(entry.group)) return false;
        if (this.#steps.all.has(entry.group)) return false;
        // On the host that builds a draft, the data may be incomplete, so only
        // the restoring call starts that member.
        if (entry.stage === "restoring") {
          return isCurrent && entry.builder !== catalog.id;
        }
        if (entry.stage !== "bootstrapping") {
          return isCurrent || host.hasGroup(entry.group);
        }
        return isCurrent && entry.members.some(({ id }) => id === catalog.id);
      },
    );
    // On a removed host, a group can be in both the overview and the host's own
    // list, so remove duplicates.
    const all = [
      ...this.#unresumed(),
      ...unstarted.map((one) => ({ ...one, name: ownerOf(one) })),
    ];
    return [...new Map(all.map((one) => [one.group, one])).values()]
      .filter(({ group, name }) =>
        !busy.has(name) && this.#isDue(this.#unstarted.get(group), RETRY_MS)
      )
      .map((one) => ({
        action: "start",
        group: one.group,
        name: one.name,
        limitMs: host.hasGroup(one.group) ? STEP_MS : EMPTY_START_MS,
        run: () => this.#start(one),
      }));
  }

  #planDeletions(isCurrent: boolean): GroupStep[] {
    return this.#findDeleted(isCurrent)
      .filter((group) => this.#isDue(this.#undeleted.get(group), CHECK_MS))
      .map((group) => ({
        action: "delete",
        group,
        name: this.options.host.directory.nameOf(group),
        limitMs: STEP_MS,
        run: () => this.#delete(group),
      }));
  }

  #isDue(failedAt: number | undefined, pauseMs: number): boolean {
    return failedAt === undefined || this.#now - failedAt >= pauseMs;
  }

  /**
   * Returns the groups whose data this host must delete, because the catalog
   * records their fate. A witness deletes whatever a current list omits.
   */
  #findDeleted(isCurrent: boolean): GroupId[] {
    const { entries, unlisted } = this.#backlog;
    const known = new Set([...entries.values()].map(numberOf));
    return [...unlisted].filter((group) => {
      if (this.drafts.building.has(group)) return false;
      const fate = this.entries.fateOf(group);
      if (isFinal(fate)) return true;
      if (!isCurrent) return false;
      if (fate !== undefined) return true;
      // A witness has no data from which a lost group could be recovered.
      if (this.#witnessList !== undefined) return true;
      if (known.has(group) || !this.options.host.hasGroup(group)) return false;
      this.#report(
        `unlisted group ${group}`,
        {
          name: null,
          message:
            `Keeping the data of group ${group}, because the catalog neither lists it nor records its deletion`,
          cause: undefined,
        },
        () => unlisted.has(group),
      );
      return false;
    });
  }

  async #delete(group: GroupId): Promise<void> {
    const { host } = this.options;
    const running = this.#running.get(group);
    const { announced, member, name } = running ?? {};
    if (running !== undefined) this.#unsettled.delete(running);
    this.#running.delete(group);
    announced?.abort();
    try {
      // Ignore a machine that fails to close, because its member has still stopped.
      await member?.discard().catch(noop);
      await this.options.host.destroyGroup(group, { wholeGroup: true });
      this.#undeleted.delete(group);
      this.#logDeletion(group);
      host.directory.deleteName(group);
    } catch (error) {
      // Some files can never be removed, so only the first failure is reported
      // and retried promptly. Later retries wait for the periodic pass.
      const isFirst = !this.#undeleted.has(group);
      this.#undeleted.set(group, this.#now);
      if (!isFirst) return;
      const isOngoing = () => this.#undeleted.has(group);
      this.reportFailure("delete", name ?? group, error, isOngoing);
      await sleep(RETRY_MS, { clock: host.clock, signal: this.ended });
      if (!this.ended.aborted) await this.#delete(group);
    }
  }

  #logDeletion(group: GroupId): void {
    const fate = this.entries.fateOf(group);
    if (fate === undefined) return;
    const log = logOf(this.options.host);
    const name = this.options.host.directory.nameOf(group);
    const subject = name ? `${JSON.stringify(name)} (${group})` : group;
    const line =
      `${log.subject} removed the data of group ${subject}, which the catalog records as ${fate}`;
    log.write("info", "deletion", line, { fields: { group } });
  }

  async #start(listed: ListedGroup): Promise<void> {
    const { group, name } = listed;
    try {
      await this.startMember(listed);
    } catch (error) {
      this.#unstarted.set(group, this.#now);
      const isOngoing = () => this.#unstarted.has(group);
      this.reportFailure("start", name, error, isOngoing);
    }
  }

  /** @param machine Given for a draft, whose builder has already created it. */
  async startMember(
    { group, members, name }: ListedGroup,
    machine?: ExtendedMachine<unknown, unknown, unknown, unknown, unknown>,
  ): Promise<void> {
    const { catalog, groupOptions, host, moved, newMachine } = this.options;
    // Never bootstrap an active group again: it would start empty.
    const first = members === undefined
      ? { join: true, members: moved }
      : { members, ...GUARDED_BOOTSTRAP };
    host.directory.setName(group, name);
    this.#starting.add(group);
    try {
      machine ??= newMachine(name, group);
      const own = { group, id: catalog.id, machine, ...first };
      const member = await host.startQuiescingGroup({
        ...groupOptions?.(name),
        ...own,
      }) as LocalGroup;
      this.#running.set(group, { name, member, machine });
      this.#unstarted.delete(group);
      if (this.ended.aborted) return this.#stopWithCatalog(member);
      const isNew = members !== undefined;
      if (isNew && campaignsFirst(member.status())) member.campaign();
    } finally {
      this.#starting.delete(group);
    }
  }

  /** Returns true if a stale read would find a restored group empty. */
  #isLoading(entry: CatalogEntry): boolean {
    const member = this.findMember(entry);
    return entry.stage === "active" && entry.isRestored === true &&
      member?.appliedIndex === 0;
  }

  /** Keeps a group's members in sync from now on, and calls `onStart` if it serves. */
  #announce(entry: CatalogEntry): void {
    if (!isPermanent(entry) || this.#isLoading(entry)) return;
    const running = this.#running.get(entry.group);
    if (running === undefined || running.isPermanent) return;
    // A recovery may have lost the fence, while the destination serves the group.
    if (moveOf(entry) && !running.member.status().fenced) return;
    running.isPermanent = true;
    this.#unsettled.add(running);
    this.#unsettledAt = Math.min(this.#unsettledAt, this.#now + RETRY_MS);
    if (entry.stage === "unclaimed") return;
    const { machine, member, name } = running;
    const { signal } = running.announced = new AbortController();
    try {
      this.options.onStart?.({ name, member, machine, signal });
    } catch (error) {
      this.reportFailure(
        "call onStart for",
        name,
        error,
        () => !signal.aborted,
      );
    }
  }

  /** Proposes the next stage of an entry in the background, if it is due. */
  #advance(entry: CatalogEntry): void {
    // A move's fence waits for the group's quorum, and must not block a deletion.
    const key = `${entry.stage === "active" ? "move" : "change"} ${entry.name}`;
    this.#reportIfStuck(entry);
    if (this.#proposing.has(key)) return;
    this.#proposing.add(key);
    const { clock } = this.options.host;
    // The commands are conditional, so any host can repeat them after a
    // failure.
    void this.#proposeNext(entry).catch(() => false).then(async (isOk) => {
      if (!isOk) await sleep(RETRY_MS, { clock, signal: this.ended });
      this.#proposing.delete(key);
    });
  }

  #reportIfStuck(entry: CatalogEntry): void {
    const since = this.#pendingSince.get(entry) ?? this.#now;
    this.#pendingSince.set(entry, since);
    // A large backup can take minutes to load, and its call has a time limit.
    const isStuck = entry.stage !== "restoring" && this.#now - since > STUCK_MS;
    const message = entry.stage === "unclaimed"
      ? describeUnclaimed(entry)
      : isStuck && describePending(entry);
    if (!message) return;
    this.#report(
      `unfinished change of ${JSON.stringify(entry.name)}`,
      { name: ownerOf(entry), message, cause: undefined },
      () => this.entries.all.get(entry.name) === entry,
    );
  }

  /** Returns false if the catalog is full. */
  async #proposeNext(entry: CatalogEntry): Promise<boolean> {
    if (entry.stage === "active") {
      // The mover may have died, or a recovery may have lost the fence.
      if (entry.move) await this.findMember(entry)?.fence("move");
      return true;
    }
    const { catalog } = this.options;
    const failed = await this.#startFailures.find(entry);
    const member = this.findMember(entry);
    const absent = accessOf(catalog)?.core.absent ?? [];
    const status = { ...catalog.status(), absent };
    let command = nextStep(entry, status, member?.status(), failed);
    const number = numberOf(entry) ?? 0;
    if (this.#stored.has(number) && this.entries.isMissedByRecovery(entry)) {
      command = lateRescue(entry, number);
    } else if (isDraft(entry)) {
      // Stop if the draft has changed during the `await`. If it was promoted,
      // the code below would fence it as the old group.
      if (this.entries.all.get(entry.name) !== entry) return true;
      // Leadership may have passed from the builder to this host.
      const group = groupOf(entry) ?? 0;
      if (member?.status().conf.voters.length !== 1) {
        this.reconcileMembersOf(group);
      }
      const target = this.entries.all.get(publicName(entry.name));
      command = await this.drafts.nextStep(
        entry,
        target,
        (one) => this.findMember(one),
      );
    } else if (command && this.entries.predatesRecovery(entry)) {
      command = withdrawal(entry);
    } else if (entry.stage === "deleted") command = this.removalOf(entry);
    else if (entry.stage === "deleting" && member !== undefined) {
      // Only the group's own quorum can fence it. Its voters may differ from
      // the catalog's, and may be partitioned from them.
      await member.fence();
      command = this.removalOf(entry);
    } else if (member !== undefined && command !== undefined) {
      // Record the name before any write, so that a recovery can identify the
      // data without the catalog.
      if (hasBootstrapped(member.status())) await member.recordName(entry.name);
    }
    if (command === undefined) return true;
    return await catalog.propose(command).then(() => true, (error) => {
      if (isRaftError(error, "storeFull")) return false;
      throw error;
    });
  }

  /** Returns the command that ends the deletion of an entry. */
  removalOf(entry: CatalogEntry): KvCommand {
    return removal(entry, this.entries.all.get(draftOf(entry.name)));
  }

  /** Returns the time until the members have to be checked again. */
  #reconcileMembers(isCurrent: boolean): number {
    const isGone = isRemoved(this.options.catalog.status());
    if (!isCurrent && !isGone) return CHECK_MS;
    const now = this.#now;
    if (now >= this.#membersAt) {
      for (const running of this.#running.values()) {
        // A removed host never learns that a group became active, so it
        // reconciles unannounced groups too.
        if (running.isPermanent || isGone) this.#unsettled.add(running);
      }
      this.#membersAt = now + CHECK_MS;
      this.#unsettledAt = now;
    }
    if (now >= this.#unsettledAt) {
      if (this.#running.size > 0) void this.#startFailures.checkWitnesses();
      for (const group of this.#unsettled) {
        if (this.#members.reconcile(group)) this.#unsettled.delete(group);
      }
      this.#unsettledAt = this.#unsettled.size > 0 ? now + RETRY_MS : Infinity;
    }
    return Math.min(this.#membersAt, this.#unsettledAt) - now;
  }

  get #now(): number {
    return this.options.host.clock.now();
  }

  reportFailure(
    action: string,
    group: string | GroupId,
    cause: unknown,
    isOngoing: () => boolean,
  ): void {
    if (isRaftError(cause, "stopped")) return;
    const step = `${action} group ${JSON.stringify(group)}`;
    const name = typeof group === "string" ? group : null;
    const message = `Cannot ${step}: ${messageOf(cause)}`;
    this.#report(`failure to ${step}`, { name, message, cause }, isOngoing);
  }

  #reportOverdue(step: GroupStep): void {
    const { action, group, limitMs, name = null } = step;
    const verb = action === "start" ? "starting" : "deleting";
    const which = `${verb} group ${JSON.stringify(name ?? group)}`;
    const message =
      `Still ${which}: it is taking more than ${limitMs} ms. This is normal for a large group. Otherwise, check its state machine and the disk`;
    this.#report(
      // During a restore, two groups have the same name.
      `delay in ${which}, number ${group}`,
      { name, message, cause: new RaftError("timeout", message) },
      () => step.state === "overdue",
    );
  }

  #listProblems(): Problem[] {
    for (const [step, { isOngoing }] of this.#failures) {
      if (!isOngoing()) this.#failures.delete(step);
    }
    return [...this.#failures].map(([subject, { message }]) => ({
      code: "catalogBlocked",
      subject,
      message,
    }));
  }

  /**
   * Reports a problem, unless the step failed with the same message before. A
   * step may fail every second.
   */
  #report(
    step: string,
    problem: CatalogProblem,
    isOngoing: () => boolean,
  ): void {
    const { host, onProblem } = this.options;
    const { message } = problem;
    const isKnown = this.#failures.get(step)?.message === message;
    this.#failures.set(step, { message, isOngoing });
    if (isKnown) return;
    host.problems.review();
    try {
      onProblem?.(problem);
    } catch {
      // Already logged. A faulty callback must not affect other groups.
    }
  }
}
