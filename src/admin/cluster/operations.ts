/**
 * Administrative operations on a group, available through any member.
 *
 * @module
 */
import * as z from "zod";
import { ISSUED_ABOVE } from "../../catalog/list/entries.ts";
import { isRaftError, messageOf } from "../../contracts/errors.ts";
import type { MemberStatus } from "../../contracts/status.ts";
import type { AnyGroup } from "../../host/raft_group.ts";
import { nameGroup } from "../../util/group_selector.ts";
import { addCount } from "../../util/maps.ts";
import { type HostView, isWitness } from "./host_view.ts";
import type { AdminSettings } from "../options.ts";
import {
  hasNoAdminApp,
  type PeerOperation,
  shareOperation,
  type Target,
  unknownMember,
} from "./share_operation.ts";
import {
  errorCode,
  HttpError,
  requireQuorum,
  unavailable,
} from "../http_error.ts";
import {
  type ChangeBody,
  type ChangedBody,
  changedSchema,
  changeSchema,
  type MemberBody,
  type MembersBody,
  membersSchema,
  type PurgeStep,
  purgeStepSchema,
  type SnapshotBody,
  snapshotSchema,
} from "../schemas.ts";

/**
 * Time limit for a snapshot, and for a membership change of a group with a
 * quorum. Both can copy the whole state.
 */
const SLOW_MS = 60_000;
/** Time limit for a purge. HTTP clients commonly give up after five minutes. */
const PURGE_MS = 240_000;
/**
 * Added to the timeout of a remote call, so that the remote error, which has
 * the reason, arrives before the local timeout.
 */
const MARGIN_MS = 1_000;
/** Polling interval while waiting for a leader. */
const POLL_MS = 50;
/** Interval at which a member is asked whether its purge still runs. */
const WATCH_MS = 500;
/** How often the last step of a purge is sent if it gets lost. */
const FINISH_ATTEMPTS = 3;

/** The operations on the groups of one host. */
export class Operations {
  readonly #view: HostView;
  readonly #timeoutMs: number;
  readonly #members: PeerOperation<null, MembersBody>;
  readonly #change: PeerOperation<ChangeBody, ChangedBody>;
  readonly #stepDown: PeerOperation<number, number | null>;
  readonly #snapshot: PeerOperation<null, SnapshotBody>;
  readonly #purge: PeerOperation<null, number[]>;
  readonly #purgeStep: PeerOperation<PurgeStep, number[]>;
  readonly #isPurging: PeerOperation<null, boolean>;
  /** The number of purges that run on this host, by group. */
  readonly #purges = new Map<number, number>();
  /** The members whose latest purge has completed its first step. */
  readonly #prepared = new WeakSet<AnyGroup>();

