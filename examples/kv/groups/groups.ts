/**
 * Creates and deletes groups while the cluster runs.
 *
 * The first group contains a list of all groups. Every member starts the groups
 * in this list, and deletes the data of groups that are not in the list. A
 * member that was down does the same when it returns.
 *
 * After a restart, the first group replays its log, so the list passes through
 * old versions that contain deleted groups. Until a linearizable read has shown
 * that the list is current, a member only resumes the groups whose data it has.
 * It bootstraps and deletes nothing, and changes no members.
 *
 * @module
 */
import {
  isRaftError,
  type MemberAddress,
  type RaftHost,
  type StopReason,
} from "@balsa/raft";
import type { KvMachine } from "@balsa/raft/machines/kv";
import { Buffer } from "node:buffer";
import { messageOf } from "../util/exit.ts";
import { hasOldList, shortenList } from "./bootstrap.ts";
import {
  FIRST_GROUP,
  GROUP_PREFIX,
  hasTombstone,
  type Listed,
  listGroups,
} from "../http/group_list.ts";
import { GroupMembers } from "./members.ts";
import { pause, withLimit } from "../util/pause.ts";
import { PLANNED_STOPS } from "../http/recordings.ts";
import type { KvGroup } from "../http/store.ts";

/** Number of groups that start or stop at the same time. */
const MAX_PARALLEL = 16;
/** Time until a failed step is retried. */
const RETRY_MS = 1_000;
/** Time until the next check if the list of groups does not change. */
const CHECK_MS = 30_000;
/** Shortest time between two checks of the list. */
const PAUSE_MS = 20;
/** Time between two looks at the state of a group. */
const POLL_MS = 50;
/** How long a removed host waits for groups that have no leader. */
const REMOVAL_MS = 60_000;
/** Time until the same error is logged again. */
const LOG_AGAIN_MS = 10 * 60_000;

/** A group that runs on this host. */
export interface RunningGroup {
  readonly group: KvGroup;
  readonly machine: KvMachine;
}

/** Dependencies of {@linkcode Groups}. */
export interface GroupsOptions {
  readonly host: RaftHost;
  readonly first: RunningGroup;
  /** Starts a member of a group in this process, with the server's settings. */
  readonly start: (
    group: Pick<Listed, "number" | "raftGroup">,
    bootstrap: { members: readonly MemberAddress[] } | { join: true },
  ) => Promise<RunningGroup>;
  /** Called when a group runs. */
  readonly onStart: (running: RunningGroup, number: number) => void;
  /**
   * Called when a group was deleted or restarts. A new group with the same number may run
   * already.
   */
  readonly onDelete: (deleted: RunningGroup) => void;
  /**
   * Called once, when the list is current and no group runs that it lacks.
   * Before that, a group that was passed to `onStart` may be a deleted one.
   */
  readonly onCurrent: () => void;
  /** Called when this host's member of a group has stopped with an error. */
  readonly onFailure: (reason: StopReason) => void;
  /** Writes a line to the log. */
  readonly log: (line: string) => void;
}

/** Starts and deletes the groups of this host, as listed in the first group. */
export class Groups {
  readonly #options: GroupsOptions;
  readonly #running = new Map<number, RunningGroup & { number: number }>();
  readonly #ending = new AbortController();
  /** Aborts when the list is current, or at the end. */
  readonly #replay = new AbortController();
  readonly #members: GroupMembers;
  /** Groups whose data could not be deleted completely. */
  readonly #undeleted = new Set<number>();
  /** When each error was last logged. */
  readonly #logged = new Map<string, number>();
  /**
   * `replaying` until the list is at least as new as every list on which this
   * host acted before its restart. `followed` after the first check since then.
   */
  #list: "replaying" | "current" | "followed" = "replaying";

