/**
 * Reconciles one host's groups with the catalog. Each pass starts, serves and
 * deletes this host's members as `next_action.ts` decides. It then lets
 * `member_sync.ts` change the groups' members, and `stages.ts` change the list.
 *
 * After a restart, the catalog's group replays its log, so the list passes
 * through old versions that contain deleted groups. Until a linearizable read
 * has shown that the list is current, a host only resumes the active groups
 * whose data it has. They can then vote, even if the catalog never gets a
 * quorum.
 *
 * @module
 */
import { GROUP_OPTIONS } from "../../host/settings.ts";
import { copyOptions } from "../../codec/options.ts";
import type { RaftError } from "../../contracts/errors.ts";
import type { ExtendedMachine } from "../../contracts/state_machine.ts";
import type { GroupId, MemberAddress } from "../../core/types.ts";
import { accessOf } from "../../host/access.ts";
import { GUARDED_BOOTSTRAP } from "../../host/initial_members.ts";
import type { LocalGroup } from "../../host/local_group.ts";
import type { WaitOptions } from "../../host/options.ts";
import type { LocalHost } from "../../host/local_host.ts";
import { ANY_RESERVED_KEY } from "../../machines/kv/key_order.ts";
import type { KvMachine } from "../../machines/kv/machine.ts";
import { untilAborted } from "../../util/aborts.ts";
import { logOf } from "../../util/log.ts";
import { noop } from "../../util/tasks.ts";
import { sleep } from "../../util/timers.ts";
import {
  type CatalogEntry,
  groupOf,
  ISSUED_ABOVE,
  moveOf,
  numberOf,
} from "../list/entries.ts";
import { describePending } from "../list/pending.ts";
import { ANY_QUERY, Entries } from "../list/view.ts";
import type { Catalog, CatalogOptions, StartedGroup } from "../types.ts";
import { Backlog } from "./backlog.ts";
import { campaignsFirst } from "./bootstrap.ts";
import { isRemoved } from "./group_members.ts";
import { type GroupStep, GroupSteps } from "./group_steps.ts";
import { CHECK_MS, MemberSync } from "./member_sync.ts";
import { type LocalState, nextAction } from "./next_action.ts";
import { batchPauseMs, pollDelayMs } from "./pacing.ts";
import {
  askForOverview,
  needsRemovedHost,
  type Overview,
} from "./removed_host.ts";
import { Stages } from "./stages.ts";
import { StartFailures } from "./start_failures.ts";
import { StepProblems } from "./step_problems.ts";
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
/** Longest polling interval while a group is being created or deleted. */
const MAX_POLL_MS = 50;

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
  phase: LocalState["phase"];
}

interface ListedGroup {
  readonly name: string;
  readonly group: GroupId;
  /** Set only while the group is bootstrapping. */
  readonly members?: readonly MemberAddress[];
}

/** The groups of the catalog on this host. */
export class LocalGroups {
  readonly list: Entries;
  /** The drafts that calls on this host are building. */
  readonly building = new Set<GroupId>();
  readonly problems: StepProblems;
  readonly #backlog: Backlog;
  #nextPending = Promise.withResolvers<readonly CatalogEntry[]>();
  /**
   * The latest version of the list that was known to be current, and whose
   * starts and deletions have begun.
   */
  #followed: Pick<Entries, "revision" | "version"> | undefined;
  readonly options: LocalGroupsOptions;
  readonly #running = new Map<GroupId, Running>();
  readonly #steps: GroupSteps;
  readonly #members: MemberSync;
  readonly #stages: Stages;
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
  /** Known peers, which this host asks for an overview after its removal. */
  readonly #peers = new Set<string>();
  #overview: Overview | undefined;
  /** Set on a witness, whose own `list` is always empty. */
  #witnessList: { readonly isCurrent: boolean } | undefined;
  readonly #starting = new Set<GroupId>();
  /** When this host last failed to start each group. */
  readonly #unstarted = new Map<GroupId, number>();
  /** When this host last failed to delete each group's data. */
  readonly #undeleted = new Map<GroupId, number>();