  constructor(view: HostView, { timeoutMs }: AdminSettings) {
    this.#view = view;
    this.#timeoutMs = timeoutMs;
    this.#members = shareOperation(view, "members", {
      input: z.null(),
      output: membersSchema,
      run: describeMembers,
    });
    this.#change = shareOperation(view, "change", {
      input: changeSchema,
      output: changedSchema,
      changes: true,
      run: (member, change) => this.#changeHere(member, change),
    });
    this.#stepDown = shareOperation(view, "stepDown", {
      input: z.int(),
      output: z.int().nullable(),
      changes: true,
      run: (member, term) => stepDown(member, term, timeoutMs),
    });
    this.#snapshot = shareOperation(view, "snapshot", {
      input: z.null(),
      output: snapshotSchema,
      changes: true,
      run: takeSnapshot,
    });
    const purge = {
      output: z.array(z.int()),
      changes: true,
      run: (member: AnyGroup, step: PurgeStep | null) => {
        addCount(this.#purges, member.group, 1);
        return this.#purgeHere(member, step ?? undefined).finally(() =>
          addCount(this.#purges, member.group, -1)
        );
      },
    };
    this.#purge = shareOperation<null, number[]>(view, "purge", {
      ...purge,
      input: z.null(),
    });
    this.#purgeStep = shareOperation<PurgeStep, number[]>(view, "purgeStep", {
      ...purge,
      input: purgeStepSchema,
    });
    this.#isPurging = shareOperation(view, "purging", {
      input: z.null(),
      output: z.boolean(),
      run: ({ group }) => this.#purges.has(group),
    });
  }

  /** Asks the leader, because only it knows how much the others have stored. */
  async listMembers(group: number): Promise<MembersBody> {
    const own = this.#view.get(group);
    const id = own.status().leader ?? own.id;
    const timeoutMs = Math.min(this.#timeoutMs, MARGIN_MS);
    return await this.#members({ group, id, timeoutMs }, null)
      .catch(() => describeMembers(own));
  }

  async changeMembers(group: number, change: ChangeBody): Promise<ChangedBody> {
    const { catalog, first } = this.#view;
    const own = this.#view.get(group);
    if (catalog?.list().some((entry) => entry.group === own.group)) {
      const name = this.#view.nameOf(group);
      throw new HttpError(
        409,
        "notFirstGroup",
        `Cannot change the members of group ${name}: change the members of ${
          nameGroup(this.#view.nameOf(first))
        }, and the other groups follow`,
      );
    }
    // A witness cannot confirm that it knows the newest configuration.
    const id = isWitness(own) ? await this.#waitForLeader(own) : own.id;
    const timeoutMs = this.#timeoutMs + SLOW_MS + MARGIN_MS;
    return await this.#change({ group, id, timeoutMs }, change);
  }

  /**
   * Transfers the leadership, and returns the new leader.
   *
   * @param to Default: the leader chooses the best candidate.
   */
  async transfer(group: number, to?: number): Promise<number | null> {
    const own = this.#view.get(group);
    const timeoutMs = this.#timeoutMs;
    if (to !== undefined) {
      if (own.status().leader === to) return to;
      await checkSuccessor(own, to, timeoutMs);
      await own.transferLeadership(to, { timeoutMs });
      return to;
    }
    const deadline = performance.now() + timeoutMs;
    for (;; await this.#view.pause(POLL_MS)) {
      const id = await this.#waitForLeader(own, deadline);
      const target = { group, id, timeoutMs: timeoutMs + MARGIN_MS };
      try {
        return await this.#stepDown(target, own.status().term);
      } catch (error) {
        const isLate = performance.now() >= deadline;
        if (isLate || errorCode(error) !== "notLeader") throw error;
      }
    }
  }

  /** @param id Default: the member of this host. */
  snapshot(group: number, id?: number): Promise<SnapshotBody> {
    id ??= this.#view.get(group).id;
    return this.#snapshot({ group, id, timeoutMs: SLOW_MS + MARGIN_MS }, null);
  }

  /**
   * Purges all members of a group, and returns their ids. A member that joins
   * meanwhile may get old data, but its sender then knows it and reports it.
   *
   * @throws {HttpError} 503, which names each member that has not confirmed.
   */
  async purge(group: number, step?: PurgeStep): Promise<number[]> {
    const visited = new Set<number>();
    const confirmed: number[] = [];
    const failures: string[] = [];
    const fail = (id: number, error: unknown) =>
      failures.push(`member ${id} has not confirmed (${messageOf(error)})`);
    const visit = async (id: number): Promise<void> => {
      if (visited.has(id)) return;
      visited.add(id);
      try {
        const members = await this.#purgeMember(group, id, step);
        confirmed.push(id);
        await Promise.all(members.map(visit));
      } catch (error) {
        fail(id, error);
      }
    };
    const own = this.#view.get(group);
    await Promise.all([own.id, ...memberIds(own)].map(visit));
    if (failures.length === 0) return confirmed.sort((a, b) => a - b);
    if (step === "prepare") {
      // The caller stops here, but the other members are purged regardless.
      await Promise.all(
        confirmed.map((id) =>
          this.#purgeMember(group, id, "finish").catch((error) =>
            fail(id, error)
          )
        ),
      );
    }
    const name = this.#view.nameOf(group);
    const message = `Cannot purge all members of ${nameGroup(name)}: ${
      failures.join("; ")
    }`;
    throw unavailable("notPurged", message);
  }

  /**
   * Does not wait minutes for a member that is unreachable, or has restarted.
   * The last step is more patient: `VACUUM` can block a host until its
   * connections are closed, which loses requests and responses.
   */
  async #purgeMember(
    group: number,
    id: number,
    step?: PurgeStep,
  ): Promise<number[]> {
    const target = { group, id, timeoutMs: this.#timeoutMs };
    if (step !== "finish") await this.#isPurging(target, null);
    for (let left = step === "finish" ? FINISH_ATTEMPTS : 1; left > 0; left--) {
      const timeoutMs = PURGE_MS + MARGIN_MS;
      const purge = this.#requestPurge({ group, id, timeoutMs }, step);
      const members = await this.#watchPurge(target, purge);
      if (members !== undefined) return members;
    }
    throw new Error("The purge was interrupted");
  }

  /** Returns `undefined` once the member says that it runs no purge. */
  async #watchPurge(
    target: Target,
    purge: Promise<number[]>,
  ): Promise<number[] | void> {
    for (let isRunning = true;;) {
      const members = await Promise.race([purge, this.#view.pause(WATCH_MS)]);
      if (members !== undefined || !isRunning) return members;
      // A member is also silent while `VACUUM` blocks it.
      const check = this.#isPurging(target, null).catch(() => true);
      isRunning = await Promise.race([check, purge.then(() => true)]);
    }
  }

  async #requestPurge(target: Target, step?: PurgeStep): Promise<number[]> {
    if (step === undefined) return await this.#purge(target, null);
    return await this.#purgeStep(target, step).catch((error) => {
      if (!hasNoAdminApp(error)) throw error;
      // A member of an earlier release knows no steps, so it does all at the end.
      return step === "prepare" ? [] : this.#purge(target, null);
    });
  }

  /** Returns the members that this one knows after its purge. */
  async #purgeHere(member: AnyGroup, step?: PurgeStep): Promise<number[]> {
    if (step !== "finish") this.#prepared.delete(member);
    const isFirst = member.group === this.#view.first;
    // A prepared member needs no quorum, which `VACUUM` may have cost it. Among
    // many groups, only the first fails fast, or one election would end the run.
    const isChecked = step === undefined ||
      isFirst && !this.#prepared.has(member);
    if (isChecked && !isWitness(member)) {
      await requireQuorum(member, "purge", this.#timeoutMs);
      if (isFirst) await this.#waitForDeletions();
    }
    await member.purge({ step, timeoutMs: PURGE_MS });
    if (step === "prepare") this.#prepared.add(member);
    return memberIds(member);
  }

  /** Waits until this host has destroyed the groups that its catalog has dropped. */
  async #waitForDeletions(): Promise<void> {
    const view = this.#view;
    const deadline = performance.now() + this.#timeoutMs;
    let left = view.host.groups().filter((group) => group > ISSUED_ABOVE);
    for (;; await view.pause(POLL_MS)) {
      const stored = new Set(view.host.groups());
      for (const { group } of view.list()) stored.delete(group);
      left = left.filter((group) => stored.has(group));
      if (left[0] === undefined) return;
      if (performance.now() < deadline) continue;
      const name = view.nameOf(left[0]);
      const message =
        `Group ${name} is still being created, restored or deleted`;
      throw unavailable("timeout", message);
    }
  }

  /** Waits until a member knows a leader. */
  async #waitForLeader(
    member: AnyGroup,
    deadline = performance.now() + this.#timeoutMs,
  ): Promise<number> {
    for (;; await this.#view.pause(POLL_MS)) {
      const { leader, stopped } = member.status();
      if (stopped !== null) throw unavailable(stopped.code, stopped.message);
      if (leader !== null) return leader;
      if (performance.now() < deadline) continue;
      const why = member.explain().reasons.join("; ");
      throw unavailable("noLeader", `Cannot find the leader: ${why}`);
    }
  }

  async #changeHere(
    member: AnyGroup,
    { admit, expect, ...change }: ChangeBody,
  ): Promise<ChangedBody> {
    // Fail fast if there is no quorum.
    await requireQuorum(member, "change the members", this.#timeoutMs);
    const deadline = performance.now() + SLOW_MS;
    const options = { timeoutMs: SLOW_MS };
    if (admit !== undefined) {
      const { id, members: addresses, version } = await member.admit({
        address: admit,
      }, options);
      const { voters } = member.status().conf;
      return { id, version, voters: [...voters], addresses: [...addresses] };
    }
    const { conf: { addresses, version, voters } } = await member
      .changeMembership(change, { ...options, expect });
    if (member.group === this.#view.first && change.remove?.length) {
      // Wait for the other groups, which may still need the removed voters.
      const timeoutMs = Math.max(1, deadline - performance.now());
      await this.#view.catalog?.untilRemoved({ timeoutMs });
    }
    return { version, voters: [...voters], addresses: [...addresses] };
  }
}

