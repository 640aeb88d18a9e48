/**
 * The groups of a host, by the names and numbers that operators use.
 *
 * @module
 */
import { CATALOG_GROUP, ISSUED_ABOVE } from "../../catalog/list/entries.ts";
import { findCatalog, type HostCatalog } from "../../catalog/host_catalog.ts";
import {
  describePending,
  describeUnclaimed,
} from "../../catalog/list/pending.ts";
import type { Catalog } from "../../catalog/types.ts";
import { findHost, ownProblems } from "../../contracts/host_metrics.ts";
import { formatProblem } from "../../contracts/problem_list.ts";
import type { Problem } from "../../contracts/problems.ts";
import type { SqlAccess } from "../../contracts/sql_access.ts";
import { accessOf, directoryOf, isHealthy } from "../../host/access.ts";
import { isJoining } from "../../host/health/status.ts";
import type {
  AnyDefinedGroup,
  AnyGroup,
  GroupHost,
} from "../../host/raft_group.ts";
import type { NamedGroup } from "../../util/describe_groups.ts";
import { nameGroup, parseSelector } from "../../util/group_selector.ts";
import { phrase, type Words } from "../../util/phrase.ts";
import { sleep } from "../../util/timers.ts";
import { type HttpError, noSuchGroup, unavailable } from "../http_error.ts";

/** Bounds a report if thousands of groups have a problem. */
const MAX_PROBLEMS = 20;

/** A group that should run on this host. */
export interface ListedGroup extends NamedGroup {
  /** `undefined` until the member has started. */
  readonly member: AnyGroup | undefined;
}

export interface ViewedGroup extends ListedGroup {
  /** What operators call the group in URLs, flags and metric labels. */
  readonly selector: string;
}

/** Finds the members that the admin app serves. */
export class HostView {
  readonly host: GroupHost;
  /** Number of the first group. */
  readonly first: number;
  /** Resolves when the host has stopped. */
  readonly closed: Promise<void>;
  readonly #isAlone: boolean;
  readonly #closing = new AbortController();
  /** Kept after the member stops, so that operators can still ask why. */
  #firstMember: AnyGroup | undefined;
  #hasJoined = false;

  /** @param isAlone True if the app serves only the first group. */
  constructor(
    host: GroupHost,
    first: number,
    { isAlone = false }: { readonly isAlone?: boolean } = {},
  ) {
    this.host = host;
    this.first = first;
    this.#isAlone = isAlone;
    this.closed = this.#untilClosed();
  }

  /** True if the first member is shutting down or has stopped. */
  get isEnding(): boolean {
    const status = this.#firstMember?.status();
    return this.#closing.signal.aborted || this.host.status().draining ||
      status !== undefined && (status.draining || status.stopped !== null);
  }

  /** Uses this member of the first group from now on. */
  adopt(member: AnyGroup): void {
    this.#firstMember = member;
  }

  /** The catalog of the host, if the first group stores one. */
  get catalog(): Catalog<AnyGroup> | undefined {
    return this.#ofCatalog?.catalog;
  }

  /** Like {@linkcode catalog}, but with the steps of a move. */
  get moves(): HostCatalog["moves"] | undefined {
    return this.#ofCatalog?.moves;
  }

