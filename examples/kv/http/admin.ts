/**
 * The routes of operators: status, leadership and snapshots.
 *
 * @module
 */
import { type GroupStatus, isRaftError } from "@balsa/raft";
import * as z from "zod";
import { messageOf } from "../util/exit.ts";
import { FIRST_GROUP } from "./group_list.ts";
import { pause } from "../util/pause.ts";
import { MISDIRECTED } from "./receiver.ts";
import {
  jsonResponse,
  Problem,
  type Reply,
  responseOf,
  RETRY_AFTER_SECONDS,
} from "./replies.ts";
import {
  headerOf,
  jsonOf,
  nothing,
  pathOf,
  refuseTags,
  textOf,
} from "./request.ts";
import { type Call, type KvStore, parametersOf } from "./store.ts";

/** Time until the next search for the leader. */
const RETRY_MS = 50;
/**
 * How long a request waits for a snapshot. The member writes its whole state to
 * the disk, which can take long.
 */
const SNAPSHOT_MS = 60_000;
/** Marks a request that another member has forwarded to the leader. */
const FORWARDED = "balsa-forwarded";

const leaderSchema = z.strictObject({ to: z.int().min(1).optional() });

/** `GET /status` */
export function getStatus({ group }: KvStore, call: Call): Reply {
  parametersOf(call, []);
  return jsonResponse(statusBody(group.status()));
}

function statusBody(status: GroupStatus): unknown {
  return {
    id: status.id,
    group: status.group,
    role: status.role,
    term: status.term,
    leader: status.leader,
    commit: status.commitIndex,
    applied: status.appliedIndex,
    lastIndex: status.lastIndex,
    firstIndex: status.firstIndex,
    logBytes: status.logBytes,
    members: status.members.map((member) => ({
      id: member.id,
      address: member.address,
      role: member.role,
      match: member.matchIndex,
      state: member.state,
      lastContactMs: member.lastContactMs === null
        ? null
        : Math.round(member.lastContactMs),
    })),
  };
}

/** `GET /members` */
export async function listMembers(
  store: KvStore,
  call: Call,
): Promise<Reply> {
  parametersOf(call, []);
  // Only the leader knows how much of the log the other members have.
  const response = await askLeader(store, call);
  return response?.status === 200 ? response : membersResponse(store);
}

const membersSchema = z.object({
  members: z.array(z.object({
    id: z.int(),
    clientAddress: z.string().nullable(),
  })),
});

/**
 * Returns the address at which a member serves clients, or `null` if the
 * address is unknown. A follower may not know the address of another follower.
 * This function then asks the leader.
 */
export async function addressOf(
  store: KvStore,
  call: Call,
  id: number,
): Promise<string | null> {
  const { members } = store.group.status();
  const known = members.find((one) => one.id === id)?.clientAddress ?? null;
  if (known !== null) return known;
  const response = await listMembers(store, { ...call, target: "/members" });
  const body = membersSchema.parse(await responseOf(response).json());
  return body.members.find((one) => one.id === id)?.clientAddress ?? null;
}

function membersResponse({ cluster, group }: KvStore): Reply {
  const { conf, leader, members } = group.status();
  return jsonResponse({
    cluster,
    version: conf.version,
    members: members.map((member) => ({
      id: member.id,
      address: member.address,
      clientAddress: member.clientAddress,
      role: member.role,
      match: member.matchIndex,
      lastContactMs: member.lastContactMs === null
        ? null
        : Math.round(member.lastContactMs),
      leader: member.id === leader,
    })),
  });
}

/** `POST /leader` */
export async function changeLeader(
  store: KvStore,
  call: Call,
): Promise<Reply> {
  parametersOf(call, []);
  refuseTags(call.request, call.env);
  const startedAt = performance.now();
  const { group, timeoutMs } = store;
  const body = await store.body(call, new Map());
  const to = body.length === 0
    ? undefined
    : jsonOf(body, leaderSchema, "transfer the leadership").to;
  if (to === undefined) {
    const response = await transferToAny(store, call, startedAt + timeoutMs);
    if (response !== undefined) return response;
  } else if (group.status().leader !== to) {
    await checkSuccessor(store, to);
    await group.transferLeadership(to, { timeoutMs });
  }
  const { leader } = group.status();
  const tookMs = Math.round(performance.now() - startedAt);
  return jsonResponse({ leader, tookMs });
}

/**
 * Transfers the leadership to a member that the leader chooses. Only the leader
 * knows which member is prepared best.
 *
 * @returns The leader's response. `undefined` if this member was the leader.
 */
async function transferToAny(
  store: KvStore,
  call: Call,
  deadline: number,
): Promise<Reply | undefined> {
  for (;;) {
    const response = await askLeader(store, call, "{}");
    if (response !== undefined && response.status !== MISDIRECTED) {
      return response;
    }
    const timeoutMs = Math.max(1, Math.ceil(deadline - performance.now()));
    try {
      await store.group.transferLeadership(undefined, { timeoutMs });
      return undefined;
    } catch (error) {
      if (!isRaftError(error, "notLeader")) throw error;
      if (isForwarded(call)) {
        throw new Problem(MISDIRECTED, error.code, error.message);
      }
      // The leader has changed, or its HTTP server does not respond.
      if (performance.now() >= deadline) throw error;
    }
    await pause(RETRY_MS);
  }
}

/**
 * Checks that a member can become the leader.
 *
 * @throws {Problem} 400 or 409, if it cannot.
 */
