/**
 * The command `kv restart-plan`. It tells which members may stop without an
 * interruption of the cluster.
 *
 * @module
 */
import * as z from "zod";
import { SCHEME } from "../config/config.ts";
import { EXIT, type ExitCode, ExitError, messageOf } from "../util/exit.ts";
import { pause } from "../util/pause.ts";
import type { ProcessIo } from "../util/process_io.ts";
import { askMember, WrongSender } from "../http/receiver.ts";
import { sendRequest, type Servers, tableOf } from "@balsa/raft/internal/cli";

/** Settings of {@linkcode runRestartPlan}. */
export interface RestartPlanOptions {
  /**
   * The member that must stop. If this is `undefined`, the command only prints
   * the plan.
   */
  readonly id: number | undefined;
  /** How long to wait until the member may stop, in milliseconds. */
  readonly waitMs: number;
  /** True for JSON, false for a table. */
  readonly isJson: boolean;
}

/** The state of a member. */
export interface MemberState {
  readonly id: number;
  readonly role: string;
  readonly leader: boolean;
  /** True if the member has caught up in all of its groups. */
  readonly ready: boolean;
  /** Set if another server responds at its address. It is then not `ready`. */
  readonly problem?: string | undefined;
}

/** The state of a group, as reported by a ready member. */
export interface GroupState {
  readonly group: number;
  /** Ids of the voters except witnesses. */
  readonly voters: readonly number[];
}

/** A member with the decision whether it may stop. */
export interface PlannedMember extends MemberState {
  /** Why the member must not stop now, or `null` if it may. */
  readonly reason: string | null;
}

/** With fewer voters, the cluster needs all of them for every write. */
const LEAST_VOTERS = 3;
/** End of each reason that remains until the operator adds a voter. */
const ADVICE = "add a voter first";
/** Time until the next check. */
const POLL_MS = 250;
/**
 * How long a member may take to say whether it is ready. If packets are lost, a
 * new connection can take several seconds.
 */
const RESPONSE_MS = 10_000;

const groupsSchema = z.object({
  groups: z.array(z.object({
    group: z.number(),
    voters: z.array(z.number()),
  })),
});
const membersSchema = z.object({
  cluster: z.string(),
  members: z.array(z.object({
    id: z.number(),
    clientAddress: z.string().nullable(),
    role: z.string(),
    leader: z.boolean(),
  })),
});

/** A member in the response to `GET /members`, and the id of its cluster. */
interface ListedMember extends Omit<MemberState, "ready"> {
  readonly clientAddress: string | null;
  readonly cluster: string;
}

/**
 * Prints all members in the order in which to restart them. With an id, first
 * waits until this member may stop.
 *
 * @returns 0 if the member may stop, or without an id, if any member may stop.
 *   Otherwise 1.
 * @throws {ExitError} Code 1, if the cluster does not have the member or refuses
 *   the request.
 */
export async function runRestartPlan(
  servers: Servers,
  { id, isJson, waitMs }: RestartPlanOptions,
  io: Pick<ProcessIo, "err" | "out">,
): Promise<ExitCode> {
  const deadline = performance.now() + waitMs;
  let reported = "";
  for (;;) {
    const plan = await readPlan(servers);
    const reason = typeof plan === "string" ? plan : reasonOf(plan, id);
    const isFinal = id === undefined || reason?.endsWith(ADVICE) === true;
    if (reason === null || isFinal || performance.now() >= deadline) {
      const members = typeof plan === "string" ? [] : plan;
      const failure = typeof plan === "string" ? plan : undefined;
      if (isJson) io.out(JSON.stringify({ members, reason: failure }));
      else if (members.length > 0) io.out(describePlan(members));
      if (reason === null) return EXIT.ok;
      io.err(
        id === undefined
          ? `no member may stop now: ${reason}`
          : `member ${id} must not stop now: ${reason}`,
      );
      return EXIT.failed;
    }
    if (reason !== reported) io.err(`waiting: ${reason}`);
    reported = reason;
    await pause(POLL_MS);
  }
}

/**
 * Decides for each member whether it may stop. The leader is the last item of
 * the result. Only the first group has witnesses. The quorums of all other
 * groups consist of voters with data.
 *
 * @param groups All groups. No member may stop until every group has the voters
 *   of the first group. Until then, a group can still need a voter that the
 *   first group has removed or demoted.
 */