  get #ofCatalog(): HostCatalog | undefined {
    return this.first === CATALOG_GROUP ? findCatalog(this.host) : undefined;
  }

  /** Returns all groups. The first group comes first. */
  list(): ViewedGroup[] {
    const { catalog, first, host } = this;
    const own = (this.#isAlone ? [] : host.groups()).filter((group) =>
      group !== first && (catalog === undefined || group <= ISSUED_ABOVE)
    );
    const toListed = (group: number, name?: string) => ({
      group,
      name,
      selector: name ?? directoryOf(host).selectorOf(group),
      member: this.find(group),
    });
    return [
      ...[first, ...own].map((group) => toListed(group)),
      ...catalog?.list().map(({ group, name }) => toListed(group, name)) ?? [],
      ...this.#ofCatalog?.groups.list.unclaimed()
        .map(({ group, name }) => ({ ...toListed(group), selector: name })) ??
        [],
    ];
  }

  /** Describes the creations, restores and deletions that are under way. */
  pending(): Words[] {
    const entries = this.#ofCatalog?.groups.list.all.values() ?? [];
    return [...entries].flatMap((entry) => describePending(entry) ?? []);
  }

  /** Describes the groups that a recovery has kept, by their numbers. */
  unclaimed(): Map<number, string> {
    const entries = this.#ofCatalog?.groups.list.unclaimed() ?? [];
    return new Map(entries.map((one) => [one.group, describeUnclaimed(one)]));
  }

  /** Returns what keeps the catalog from starting or changing a group. */
  catalogProblems(group: number): Problem[] {
    return this.#ofCatalog?.groups.problems.list(this.nameOf(group)) ?? [];
  }

  /** Returns the selector of a group. */
  nameOf(group: number): string {
    return this.catalog?.list().find((one) => one.group === group)?.name ??
      directoryOf(this.host).selectorOf(group);
  }

  /**
   * Describes all groups' problems. One that several groups share,
   * such as a full disk, appears only for the first of them.
   */
  describeProblems(): Words[] {
    const texts = new Map<string, Words>();
    let hasHostProblems = false;
    for (const { group, member, selector } of this.list()) {
      const prefix = group === this.first ? "" : `in group ${selector}: `;
      if (member === undefined) continue;
      const problems = hasHostProblems
        ? ownProblems(member)
        : member.problems();
      hasHostProblems ||= member.status().stopped === null;
      for (const text of problems.map(formatProblem)) {
        const key = `${text}`;
        if (!texts.has(key)) texts.set(key, phrase`${prefix}${text}`);
      }
    }
    const all = [...texts.values()];
    const { length } = all.splice(MAX_PROBLEMS);
    return length === 0
      ? all
      : [...all, `${length} more problems are not shown`];
  }

  /**
   * Returns the total size of the host's states and their shared quota, or
   * `undefined` if the host has a single group, or if that quota limits none.
   */
  usage(): { stateBytes: number; maxStateBytes: number } | undefined {
    const memory = this.#firstMember && findHost(this.#firstMember)?.memory;
    const isShared = this.host.status().groupCount > 1;
    if (!isShared || !memory?.sharerCount) return undefined;
    return { stateBytes: memory.usedBytes, maxStateBytes: memory.maxBytes };
  }

  /** Returns the groups in which this host is not ready. */
  unready(): ViewedGroup[] {
    return this.list().filter(({ member }) => !member || !isHealthy(member));
  }

  /**
   * Returns a catalog group that this host has yet to join, because the host is
   * new or has lost its disk. Stops checking once all are joined, or each new
   * group would briefly make every host unready.
   */
  unjoined(): number | undefined {
    const first = this.catalog?.member;
    // Skip the check with a single voter. No host may stop anyway, and a
    // cluster recovered from one host can never rejoin the groups that host had
    // lost.
    if (this.#hasJoined || !first || first.status().conf.voters.length < 2) {
      return undefined;
    }
    const role = settledRole(first);
    const found = this.list().find(({ group, member }) =>
      group > ISSUED_ABOVE &&
      (member === undefined || settledRole(member) !== role)
    );
    this.#hasJoined = found === undefined;
    return found?.group;
  }

  find(group: number = this.first): AnyGroup | undefined {
    if (group === this.first) return this.#firstMember;
    return this.#ofCatalog?.groups.activeMemberAt(group) ??
      (this.#isAlone ? undefined : this.host.member(group));
  }

  /** Returns the name or the number that a selector means on this host. */
  parse(text: string): number | string {
    // Requests can arrive before the program has called `startCatalog`.
    const awaitsCatalog = this.#firstMember === undefined &&
      this.host.groups().some((group) => group > ISSUED_ABOVE);
    return parseSelector(
      text,
      directoryOf(this.host).hasCatalog || awaitsCatalog,
    );
  }

  /**
   * Returns the number of the group that a selector means.
   *
   * @throws {HttpError} 404 or 503, if no group has the given name.
   */
  resolve(text: string): number {
    const wanted = this.parse(text);
    if (typeof wanted === "number") return wanted;
    const found = findCatalog(this.host)?.groups.list.all.get(wanted);
    if (found?.stage === "active") return found.group;
    if (this.#firstMember === undefined) throw this.absence();
    this.#ofCatalog?.groups.list.requireReadable();
    throw noSuchGroup(text, this.#ofCatalog?.groups.list.movedTo(wanted));
  }

  /** @throws {HttpError} 404 or 503, if this host has no member of the group. */
  get(group: number = this.first): AnyGroup {
    const member = this.find(group);
    if (member === undefined) throw this.absence(group);
    return member;
  }

  /** Returns the reason why this host has no member of a group. */
  absence(group: number = this.first): HttpError {
    const waiting = this.host.status().waiting.find((entry) =>
      entry.group === group
    );
    if (waiting !== undefined) {
      const name = this.nameOf(group);
      const message = `This host waits for ${
        nameGroup(name)
      }: ${waiting.reason}`;
      return unavailable("waiting", message);
    }
    const awaited = this.#firstMember === undefined ? this.first : group;
    const name = this.nameOf(awaited);
    const exists = awaited === this.first ||
      this.catalog?.list().some((one) => one.group === group);
    return exists
      ? unavailable("starting", `Group ${name} has not started on this host`)
      : noSuchGroup(name);
  }

  /** Sleeps, waking early if the host stops. */
  pause(ms: number): Promise<void> {
    const { signal } = this.#closing;
    // Once the host has stopped, sleep in full, or polling loops would spin.
    return sleep(Math.max(0, ms), signal.aborted ? {} : { signal });
  }

  async #untilClosed(): Promise<void> {
    for await (const _ of this.host.events());
    this.#closing.abort();
  }
}

/** Returns the role of a member, unless it is still joining its group. */
function settledRole(member: AnyGroup): string | undefined {
  const { conf, id, members } = member.status();
  return isJoining(conf, id)
    ? undefined
    : members.find((member) => member.id === id)?.role;
}

/** Only a machine from `defineMachine` has named calls. */
export function hasTables(member: AnyGroup): member is AnyDefinedGroup {
  const { commands, queries } = member as AnyDefinedGroup;
  return Object.keys(commands).length + Object.keys(queries).length > 0;
}

/** Returns the database of a member that `openDatabase` has started. */
export function findDatabase(member: AnyGroup): SqlAccess | undefined {
  return accessOf(member)?.hooks.sql?.access();
}

export function isWitness(member: AnyGroup): boolean {
  return member.status().conf.witnesses.includes(member.id);
}

/**
 * Says why a member's release cannot use the state, or returns `null`. The text
 * is public, so it omits `versions.problem`, which can quote stored data.
 */
export function releaseProblem(member: AnyGroup): string | null {
  const { versions } = member.status();
  if (versions === null) return null;
  if (versions.own < versions.stored) {
    return "the member's release is older than the stored data";
  }
  return versions.problem === undefined
    ? null
    : "the member's release was refused, because it cannot use the stored data";
}