  /** Call {@linkcode run} to start the groups. */
  constructor(options: GroupsOptions) {
    this.#options = options;
    this.#members = new GroupMembers({
      host: options.host,
      first: options.first.group,
      attempt: (what, work) => this.#attempt(what, work),
    });
  }

  /** Starts and deletes groups until {@linkcode close} is called. */
  async run(): Promise<void> {
    const { group, machine } = this.#options.first;
    const { signal } = this.#ending;
    let conf = -1;
    let revision = -1;
    let nextAt = 0;
    const replayed = this.#untilCurrent();
    while (!signal.aborted) {
      const now = performance.now();
      if (this.#list === "current") nextAt = now;
      const { version } = group.status().conf;
      const filter = { prefix: GROUP_PREFIX };
      const [change] = machine.changesAfter(revision, filter) ?? [null];
      revision = machine.revision;
      if (change !== undefined || conf !== version || now >= nextAt) {
        conf = version;
        const isDone = await this.#reconcile();
        nextAt = now + (isDone ? CHECK_MS : RETRY_MS);
      }
      // A change of the members does not end this wait, so check the members
      // at least once a second.
      const waitMs = Math.min(nextAt - now, RETRY_MS);
      const limit = this.#list === "followed" ? signal : this.#replay.signal;
      if (machine.revision === revision) {
        await withLimit(waitMs, limit, (end) => machine.changed(end));
      }
      // Writes to other keys also end the wait above. This pause limits how
      // often the loop reads the list.
      await pause(PAUSE_MS, signal);
    }
    await replayed;
  }

  /** Waits until the replay of the first group has ended. */
  async #untilCurrent(): Promise<void> {
    const { signal } = this.#ending;
    while (!await this.#catchUp()) {
      if (signal.aborted) return;
      await pause(RETRY_MS, signal);
    }
    this.#list = "current";
    this.#replay.abort();
  }

  /** Returns true when the list contains all acknowledged changes. */
  #catchUp(): Promise<boolean> {
    const { signal } = this.#ending;
    return this.#options.first.group
      .read({ type: "get", key: GROUP_PREFIX }, { signal })
      .then(() => true, () => false);
  }

  /**
   * Waits until all groups have removed this host. Call this after the first
   * group has removed this host. The other groups may still need its vote. A
   * group that has no leader for a minute may have been deleted.
   *
   * @returns The numbers of the groups that still contain this host.
   */
  async removed(): Promise<readonly number[]> {
    const { id: self } = this.#options.first.group;
    let deadline = 0;
    for (;;) {
      const now = performance.now();
      const left = [...this.#running.values()]
        .filter(({ group }) => group.status().stopped === null);
      // A new group cannot elect a leader before its first members start it.
      const unstarted = this.#unstarted().filter(({ members }) =>
        members.some(({ id }) => id === self)
      );
      const rest = [...left, ...unstarted];
      const isLed = left.some(({ group }) => group.status().leader !== null);
      if (isLed || deadline === 0) deadline = now + REMOVAL_MS;
      if (rest.length === 0 || now >= deadline) {
        return rest.map(({ number }) => number);
      }
      // If this host leads a group, transfer the leadership. This host may not
      // know the newest members of the first group, but the new leader knows
      // them and removes this host.
      const led = left.filter(({ group }) => group.status().role === "leader");
      await Promise.allSettled(
        led.map(({ group }) =>
          group.transferLeadership(undefined, { timeoutMs: RETRY_MS })
        ),
      );
      await pause(POLL_MS);
    }
  }

  /** Ends {@linkcode run}. The groups continue until their host stops. */
  close(): void {
    this.#ending.abort();
    this.#replay.abort();
  }

  /**
   * Starts, deletes and changes groups until they match the list. Returns false
   * if a step has failed or continues, and the check must be retried.
   */
  async #reconcile(): Promise<boolean> {
    if (this.#list === "replaying") return await this.#resume();
    const { first: { group }, onCurrent } = this.#options;
    await this.#restartOutdated();
    // A member that lags must not bootstrap a group that is deleted already. A
    // removed host cannot catch up, but a new group may need its vote.
    const mayStart = this.#unstarted().length === 0 || await this.#catchUp() ||
      group.status().stopped?.code === "removed";
    const unstarted = mayStart ? this.#unstarted() : [];
    const deleted = this.#deleted();
    // Delete first. When a new group has a quorum, an earlier group with the
    // same number has then lost its own.
    const areDeleted = await this.#each(deleted, (one) => this.#delete(one));
    if (this.#ending.signal.aborted) return false;
    if (this.#list === "current") onCurrent();
    this.#list = "followed";
    const areStarted = await this.#each(unstarted, (one) => this.#start(one));
    const areBootstrapped = await this.#shortenLists();
    const isDone = areBootstrapped && areDeleted && areStarted && mayStart;
    return await this.#correctMembers() && isDone;
  }

  /**
   * Returns the groups whose data this host must delete. Absence from the list
   * is not enough, because a repair of the first group can lose an entry.
   */
  #deleted(): number[] {
    const { first: { machine }, host } = this.#options;
    const listed = new Set(listGroups(machine).map((one) => one.raftGroup));
    return host.groups().filter((group) => {
      if (group === FIRST_GROUP || listed.has(group)) return false;
      // A group runs only after this host has seen its entry.
      const wasListed = this.#running.has(group) || this.#undeleted.has(group);
      if (wasListed || hasTombstone(machine, group)) return true;
      this.#log(
        `keeping the data of the group with the internal number ${group}, although the list of groups lacks it; a repair of group 1 may have lost its entry`,
      );
      return false;
    });
  }

  /** Stops the members whose initial members have changed, to start them anew. */
  async #restartOutdated(): Promise<void> {
    const { first: { machine }, onDelete } = this.#options;
    await this.#each(listGroups(machine), async (listed) => {
      const running = this.#running.get(listed.raftGroup);
      if (running && hasOldList(listed, running.group.status())) {
        await running.group.stop();
        this.#running.delete(listed.raftGroup);
        onDelete(running);
      }
      return true;
    });
  }

  /** See `bootstrap.ts`. Returns true if all groups have bootstrapped. */
  #shortenLists(): Promise<boolean> {
    const { first } = this.#options;
    return this.#each(listGroups(first.machine), async (listed) => {
      const { number, clusterId, raftGroup, revision } = listed;
      const own = this.#running.get(raftGroup)?.group.status();
      if (own?.lastIndex !== 0) return true;
      const status = first.group.status();
      const members = shortenList(listed, own, status);
      if (status.role !== "leader" || members === undefined) return false;
      await this.#attempt(`bootstrap group ${number}`, async () => {
        await first.group.propose({
          type: "put",
          key: `${GROUP_PREFIX}${number}`,
          value: Buffer.from(JSON.stringify({ members, clusterId })),
          expect: { type: "oneOf", revisions: [revision] },
        });
      });
      return false;
    });
  }

  /**
   * Starts the listed groups whose data this host has. They can then vote and
   * answer stale reads, even if the first group never gets a quorum.
   */
  async #resume(): Promise<boolean> {
    const { first: { group }, host } = this.#options;
    const stored = new Set(host.groups());
    const known = this.#unstarted().filter((one) => stored.has(one.raftGroup));
    await this.#each(known, (one) => this.#start(one));
    // A removed host never catches up, but its groups may depend on it.
    if (group.status().stopped?.code === "removed") {
      await this.#correctMembers();
    }
    return false;
  }

  #unstarted(): Listed[] {
    return listGroups(this.#options.first.machine)
      .filter(({ raftGroup }) => !this.#running.has(raftGroup));
  }

  #correctMembers(): Promise<boolean> {
    const running = [...this.#running.values()];
    return this.#each(running, (one) => this.#members.correct(one));
  }

  /** Runs a step for each item. Returns true if all steps return true. */
  async #each<T>(
    items: readonly T[],
    step: (item: T) => boolean | Promise<boolean>,
  ): Promise<boolean> {
    const work = [...items];
    const results: boolean[] = [];
    const next = async () => {
      for (let item = work.shift(); item !== undefined; item = work.shift()) {
        if (this.#ending.signal.aborted) return;
        results.push(await step(item));
      }
    };
    await Promise.all(Array.from({ length: MAX_PARALLEL }, next));
    return !results.includes(false);
  }

  async #start(listed: Listed): Promise<boolean> {
    const { members, number, raftGroup } = listed;
    const { first: { group }, start } = this.#options;
    // After a restore of the first group, new servers can have the ids of the
    // initial members. These servers do not have the data of this group, so
    // they must not create the group again.
    const { clusterId } = group.status().conf;
    const isInitialMember = members.some(({ id }) => id === group.id) &&
      listed.clusterId === clusterId;
    return await this.#attempt(`start group ${number}`, async () => {
      const bootstrap = isInitialMember ? { members } : { join: true } as const;
      const running = await start(listed, bootstrap);
      this.#running.set(raftGroup, { ...running, number });
      this.#options.onStart(running, number);
      void this.#reportFailure(running, number);
    });
  }

  async #reportFailure({ group }: RunningGroup, number: number) {
    const reason = await group.closed;
    if (PLANNED_STOPS.has(reason.code)) return;
    const message = `group ${number}: ${reason.message}`;
    this.#options.onFailure({ ...reason, message });
  }

  async #delete(raftGroup: number): Promise<boolean> {
    const { host, onDelete } = this.#options;
    const running = this.#running.get(raftGroup);
    const what = running?.number ?? "from an earlier run";
    const work = async () => {
      await running?.group.stop();
      await host.destroyGroup(raftGroup, { wholeGroup: true });
    };
    // After this, requests to the group get 404. `untilDeleted` on another
    // member then assumes that the data is gone.
    const forget = () => {
      this.#running.delete(raftGroup);
      if (running !== undefined) onDelete(running);
    };
    // Some files can never be removed. So report only the first failure, and
    // after the second one, retry the deletion only with the regular checks.
    if (this.#undeleted.has(raftGroup)) {
      await work().catch(() => {});
      forget();
      return true;
    }
    const isDone = await this.#attempt(`delete group ${what}`, work);
    if (isDone) forget();
    else this.#undeleted.add(raftGroup);
    return isDone;
  }

  async #attempt(what: string, work: () => Promise<void>): Promise<boolean> {
    try {
      await work();
      return true;
    } catch (error) {
      if (!isRaftError(error, "stopped")) {
        this.#log(`cannot ${what}: ${messageOf(error)}`);
      }
      return false;
    }
  }

  /**
   * Logs an error, but repeats it only after ten minutes. A step can fail
   * again every second, until an operator acts.
   */
  #log(line: string): void {
    const now = performance.now();
    for (const [old, at] of this.#logged) {
      if (now - at >= LOG_AGAIN_MS) this.#logged.delete(old);
    }
    if (this.#logged.has(line)) return;
    this.#logged.set(line, now);
    this.#options.log(line);
  }
}