export function planRestart(
  members: readonly MemberState[],
  groups: readonly GroupState[] = [],
): readonly PlannedMember[] {
  const voters = votersOf(members);
  const dataVoters = voters.filter(({ role }) => role !== "witness");
  const hasLeader = members.some(({ leader }) => leader);
  const change = describeChange(dataVoters, groups);
  const planned = members.map((member) => {
    const absent = voters.filter(({ id, ready }) => id !== member.id && !ready);
    const missing = absent.map(({ id }) => id);
    const [problem] = absent.flatMap(({ problem }) => problem ?? []);
    const reason = !voters.includes(member)
      ? change
      : voters.length < LEAST_VOTERS
      ? `a cluster of ${voters.length} voters needs all of them; ${ADVICE}`
      : groups.length > 1 && dataVoters.length < LEAST_VOTERS &&
          dataVoters.includes(member)
      ? `the other groups have no witness and need all ${dataVoters.length} voters; ${ADVICE}`
      : !hasLeader
      ? "the cluster has no leader"
      : problem !== undefined
      ? problem
      : missing.length > 1
      ? `members ${missing.join(" and ")} are not ready`
      : missing.length > 0
      ? `member ${missing[0]} is not ready`
      : change;
    return { ...member, reason };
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
  dataVoters: readonly MemberState[],
  groups: readonly GroupState[],
): string | null {
  const expected = dataVoters.map(({ id }) => id).join(", ");
  for (const { group, voters } of groups) {
    const found = voters.join(", ");
    if (found !== expected) return `group ${group} still has voters ${found}`;
  }
  return null;
}

function votersOf<T extends MemberState>(members: readonly T[]): readonly T[] {
  return members.filter(({ role }) => role === "voter" || role === "witness");
}

/**
 * Returns the reason why the member must not stop, or `null` if the member may
 * stop. Without an id, returns `null` if any member may stop.
 */
function reasonOf(
  plan: readonly PlannedMember[],
  id: number | undefined,
): string | null {
  const asked = plan.filter((member) => id === undefined || member.id === id);
  const [first] = asked;
  if (first !== undefined) {
    return asked.some(({ reason }) => reason === null) ? null : first.reason;
  }
  throw new ExitError(
    EXIT.failed,
    `Cannot find member ${id}: the members are ${
      plan.map((member) => member.id).join(", ")
    }`,
  );
}

/**
 * Asks all members. Returns an error message if the cluster does not respond
 * now.
 */
async function readPlan(
  servers: Servers,
): Promise<readonly PlannedMember[] | string> {
  let response: Response;
  let text: string;
  try {
    response = await servers.call("/members");
    text = await response.text();
  } catch (error) {
    return messageOf(error);
  }
  const { status } = response;
  if (status >= 500) return servers.errorOf(status, text).message;
  if (!response.ok) throw servers.errorOf(status, text);
  const { cluster, members: listed } = membersOf(text);
  const members = listed.map((member) => ({ ...member, cluster }));
  if (members.length === 0) return "the asked member has not joined a cluster";
  const states = await Promise.all(
    members.map(async (member) => {
      const { id, leader, role } = member;
      return { id, role, leader, ...await readReadiness(member, servers.ca) };
    }),
  );
  const ready = members.filter((_, at) => states[at]?.ready);
  const groups = await readGroups(ready, servers);
  return groups === undefined
    ? "no member can list the groups"
    : planRestart(states, groups);
}

/**
 * Asks the ready members for the list of groups. Skips witnesses, because they
 * do not know the groups. Returns `undefined` if no member responds. Returns an
 * empty list if there is no member to ask, because then no voter may stop
 * anyway.
 */
async function readGroups(
  ready: readonly ListedMember[],
  { ca, headers }: Servers,
): Promise<readonly GroupState[] | undefined> {
  const asked = ready.filter(({ role }) => role !== "witness");
  for (const member of asked) {
    try {
      const response = await ask(member, "/groups", { ca, headers });
      return groupsSchema.parse(await response.json()).groups;
    } catch {
      // Ask the next member.
    }
  }
  return asked.length === 0 ? [] : undefined;
}

/** Sends a request that only this member may respond to. */
function ask(
  member: ListedMember,
  path: string,
  options: Parameters<typeof sendRequest>[2],
): Promise<Response> {
  const address = member.clientAddress ?? "";
  const origin = SCHEME.test(address) ? address : `http://${address}`;
  const send = (url: string) => sendRequest(url, RESPONSE_MS, options);
  return askMember(member, `${origin}${path}`, send);
}

/** Parses the response to `GET /members`. */
function membersOf(text: string) {
  try {
    return membersSchema.parse(JSON.parse(text));
  } catch (error) {
    const message =
      `Cannot read the list of members. Check --endpoint. The response is ${
        JSON.stringify(text.slice(0, 100))
      }`;
    throw new ExitError(EXIT.failed, message, error);
  }
}

/**
 * Asks a member whether it has caught up in all of its groups. A witness always
 * reports that it is not ready, because it has no data. If this is the only
 * reason, the witness can vote and counts as ready here.
 */
async function readReadiness(
  member: ListedMember,
  ca: string | undefined,
): Promise<Pick<MemberState, "problem" | "ready">> {
  if (member.clientAddress === null) return { ready: false };
  try {
    const response = await ask(member, "/readyz?groups=all", { ca });
    const isWitness = (await response.text()).includes('"code":"witness"');
    return { ready: isWitness || response.status === 200 };
  } catch (error) {
    const problem = error instanceof WrongSender ? error.message : undefined;
    return { ready: false, problem };
  }
}

function describePlan(members: readonly PlannedMember[]): string {
  return tableOf([
    ["MEMBER", "ROLE", "READY", "MAY STOP"],
    ...members.map(({ id, leader, problem, ready, reason, role }) => [
      `${id}`,
      leader ? "leader" : role,
      ready ? "yes" : problem === undefined ? "no" : "unknown",
      reason === null ? "yes" : `no: ${reason}`,
    ]),
  ]);
}
