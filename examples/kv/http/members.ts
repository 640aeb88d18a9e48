/**
 * Changes the members of a group.
 *
 * @module
 */
import { isRaftError, type MembershipChange, RaftError } from "@balsa/raft";
import * as z from "zod";
import { peerSchema } from "../config/config.ts";
import { FIRST_GROUP, listGroups } from "./group_list.ts";
import { pause } from "../util/pause.ts";
import { jsonResponse, Problem, type Reply } from "./replies.ts";
import { jsonOf, refuseTags } from "./request.ts";
import { type Call, type KvStore, parametersOf } from "./store.ts";

/**
 * Maximum length of each list in a membership change. A group cannot have more
 * members than this.
 */
const MOST_STEPS = 100;
/**
 * Time limit for a membership change of a group with a quorum. It is long,
 * because a new voter first receives the whole log.
 */
const MEMBERSHIP_MS = 60_000;
/** Milliseconds between two checks of the other groups. */
const POLL_MS = 250;

const id = z.int().min(1);
const ids = z.array(id).max(MOST_STEPS).optional();
const address = z.string().max(255).pipe(peerSchema);
const role = z.enum(["voter", "learner", "staging", "witness"]).optional();
const changeSchema = z.strictObject({
  add: z.array(z.strictObject({ id, address, role })).max(MOST_STEPS)
    .optional(),
  remove: ids,
  promote: ids,
  demote: ids,
  update: z.array(z.strictObject({ id, address })).max(MOST_STEPS).optional(),
  expect: z.int().min(0).optional(),
}).refine(({ expect: _, ...lists }) =>
  Object.values(lists).some((list = []) => list.length > 0)
);

/** `POST /members` */
export async function changeMembers(
  store: KvStore,
  call: Call,
): Promise<Reply> {
  parametersOf(call, []);
  refuseTags(call.request, call.env);
  if (call.group !== FIRST_GROUP) {
    throw new Problem(
      409,
      "notFirstGroup",
      `Cannot change the members of group ${call.group}: change the members of group 1, and the other groups follow`,
    );
  }
  const body = await store.body(call, new Map());
  const { expect, ...change } = changeOf(body);
  await requireQuorum(store, "change the members");
  const deadline = performance.now() + MEMBERSHIP_MS;
  const options = { expect, timeoutMs: MEMBERSHIP_MS };
  const { conf } = await store.group.changeMembership(change, options);
  await untilRemoved(store, change.remove ?? [], deadline);
  const { addresses, version, voters } = conf;
  return jsonResponse({ version, voters, addresses });
}

/**
 * Checks with a linearizable read that a quorum confirms. This check has a
 * shorter time limit than a membership change, so an operator soon learns that
 * the quorum is missing. After this check, this member knows all members that
 * were added or removed before.
 *
 * @param what Completes the error message, for example `change the members`.
 * @throws {RaftError} If no quorum responds within `--timeout`.
 */
export async function requireQuorum(
  { group, timeoutMs }: KvStore,
  what: string,
): Promise<void> {
  try {
    await group.read({ type: "get", key: "any" }, { timeoutMs });
  } catch (error) {
    if (!isRaftError(error)) throw error;
    const message = error.message.replace("read", what);
    const outcome = "notAppended";
    throw new RaftError(error.code, message, { outcome, cause: error });
  }
}

/**
 * Parses the body of a membership change.
 *
 * @throws {Problem} 400, if the body is malformed.
 */
function changeOf(
  body: Uint8Array,
): MembershipChange & { expect?: number | undefined } {
  try {
    return jsonOf(body, changeSchema, "change the members");
  } catch (error) {
    if (error instanceof Problem && error.message.includes("unknown field")) {
      throw error;
    }
    throw new Problem(
      400,
      "badChange",
      'Cannot change the members: expected a body like {"add":[{"id":4,"address":"HOST:PORT"}],"remove":[1]}. Other members must be able to reach each address, so do not use 0.0.0.0 or [::]',
    );
  }
}

/**
 * Waits until the other groups have removed these members too. Until then, a
 * group may need their votes.
 *
 * @throws {Problem} 503, if it takes longer than the deadline.
 */
async function untilRemoved(
  { groups, machine }: KvStore,
  ids: readonly number[],
  deadline: number,
): Promise<void> {
  if (ids.length === 0) return;
  // Groups that are created from now on do not contain the removed members.
  for (const { number, raftGroup } of listGroups(machine)) {
    const isDeleted = () =>
      !listGroups(machine).some((group) => group.raftGroup === raftGroup);
    for (;;) {
      const id = ids.find((id) => mayContain(groups.get(number), id));
      if (id === undefined || isDeleted()) break;
      if (performance.now() >= deadline) {
        throw new Problem(
          503,
          "timeout",
          `Group 1 has removed member ${id}, but group ${number} may still contain it. The removal continues. Keep member ${id} running until \`kv groups\` no longer lists it in group ${number}`,
          { details: { outcome: "unknown" } },
        );
      }
      await pause(POLL_MS);
    }
  }
}

/** Returns false if this host knows that the group has removed the member. */
function mayContain(store: KvStore | undefined, member: number): boolean {
  const status = store?.group.status();
  // This host was removed from the group.
  if (status?.stopped?.code === "removed") return false;
  // Before a member is ready, its configuration may be old or empty.
  return status?.ready !== true ||
    status.members.some(({ id }) => id === member);
}