async function checkSuccessor(
  { group, timeoutMs }: KvStore,
  to: number,
): Promise<void> {
  const roleOf = () => group.status().members.find(({ id }) => id === to)?.role;
  if (roleOf() === "voter") return;
  // This member may not know the newest configuration yet. The linearizable
  // read waits until this member has applied it.
  await group.read({ type: "get", key: "any" }, { timeoutMs });
  const role = roleOf();
  if (role === "voter") return;
  const what = `Cannot transfer the leadership to member ${to}`;
  throw role === undefined
    ? new Problem(400, "unknownMember", `${what}: the group has no such member`)
    : new Problem(
      409,
      "notVoter",
      `${what}: its role is ${role}, expected a voter`,
    );
}

/** `DELETE /clients/{client}` */
export async function clearClient(
  { group, timeoutMs }: KvStore,
  call: Call,
): Promise<Reply> {
  parametersOf(call, []);
  refuseTags(call.request, call.env);
  const client = textOf(call.path.slice("/clients/".length), "client");
  await group.clearClient(client, { timeoutMs });
  return jsonResponse({ client, cleared: true });
}

/** `POST /snapshot`, by default of this member */
export async function takeSnapshot(
  store: KvStore,
  call: Call,
): Promise<Reply> {
  const { group } = store;
  const query = parametersOf(call, ["member"]);
  refuseTags(call.request, call.env);
  const body = await store.body(call, new Map());
  if (body.length > 0) jsonOf(body, nothing, "take a snapshot");
  const id = query.get("member") ?? `${group.id}`;
  if (id !== `${group.id}`) return await askForSnapshot(store, call, id);
  try {
    await group.snapshot({ timeoutMs: SNAPSHOT_MS });
  } catch (error) {
    if (!isRaftError(error, "timeout")) throw error;
    throw new Problem(
      503,
      "timeout",
      `Cannot wait for the snapshot: it takes longer than ${
        SNAPSHOT_MS / 1_000
      } s. The member continues in the background`,
      { headers: { "retry-after": RETRY_AFTER_SECONDS } },
    );
  }
  const { snapshotBytes: bytes, snapshotIndex: index } = group.status();
  return jsonResponse({ index, bytes });
}

/** Lets another member take a snapshot. */
async function askForSnapshot(
  store: KvStore,
  call: Call,
  id: string,
): Promise<Reply> {
  const member = store.group.status().members.find((it) => `${it.id}` === id);
  const what = `Cannot take a snapshot on member ${id}`;
  if (member === undefined) {
    throw new Problem(
      400,
      "unknownMember",
      `${what}: the group has no such member`,
    );
  }
  const { clientAddress: address } = member;
  try {
    if (address === null) throw new Error("No address for clients is known");
    const response = await store.ask(call, {
      id: member.id,
      address,
      target: pathOf(call.target),
      method: "POST",
      // Wait longer than the other member does. Its error response contains the
      // reason, but a timeout here would not.
      signal: AbortSignal.timeout(SNAPSHOT_MS + 1_000),
    });
    return jsonResponse(await response.json(), { status: response.status });
  } catch (error) {
    const headers = { "retry-after": RETRY_AFTER_SECONDS };
    const message = `${what}: it does not respond: ${messageOf(error)}`;
    throw new Problem(503, "unreachable", message, { headers });
  }
}

/** `GET /explain` */
export function getExplanation(
  { group, groups, machine }: KvStore,
  call: Call,
): Reply {
  parametersOf(call, []);
  const { reasons, serving } = group.explain();
  const unready = [...groups]
    .filter(([, other]) => other.group !== group && !other.group.status().ready)
    .map(([number]) => number);
  const others = serving && call.group === FIRST_GROUP && unready.length > 0
    ? [
      `this member is not ready in other groups (${
        unready.slice(0, 10).join(", ")
      }): GET /groups/${unready[0]}/explain says why`,
    ]
    : [];
  const full = machine.isFull
    ? [
      `the store refuses new data: it has ${machine.bytes} bytes, and --max-store-bytes is ${machine.maxBytes}`,
    ]
    : [];
  return jsonResponse({ serving, reasons: [...reasons, ...full, ...others] });
}

/**
 * Forwards a request to the leader. Returns `undefined` if this member leads or
 * the leader does not respond.
 *
 * @param body The body of a POST request. Default: none, for a GET request.
 */
export async function askLeader(
  store: KvStore,
  call: Call,
  body?: string,
): Promise<Reply | undefined> {
  const { leader, members, id: self } = store.group.status();
  const address = members.find(({ id }) => id === leader)?.clientAddress ??
    null;
  if (leader === null || leader === self || address === null) return undefined;
  if (isForwarded(call)) return undefined;
  try {
    const response = await store.ask(call, {
      id: leader,
      address,
      target: call.target,
      method: body === undefined ? "GET" : "POST",
      body,
      headers: { [FORWARDED]: "1" },
      signal: AbortSignal.timeout(store.timeoutMs),
    });
    const { status } = response;
    const headers = status === 503
      ? { "retry-after": RETRY_AFTER_SECONDS }
      : {};
    return jsonResponse(await response.json(), { status, headers });
  } catch {
    return undefined;
  }
}

/** Returns true if another member has sent this request to the leader. */
function isForwarded({ env, request }: Call): boolean {
  return headerOf(request, env, FORWARDED) !== undefined;
}
