/**
 * The routes that create and delete groups.
 *
 * @module
 */
import { isRaftError, RaftError } from "@balsa/raft";
import { Buffer } from "node:buffer";
import * as z from "zod";
import {
  createdAt,
  FIRST_GROUP,
  GROUP_PREFIX,
  groupSchema,
  raftGroupOf,
  readRaftGroup,
  TOMBSTONE_PREFIX,
} from "./group_list.ts";
import { retireRevisions, startRevisions } from "./group_revisions.ts";
import { pause } from "../util/pause.ts";
import { WrongSender } from "./receiver.ts";
import {
  jsonResponse,
  Problem,
  type Reply,
  RETRY_AFTER_SECONDS,
} from "./replies.ts";
import { jsonOf, refuseTags } from "./request.ts";
import { type Call, keyOfCall, type KvStore, parametersOf } from "./store.ts";

/** Time between two requests to a member. */
const POLL_MS = 50;
/** How long a host may take to respond. */
const RESPONSE_MS = 2_000;

const statusSchema = z.object({
  group: z.int().optional(),
  leader: z.int().nullable().optional(),
});
const membersSchema = z.object({
  members: z.array(
    z.object({ id: z.int(), clientAddress: z.string().nullable() }),
  ),
});
const createSchema = z.strictObject({ group: groupSchema });

function idsOf(members: readonly { readonly id: number }[]): readonly number[] {
  return members.map(({ id }) => id);
}

/** `POST /groups` */
export async function postGroup(
  store: KvStore,
  call: Call,
): Promise<Reply> {
  const body = await store.body(call, parametersOf(call, []));
  const { group } = jsonOf(body, createSchema, "create the group");
  return await createGroup(store, call, group);
}

/**
 * Creates a group, and waits until all members that respond run the group. At
 * least a majority of the members must respond. The other members join the
 * group when they return.
 *
 * @throws {Problem} 409, if the group exists, or if it was deleted after this
 *   request had created it.
 */
export async function createGroup(
  store: KvStore,
  call: Call,
  group: number,
): Promise<Reply> {
  refuseTags(call.request, call.env);
  // The initial members must be the newest members. Otherwise, the group may
  // never get a leader.
  await store.group.barrier({ timeoutMs: store.timeoutMs }).catch((error) => {
    if (!isRaftError(error)) throw error;
    const message = error.message.replace("read", `create group ${group}`);
    throw new RaftError(error.code, message, { outcome: "notAppended" });
  });
  // A witness does not know the list of groups, so only group 1 can use its
  // vote.
  const status = store.group.status();
  const { clusterId } = status.conf;
  const members = status.members
    .filter(({ role }) => role === "voter")
    .map(({ address, id }) => ({ address, id }));
  const result = group === FIRST_GROUP ? undefined : await store.propose({
    type: "put",
    key: `${GROUP_PREFIX}${group}`,
    value: Buffer.from(JSON.stringify({ members, clusterId })),
    expect: { type: "absent" },
  }, { once: keyOfCall(call) });
  if (result?.type !== "put") {
    throw new Problem(
      409,
      "groupExists",
      `Cannot create group ${group}: it exists already`,
    );
  }
  const ids = idsOf(members);
  const { revision: created } = result;
  const which = { created, group, members: ids };
  const leader = await untilRunning(store, call, which);
  const started = store.groups.get(group);
  if (started?.group.group === raftGroupOf(created)) {
    // If this fails, the first request to the group retries it.
    await startRevisions(store, started, group).catch(() => {});
  }
  return jsonResponse({ group, leader, members: ids }, { status: 201 });
}

/** `DELETE /groups/{group}` */
export async function deleteGroup(
  store: KvStore,
  call: Call,
): Promise<Reply> {
  parametersOf(call, []);
  const text = call.path.slice(GROUP_PREFIX.length);
  const group = /^[1-9]\d{0,14}$/.test(text) ? Number(text) : 0;
  if (group === FIRST_GROUP) {
    throw new Problem(
      409,
      "firstGroup",
      "Cannot delete group 1: it lists the other groups",
    );
  }
  const key = `${GROUP_PREFIX}${group}`;
  refuseTags(call.request, call.env);
  const once = keyOfCall(call);
  const listed = await readRaftGroup(store, group);
  if (listed !== undefined) {
    await retireRevisions(store, group, listed);
    // Members that are down now delete their data only if they find this key.
    const tombstone = `${TOMBSTONE_PREFIX}${listed}`;
    await store.propose({ type: "put", key: tombstone, value: Buffer.of() });
  }
  const result = await store.propose({ type: "delete", key }, { once });
  if (result.type !== "delete" || !result.deleted) throw noSuchGroup(text);
  await untilDeleted(store, call, group);
  return jsonResponse({ group, deleted: true });
}

/** Creates the error for a group that does not exist. */
export function noSuchGroup(group: string): Problem {
  return new Problem(
    404,
    "noSuchGroup",
    `Group ${group} does not exist`,
  );
}

