/**
 * The groups of a host, by the numbers that operators use.
 *
 * @module
 */
import type { AnyGroup, GroupHost } from "../host/raft_group.ts";
import { sleep } from "../util/timers.ts";
import type { AdminGroups } from "./options.ts";
import { Problem, unavailable } from "./problem.ts";

/** A group that should run on this host. */
export interface ListedGroup {
  readonly group: number;
  readonly raftGroup: number;
  /** `undefined` until the member has started. */
  readonly member: AnyGroup | undefined;
}

/** Finds the members that the admin app serves. */
export class HostView {
  readonly host: GroupHost;
  /** Number of the first group. */
  readonly first: number;
  /** Resolves when the host has stopped. */
  readonly closed: Promise<void>;
  readonly #others: AdminGroups;
  readonly #closing = new AbortController();
  /** It is kept after a stop, so that operators can still ask for the reason. */
  #firstMember: AnyGroup | undefined;

  /** @param others Default: all other groups of the host. */
  constructor(host: GroupHost, first: number, others?: AdminGroups) {
    this.host = host;
    this.first = first;
    this.#others = others ?? {
      list: () =>
        host.groups().filter((group) => group !== first)
          .map((group) => ({ group, raftGroup: group })),
      member: (group) => host.member(group),
    };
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

  /** Returns all groups. The first group comes first. */
  list(): ListedGroup[] {
    const { first } = this;
    return [{ group: first, raftGroup: first }, ...this.#others.list()]
      .map(({ group, raftGroup }) => {
        const member = this.find(group);
        // A deleted group with the same number may still run.
        const isCurrent = member?.group === raftGroup;
        return { group, raftGroup, member: isCurrent ? member : undefined };
      });
  }

  /** Returns the groups in which this host has not caught up. */
  unready(): ListedGroup[] {
    return this.list().filter(({ member }) => member?.status().ready !== true);
  }

  find(group: number = this.first): AnyGroup | undefined {
    return group === this.first
      ? this.#firstMember
      : this.#others.member(group);
  }

  /** @throws {Problem} 404 or 503, if this host has no member of the group. */
  get(group: number = this.first): AnyGroup {
    const member = this.find(group);
    if (member === undefined) throw this.absence(group);
    return member;
  }

  /** Returns the reason why this host has no member of a group. */
  absence(group: number = this.first): Problem {
    const waiting = this.host.status().waiting.find((it) => it.group === group);
    if (waiting !== undefined) {
      const message = `This host waits for group ${group}: ${waiting.reason}`;
      return unavailable("waiting", message);
    }
    return group === this.first || this.#firstMember === undefined
      ? unavailable(
        "starting",
        `Group ${this.first} has not started on this host`,
      )
      : new Problem(404, "noSuchGroup", `Group ${group} does not exist`);
  }

  /** Waits, but not beyond the stop of the host. */
  pause(ms: number): Promise<void> {
    const { signal } = this.#closing;
    // After the stop, a loop that polls must not spin.
    return sleep(Math.max(0, ms), signal.aborted ? {} : { signal });
  }

  async #untilClosed(): Promise<void> {
    for await (const _ of this.host.events());
    this.#closing.abort();
  }
}

/** Returns true if a member is a witness, which keeps no data. */
export function isWitness(member: AnyGroup): boolean {
  return member.status().conf.witnesses.includes(member.id);
}