  /** Call {@linkcode run} to start the groups. */
  constructor(options: LocalGroupsOptions) {
    const { catalog, host } = this.options = options;
    this.problems = new StepProblems(host, options.onProblem);
    this.#steps = new GroupSteps(host.clock, this.ended, (step) => {
      if (step.state === "overdue") this.problems.reportOverdue(step);
      this.#waking.abort();
    });
    const failures = new StartFailures(host, catalog);
    host.problems.add(() => [...this.problems.list(), ...failures.problems()]);
    this.#backlog = new Backlog(host.groups());
    this.#stages = new Stages(this, failures);
    host.directory.attach({
      findGroup: (name) => this.#backlog.findGroup(name),
      describePending: (name) => {
        const entry = this.list.all.get(name);
        return entry && describePending(entry);
      },
      isReserved: (group) => group > ISSUED_ABOVE && !this.#starting.has(group),
      listHosts: (group) =>
        group > ISSUED_ABOVE ? catalog.status().members : [],
    });
    this.list = new Entries(options.machine, {
      changed: (name, entry) => this.#backlog.update(name, entry),
      failed: (error) => this.#fail(error),
    });
    this.#members = new MemberSync({
      address: host.address,
      clock: host.clock,
      catalog: () => catalog.status(),
      overview: () => this.#overview,
      onCheck: () => {
        if (this.#running.size > 0) void failures.checkWitnesses();
      },
      problems: this.problems,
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
    const isUnchanged = !this.ended.aborted && this.list.version === version;
    return isUnchanged ? this.list.revision : revision;
  }

  /** Returns this host's member of an entry's group, in whatever stage. */
  findMember(entry: CatalogEntry | undefined): LocalGroup | undefined {
    return this.#running.get(groupOf(entry) ?? 0)?.member;
  }

  /**
   * Returns the member of an active group by its number, even before the catalog is
   * ready, so that the admin app can show it.
   */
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
    this.building.add(group);
    try {
      return await build();
    } finally {
      this.building.delete(group);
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
    const isForced = this.list.all.get(name)?.stage === "abandoned";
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
      const running = this.#running.get(group);
      const entry = listed && (listed.get(group) ?? null);
      if (needsRemovedHost(running?.member.status(), entry)) {
        return running?.name ?? entry?.name ?? group;
      }
    }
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
    this.list.requireReadable();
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
    let changedAt = 0;
    let nextAt = 0;
    while (!ended.aborted) {
      const isDue = this.#waking.signal.aborted || clock.now() >= nextAt;
      const waking = this.#waking = new AbortController();
      const { revision, version } = this.list;
      if (ended.aborted) break;
      const isCurrent = this.#isCurrent;
      if (isDue || version !== checked) {
        if (version !== checked) changedAt = clock.now();
        checked = version;
        const pollMs = pollDelayMs(clock.now() - changedAt, MAX_POLL_MS);
        const waitMs = this.#reconcile(pollMs);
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
      const { entries, unlisted } = this.#backlog;
      const pauseMs = batchPauseMs(entries.size + unlisted.size);
      await sleep(pauseMs, { clock, signal: ended });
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
    const { version } = this.list;
    while (!signal.aborted && this.list.version === version) {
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
      this.#members.invalidate();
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
      const status = catalog.status();
      const overview = await askForOverview(host, status, this.#peers);
      if (overview !== undefined) {
        this.#overview = overview;
        this.#stopUnlisted(overview);
        this.#members.invalidate();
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

  /**
   * Works on the backlog. Returns the delay until the next pass, which is
   * `pollMs` while a change is unfinished.
   */
  #reconcile(pollMs: number): number {
    const { catalog, host } = this.options;
    const { entries: backlog, unlisted } = this.#backlog;
    this.#steps.dropFinished();
    const known = new Set([...backlog.values()].map(numberOf));
    // Delete first, so that the program has two groups with one name only if
    // the older one hangs.
    this.#steps.begin(
      [...unlisted].flatMap((group) => this.#act(group, undefined, known)),
    );
    const starts = [...backlog.values()]
      .flatMap((entry) =>
        "group" in entry ? this.#act(entry.group, entry, known) : []
      );
    // A removed host also resumes the stored groups that its overview lists.
    const resumptions = (this.#overview?.groups ?? [])
      .filter(({ group }) => host.hasGroup(group) && !this.#running.has(group))
      .flatMap((listed) => this.#planStart(listed));
    const busy = this.#steps.busyNames;
    this.#steps.begin(starts.filter(({ name }) => !busy.has(name)));
    this.#steps.begin(resumptions.filter(({ name }) => !busy.has(name)));
    const untilNext = this.#unstarted.size > 0 ? RETRY_MS : CHECK_MS;
    if (this.#witnessList !== undefined) return untilNext;
    const isCurrent = this.#isCurrent;
    const isGone = isRemoved(catalog.status());
    // A removed host never learns that a group became active, so it keeps the
    // members of all its groups in sync.
    const listSynced = () =>
      [...this.#running.values()].filter(({ phase }) =>
        phase !== "started" || isGone
      );
    const untilMembers = isCurrent || isGone
      ? this.#members.check(listSynced)
      : CHECK_MS;
    const entries = [...backlog.values()];
    if (isCurrent && !isGone) {
      const pending = entries.filter((one) =>
        one.stage !== "active" || one.move
      );
      for (const entry of pending) {
        const isOngoing = () => this.list.all.get(entry.name) === entry;
        this.problems.reportIfStuck(entry, isOngoing);
        void this.#stages.advance(entry);
      }
      this.#nextPending.resolve(pending);
      this.#nextPending = Promise.withResolvers();
      if (pending.some(({ stage }) => stage !== "unclaimed")) return pollMs;
    }
    if (entries.some((entry) => this.#isLoading(entry))) return pollMs;
    return Math.min(untilMembers, untilNext);
  }

  /**
   * Performs a group's next action. Returns a start or deletion instead, because
   * those run in the background.
   *
   * @param known The groups of all entries in the backlog.
   */
  #act(
    group: GroupId,
    entry: CatalogEntry | undefined,
    known: ReadonlySet<GroupId | undefined>,
  ): GroupStep[] {
    const { catalog, host } = this.options;
    const { entries, unlisted } = this.#backlog;
    const running = this.#running.get(group);
    if (entry === undefined) this.#unstarted.delete(group);
    const [hasData, hasStep] = [
      host.hasGroup(group),
      this.#steps.all.has(group),
    ];
    // An unknown end reason stops the catalog, so read only those that matter.
    const needsEndReason = entry === undefined && (hasData || hasStep);
    const action = nextAction({
      id: catalog.id,
      isWitness: this.#witnessList !== undefined,
      isCurrent: this.#witnessList?.isCurrent ?? this.#isCurrent,
      entry,
      endReason: needsEndReason ? this.list.endReasonOf(group) : undefined,
      isEnding: !entry && known.has(group),
      hasData,
      hasStep,
      isBuilding: this.building.has(group),
      phase: running?.phase,
      isLoading: this.#isLoading(entry),
      awaitsFence: !!moveOf(entry) && !running?.member.status().fenced,
    });
    switch (action.type) {
      case "wait":
        return [];
      case "start":
        return this.#planStart({ ...action, group });
      case "adopt":
        if (running) this.#adopt(running, action.phase);
        return [];
      case "delete":
        return this.#planDeletion(group);
      case "report":
        this.problems.reportUnlisted(group, () => unlisted.has(group));
        return [];
      case "settle":
        if (entry) entries.delete(entry.name);
        else unlisted.delete(group);
        return [];
    }
  }

  #planStart(listed: ListedGroup): GroupStep[] {
    const { group, name } = listed;
    if (!this.#isDue(this.#unstarted.get(group), RETRY_MS)) return [];
    const limitMs = this.options.host.hasGroup(group)
      ? STEP_MS
      : EMPTY_START_MS;
    const run = () => this.#start(listed);
    return [{ action: "start", group, name, limitMs, run }];
  }

  #planDeletion(group: GroupId): GroupStep[] {
    if (!this.#isDue(this.#undeleted.get(group), CHECK_MS)) return [];
    const name = this.options.host.directory.nameOf(group);
    const run = () => this.#delete(group);
    return [{ action: "delete", group, name, limitMs: STEP_MS, run }];
  }

  #isDue(failedAt: number | undefined, pauseMs: number): boolean {
    return failedAt === undefined || this.#now - failedAt >= pauseMs;
  }

  async #delete(group: GroupId): Promise<void> {
    const { host } = this.options;
    const running = this.#running.get(group);
    const { announced, member, name } = running ?? {};
    if (running !== undefined) this.#members.delete(running);
    this.#running.delete(group);
    announced?.abort();
    try {
      // Ignore a machine that fails to close, because its member has still stopped.
      await member?.discard().catch(noop);
      await host.destroyGroup(group, { wholeGroup: true });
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
      this.problems.reportFailure("delete", name ?? group, error, isOngoing);
      await sleep(RETRY_MS, { clock: host.clock, signal: this.ended });
      if (!this.ended.aborted) await this.#delete(group);
    }
  }

  #logDeletion(group: GroupId): void {
    const endReason = this.list.endReasonOf(group);
    if (endReason === undefined) return;
    const log = logOf(this.options.host);
    const name = this.options.host.directory.nameOf(group);
    const subject = name ? `${JSON.stringify(name)} (${group})` : group;
    const line =
      `${log.subject} removed the data of group ${subject}, which the catalog records as ${endReason}`;
    log.write("info", "deletion", line, { fields: { group } });
  }

  async #start(listed: ListedGroup): Promise<void> {
    const { group, name } = listed;
    try {
      await this.startMember(listed);
    } catch (error) {
      this.#unstarted.set(group, this.#now);
      const isOngoing = () => this.#unstarted.has(group);
      this.problems.reportFailure("start", name, error, isOngoing);
    }
  }

  /** @param machine Given for a draft, whose builder has already created it. */
  async startMember(
    { group, members, name }: ListedGroup,
    machine?: ExtendedMachine<unknown, unknown, unknown, unknown, unknown>,
  ): Promise<void> {
    const { catalog, groupOptions, host, moved, newMachine } = this.options;
    const first = members === undefined
      ? { join: true, members: moved }
      : { members, ...GUARDED_BOOTSTRAP };
    host.directory.setName(group, name);
    this.#starting.add(group);
    try {
      machine ??= newMachine(name, group);
      const own = { group, id: catalog.id, machine, ...first };
      const member = await host.startQuiescingGroup({
        ...copyOptions(groupOptions?.(name), GROUP_OPTIONS),
        ...own,
      }) as LocalGroup;
      this.#running.set(group, { name, member, machine, phase: "started" });
      this.#unstarted.delete(group);
      if (this.ended.aborted) return this.#stopWithCatalog(member);
      const isNew = members !== undefined;
      if (isNew && campaignsFirst(member.status())) member.campaign();
    } finally {
      this.#starting.delete(group);
    }
  }

  /** Returns true if a stale read would find a restored group empty. */
  #isLoading(entry: CatalogEntry | undefined): boolean {
    const member = this.findMember(entry);
    return entry?.stage === "active" && entry.isRestored === true &&
      member?.appliedIndex === 0;
  }

  /** Keeps a group's members in sync from now on, and calls `onStart` if it serves. */
  #adopt(running: Running, phase: "adopted" | "serving"): void {
    running.phase = phase;
    this.#members.add(running);
    if (phase !== "serving") return;
    const { machine, member, name } = running;
    const { signal } = running.announced = new AbortController();
    try {
      this.options.onStart?.({ name, member, machine, signal });
    } catch (error) {
      const isOngoing = () => !signal.aborted;
      this.problems.reportFailure("call onStart for", name, error, isOngoing);
    }
  }

  get #now(): number {
    return this.options.host.clock.now();
  }
}
