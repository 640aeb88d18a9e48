/**
 * Decides which members can be stopped without downtime.
 *
 * @module
 */
import * as z from "zod";
import { hasVote } from "../../catalog/reconcile/group_members.ts";
import { messageOf } from "../../contracts/errors.ts";
import { PROBE, PROBED } from "../../host/startup/discovery/protocol.ts";
import type { AnyGroup } from "../../host/raft_group.ts";
import { describeGroups } from "../../util/describe_groups.ts";
import { nameGroup } from "../../util/group_selector.ts";
import { noop } from "../../util/tasks.ts";
import type { HostView, ViewedGroup } from "./host_view.ts";
import type { Operations } from "./operations.ts";
import { type PeerOperation, shareOperation } from "./share_operation.ts";
import { unavailable } from "../http_error.ts";
import { RESERVATION_MS, shareReservations } from "./reservations.ts";
import type {
  MembersBody,
  PlannedMember,
  RestartPlanBody,
} from "../schemas.ts";

export type ReportedMember = Omit<PlannedMember, "permanent" | "reason">;

/** The state of a group, as reported by a ready member. */
export type ReportedGroup = z.infer<typeof readinessSchema>["groups"][number];

/** The machine versions of the ready voters, by group and then by host. */
type VoterVersions = Map<number, Map<number, number>>;

/** With fewer voters, the cluster needs all of them for every write. */
const MIN_VOTERS = 3;

const readinessSchema = z.object({
  /** The planner of the previous release requires this field, but ignores it. */
  ready: z.boolean(),
  hasCaughtUp: z.boolean(),
  unreadyGroup: z.string().optional(),
  /** Who has reserved the member. */
  holder: z.string().nullable(),
  versions: z.array(z.tuple([z.int(), z.array(z.int())])),
  groups: z.array(z.object({
    group: z.int(),
    name: z.string().optional(),
    /**
     * The non-witness voters, identified by their host's id in the first group,
     * or by address if the host has no such id.
     */
    voters: z.array(z.union([z.int(), z.string()])).readonly(),
    hasWitness: z.boolean().optional(),
  })),
});

/**
 * Reports the readiness of this host whenever another member makes a plan.
 *
 * @returns A function that asks all members, and makes the plan. If
 *   it is given a member that may stop, it also reserves that member.
 */
export function restartPlanner(
  view: HostView,
  operations: Operations,
  timeoutMs: number,
): (stopping?: number) => Promise<RestartPlanBody> {
  const { change: reserve, findHolder } = shareReservations(view);
  // A member must give up in time for its response to arrive.
  const readiness = shareReadiness(view, findHolder, Math.ceil(timeoutMs / 2));
  const plan = createPlanner(view, readiness, timeoutMs);
  return async (id) => {
    const list = await operations.listMembers(view.first);
    if (id === undefined) return await plan(list);
    const holder = crypto.randomUUID();
    // The plan shows whether this has worked. A member that is down may stop.
    const hold = (action: "take" | "release") =>
      reserve({ group: view.first, id, timeoutMs }, { action, holder })
        .catch(noop);
    await hold("take");
    const body = await plan(list, { holder, id });
    const { reason } = body.members.find((one) => one.id === id) ?? {};
    if (reason !== null) await hold("release");
    return body;
  };
}

function shareReadiness(
  view: HostView,
  findHolder: () => string | null,
  timeoutMs: number,
): PeerOperation<null, z.infer<typeof readinessSchema>> {
  return shareOperation(view, "readiness", {
    input: z.null(),
    output: readinessSchema,
    hasState: true,
    async run(first) {
      const lagging = await findLagging(view, timeoutMs);
      const [unready = lagging] = view.unready();
      const holder = findHolder();
      const unreadyGroup = unready?.member === first
        ? undefined
        : unready?.selector;
      const hasCaughtUp = unready === undefined;
      const groups = hasCaughtUp ? sampleGroups(view, first) : [];
      const ready = hasCaughtUp && holder === null;
      const versions = listVersions(view);
      return { ready, hasCaughtUp, unreadyGroup, holder, versions, groups };
    },
  });
}