export function describeMember(member: MemberStatus): MemberBody {
  const { address, id, lastContactMs: ms, matchIndex: match, role } = member;
  return { id, address, role, match, lastContactMs: ms && Math.round(ms) };
}

function memberIds(member: AnyGroup): number[] {
  return member.status().members.map(({ id }) => id);
}

function describeMembers(own: AnyGroup): MembersBody {
  const { conf, leader, members } = own.status();
  return {
    version: conf.version,
    members: members.map((member) => ({
      ...describeMember(member),
      clientAddress: member.clientAddress,
      leader: member.id === leader,
    })),
  };
}

/** @throws {HttpError} 400 or 409, if a member cannot become the leader. */
async function checkSuccessor(
  own: AnyGroup,
  to: number,
  timeoutMs: number,
): Promise<void> {
  const findRole = () => own.status().members.find(({ id }) => id === to)?.role;
  // This member may not know the newest configuration yet.
  if (findRole() !== "voter" && !isWitness(own)) {
    await requireQuorum(own, "transfer the leadership", timeoutMs);
  }
  const role = findRole();
  if (role === "voter") return;
  const action = `transfer the leadership to member ${to}`;
  if (role === undefined) throw unknownMember(action);
  const message = `Cannot ${action}: its role is ${role}, expected a voter`;
  throw new HttpError(409, "notVoter", message);
}

/**
 * Checks the term, so that a delayed duplicate cannot cause a second transfer.
 */
async function stepDown(
  member: AnyGroup,
  term: number,
  timeoutMs: number,
): Promise<number | null> {
  if (member.status().term !== term) {
    const message = "Cannot transfer the leadership: the leader has changed";
    throw unavailable("notLeader", message);
  }
  await member.transferLeadership(undefined, { timeoutMs });
  return member.status().leader;
}

async function takeSnapshot(member: AnyGroup): Promise<SnapshotBody> {
  try {
    await member.snapshot({ timeoutMs: SLOW_MS });
  } catch (error) {
    if (!isRaftError(error, "timeout")) throw error;
    throw unavailable(
      "timeout",
      `Cannot wait for the snapshot: it takes longer than ${
        SLOW_MS / 1_000
      } s. The member continues in the background`,
    );
  }
  const { snapshotBytes: bytes, snapshotIndex: index } = member.status();
  return { index, bytes };
}