/** What a host says about a group. */
interface HostResponse {
  readonly status: number;
  /** Internal number of the group. An earlier group had another one. */
  readonly raftGroup: number | undefined;
  readonly leader: number | null;
}

/**
 * Waits until all members that respond run the new group and know its leader.
 * At the end of the timeout, a majority of the members is enough.
 *
 * @returns The leader.
 * @throws {Problem} 503, if it takes longer than the timeout.
 */
async function untilRunning(
  store: KvStore,
  call: Call,
  { created, group, members }: {
    /** The revision at which the group was created. */
    readonly created: number;
    readonly group: number;
    readonly members: readonly number[];
  },
): Promise<number> {
  const deadline = performance.now() + store.timeoutMs;
  /** The last response of each member, or `undefined` if it was silent. */
  const last = new Map<number, HostResponse | undefined>();
  const end = new AbortController();
  let cause = "";
  const onWrongSender = (reason: string) => cause = `: ${reason}`;
  // Ask each member on its own, because a host without power delays its
  // response until the end of `RESPONSE_MS`.
  const poll = async (id: number) => {
    while (!end.signal.aborted) {
      const response = await ask(store, call, { group, id, onWrongSender });
      // The member may still delete an earlier group with the same number.
      const isNew = response?.raftGroup === raftGroupOf(created);
      last.set(
        id,
        response && { ...response, leader: isNew ? response.leader : null },
      );
      if (isNew && response?.leader !== null) return;
      await pause(POLL_MS, end.signal);
    }
  };
  for (const id of members) void poll(id);
  for (;;) {
    const isLate = performance.now() >= deadline;
    const responses = [...last.values()].filter((one) => one !== undefined);
    const leaders = responses.flatMap(({ leader }) => leader ?? []);
    const [leader] = leaders;
    const isComplete = isLate ||
      last.size === members.length && leaders.length === responses.length;
    const isDone = isComplete && leaders.length > members.length / 2;
    const isDeleted = createdAt(store.machine, group) !== created;
    if (isLate || isDone || isDeleted) end.abort();
    if (isDeleted) {
      throw new Problem(
        409,
        "groupDeleted",
        `Cannot create group ${group}: this request created it, and it was deleted later`,
        { details: { outcome: "unknown" } },
      );
    }
    if (isDone && leader !== undefined) return leader;
    if (isLate) {
      const count = `${leaders.length} of ${members.length}`;
      throw late(
        `create group ${group}`,
        `only ${count} members run it${cause}`,
      );
    }
    await pause(POLL_MS);
  }
}

/**
 * Waits until all members that respond have deleted a group.
 *
 * @throws {Problem} 503, if it takes longer than the timeout.
 */
async function untilDeleted(
  store: KvStore,
  call: Call,
  group: number,
): Promise<void> {
  const deadline = performance.now() + store.timeoutMs;
  for (const { id } of store.group.status().members) {
    for (;;) {
      const response = await ask(store, call, { group, id });
      if (response === undefined || response.status === 404) break;
      // The response can come from a new group with the same number.
      if (createdAt(store.machine, group) !== undefined) return;
      if (performance.now() >= deadline) {
        throw late(`delete group ${group}`, `member ${id} still has it`);
      }
      await pause(POLL_MS);
    }
  }
}

function late(what: string, reason: string): Problem {
  return new Problem(
    503,
    "timeout",
    `Cannot ${what} in time: ${reason}. The members continue in the background`,
    {
      details: { outcome: "unknown" },
      headers: { "retry-after": RETRY_AFTER_SECONDS },
    },
  );
}

/**
 * Asks a member about a group. Returns `undefined` if the member does not
 * respond.
 */
async function ask(
  store: KvStore,
  call: Call,
  { group, id, onWrongSender }: {
    readonly group: number;
    readonly id: number;
    readonly onWrongSender?: (reason: string) => void;
  },
): Promise<HostResponse | undefined> {
  try {
    const address = await addressOf(store, call, id);
    if (address === null) return undefined;
    const target = `/groups/${group}/status`;
    const signal = AbortSignal.timeout(RESPONSE_MS);
    const response = await store.ask(call, { id, address, target, signal });
    const body = statusSchema.parse(await response.json());
    const { group: raftGroup, leader = null } = body;
    return { status: response.status, raftGroup, leader };
  } catch (error) {
    if (error instanceof WrongSender) onWrongSender?.(error.message);
    return undefined;
  }
}

/** A follower may not know the address of another one, but the leader does. */
async function addressOf(
  store: KvStore,
  call: Call,
  id: number,
): Promise<string | null> {
  const { id: self, members } = store.group.status();
  const known = members.find((one) => one.id === id)?.clientAddress ?? null;
  if (known !== null) return known;
  const own = { id: self, address: "localhost", target: "/members" };
  const body = membersSchema.parse(await (await store.ask(call, own)).json());
  return body.members.find((one) => one.id === id)?.clientAddress ?? null;
}