/**
 * Returns a group in which this host could not take over another voter's part in
 * the quorum. A member that is behind proves that it could with a linearizable
 * read, for which it needs every entry that is committed by now.
 */
async function findLagging(
  view: HostView,
  timeoutMs: number,
): Promise<ViewedGroup | undefined> {
  const failed = await Promise.all(
    view.list().map(async (group) => {
      const { behind, fenced, ready } = group.member?.status() ?? {};
      if (!behind || fenced) return undefined;
      // It may become ready while the other groups read, but has proved nothing.
      if (!ready) return group;
      return await group.member?.barrier({ timeoutMs }).then(noop, () => group);
    }),
  );
  return failed.find((group) => group !== undefined);
}

function createPlanner(
  view: HostView,
  readiness: ReturnType<typeof shareReadiness>,
  timeoutMs: number,
): (
  list: MembersBody,
  own?: { readonly holder: string; readonly id: number },
) => Promise<RestartPlanBody> {
  return async ({ members }, own) => {
    if (members.length === 0) {
      const message = "Cannot plan: this member has not joined a cluster";
      throw unavailable("notMember", message);
    }
    const groups = new Map<string, ReportedGroup>();
    const versions: VoterVersions = new Map();
    const states = await Promise.all(
      members.map(async ({ address, id, leader, role }) => {
        try {
          const found = await readiness(
            { group: view.first, id, timeoutMs },
            null,
          );
          for (const one of found.groups) groups.set(JSON.stringify(one), one);
          for (const [version, numbers] of found.versions) {
            for (const group of numbers) {
              versions.getOrInsert(group, new Map()).set(id, version);
            }
          }
          const { hasCaughtUp: ready, holder, unreadyGroup } = found;
          const expected = id === own?.id ? own.holder : null;
          const isReserved = holder !== expected;
          const state = { id, role, leader, ready, unreadyGroup };
          return isReserved ? { ...state, isReserved } : state;
        } catch (error) {
          if (
            role === "witness" && await runsMember(view, address, timeoutMs)
          ) {
            return { id, role, leader, ready: true };
          }
          const problem = messageOf(error);
          return { id, role, leader, ready: false, problem };
        }
      }),
    );
    const plan = planRestart(states, [...groups.values()]);
    return {
      members: plan.map((one) => ({
        ...one,
        note: noteUpgrade(view, one.id, versions),
      })),
    };
  };
}

/** Returns the groups in which this host is a ready voter, by machine version. */
function listVersions(view: HostView): [number, number[]][] {
  const groups = new Map<number, number[]>();
  for (const { group, member } of view.list()) {
    if (member === undefined) continue;
    const { id, members, ready, versions } = member.status();
    const role = members.find((one) => one.id === id)?.role;
    if (!ready || role !== "voter") continue;
    groups.getOrInsert(versions?.own ?? 1, []).push(group);
  }
  return [...groups];
}

/** Returns a note if only this member keeps some group on its old version. */
function noteUpgrade(
  view: HostView,
  id: number,
  versions: VoterVersions,
): string | undefined {
  const names = new Map(view.list().map(({ group, name }) => [group, name]));
  const groups = [...versions].filter(([, voters]) => {
    const own = voters.get(id) ?? Infinity;
    return voters.size > 1 &&
      [...voters].every(([other, version]) => other === id || version > own);
  }).map(([group]) => ({ group, name: names.get(group) }));
  if (groups.length === 0) return undefined;
  const where = versions.size > 1 ? ` in ${describeGroups(groups, 3)}` : "";
  return `member ${id} is the last ready voter on the old version${where}. Upgrading it makes the upgrade irreversible. If you use defineMachine(), so does stopping it`;
}

/**
 * Returns true if a host runs the first group and has a log for it. This is the
 * readiness check for witnesses, and works even if their host has no admin app.
 */
async function runsMember(
  view: HostView,
  address: string,
  timeoutMs: number,
): Promise<boolean> {
  const { conf, group } = view.get().status();
  const response = await view.host.request(address, PROBE, group, { timeoutMs })
    .catch(() => null);
  const { data } = PROBED.safeParse(response);
  return data?.type === "member" && data.clusterId === conf.clusterId;
}

