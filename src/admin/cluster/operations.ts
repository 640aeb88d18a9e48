/**
 * Administrative operations on a group, available through any member.
 *
 * @module
 */
import * as z from "zod";
import { isRaftError } from "../../contracts/errors.ts";
import type { MemberStatus } from "../../contracts/status.ts";
import type { AnyGroup } from "../../host/raft_group.ts";
import { nameGroup } from "../../util/group_selector.ts";
import { type HostView, isWitness } from "./host_view.ts";
import type { AdminSettings } from "../options.ts";
import {
  MARGIN_MS,
  type PeerOperation,
  shareOperation,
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
  type SnapshotBody,
  snapshotSchema,
} from "../schemas.ts";

/**
 * Time limit for a snapshot, and for a membership change of a group with a
 * quorum. Both can copy the whole state.
 */
const SLOW_MS = 60_000;
/** Polling interval while waiting for a leader. */
const POLL_MS = 50;

/** The operations on the groups of one host. */
export class Operations {
  readonly #view: HostView;
  readonly #timeoutMs: number;
  readonly #members: PeerOperation<null, MembersBody>;
  readonly #change: PeerOperation<ChangeBody, ChangedBody>;
  readonly #stepDown: PeerOperation<number, number | null>;
  readonly #snapshot: PeerOperation<null, SnapshotBody>;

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