/**
 * Samples the groups that determine the plan, since a host can have thousands:
 * the first two, one whose voters differ from the first group's, and one without
 * a witness.
 */
function sampleGroups(view: HostView, first: AnyGroup): ReportedGroup[] {
  const hosts = first.status().members;
  const groups = view.list().map(({ group, member, selector: name }) => {
    const { members = [] } = member?.status() ?? {};
    const voters = members
      .filter(({ role }) => role === "voter")
      .map(({ address, id }) =>
        hosts.find((host) => host.address === address)?.id ??
          `${id} at ${address}`
      );
    voters.sort((a, b) => Number(a) - Number(b) || 0);
    const hasWitness = members.some(({ role }) => role === "witness");
    return { group, name, voters, hasWitness };
  });
  const expected = groups[0]?.voters.join();
  const unusual = [
    groups.find(({ voters }) => voters.join() !== expected),
    groups.find(({ hasWitness }) => !hasWitness),
  ];
  return groups.filter((one, at) => at < 2 || unusual.includes(one));
}

/**
 * Decides for each member whether it may stop. The leader is the last item of
 * the result.
 *
 * @param groups All groups. No member may stop until every group has the voters
 *   of the first group. Until then, a group can still need a voter that the
 *   first group has removed or demoted.
 */
export function planRestart(
  members: readonly ReportedMember[],
  groups: readonly ReportedGroup[] = [],
): readonly PlannedMember[] {
  const voters = members.filter(hasVote);
  const dataVoters = voters.filter(({ role }) => role !== "witness");
  const hasLeader = members.some(({ leader }) => leader);
  const hasOthers = new Set(groups.map(({ group }) => group)).size > 1;
  const change = describeChange(dataVoters, groups);
  /** Returns an obstacle that waiting does not remove. */
  const findShortage = (member: ReportedMember): string | null => {
    if (!voters.includes(member)) return null;
    if (voters.length < MIN_VOTERS) {
      return `a cluster of ${voters.length} voters needs all of them`;
    }
    const othersNeedAll = hasOthers && dataVoters.length < MIN_VOTERS &&
      groups.some(({ hasWitness }) => !hasWitness);
    return othersNeedAll && dataVoters.includes(member)
      ? `some groups have no witness and need all ${dataVoters.length} voters`
      : null;
  };
  const findObstacle = (member: ReportedMember): string | null => {
    if (!voters.includes(member)) return change;
    const reserved = voters.find(({ isReserved }) => isReserved);
    if (reserved !== undefined) {
      return `member ${reserved.id} is reserved until it restarts, for up to ${
        RESERVATION_MS / 1_000
      } s`;
    }
    if (!hasLeader) return "the cluster has no leader";
    const absent = voters.filter(({ id, ready }) => id !== member.id && !ready);
    const missing = absent.map(({ id }) => id);
    if (missing.length === 0) return change;
    const group = absent[0]?.unreadyGroup;
    const where = group === undefined ? "" : ` in group ${group}`;
    return missing.length === 1
      ? `member ${missing[0]} is not ready${where}`
      : `members ${missing.join(" and ")} are not ready`;
  };
  const planned = members.map((member) => {
    const shortage = findShortage(member);
    const permanent = shortage !== null;
    const reason = permanent
      ? `${shortage}; add a voter first`
      : findObstacle(member);
    return { ...member, reason, permanent };
  });
  return planned.sort((a, b) =>
    Number(a.leader) - Number(b.leader) || a.id - b.id
  );
}

/**
 * Describes a group whose voters still differ from those of the first group.
 * Returns `null` if there is no such group.
 */
function describeChange(
  dataVoters: readonly ReportedMember[],
  groups: readonly ReportedGroup[],
): string | null {
  const expected = dataVoters.map(({ id }) => id).join(", ");
  for (const { group, name = group, voters } of groups) {
    const found = voters.join(", ");
    if (found !== expected) {
      return `${nameGroup(name)} still has voters ${found}`;
    }
  }
  return null;
}
