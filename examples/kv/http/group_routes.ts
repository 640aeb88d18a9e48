/**
 * The routes that create and delete groups.
 *
 * @module
 */
import { isRaftError, RaftError } from "@balsa/raft";
import type { CatalogChangeOptions } from "@balsa/raft/catalog";
import * as z from "zod";
import { FIRST_GROUP, GROUP_PREFIX, groupSchema } from "./group_list.ts";
import { retireRevisions, startRevisions } from "./group_revisions.ts";
import { jsonResponse, Problem, type Reply, storeFull } from "./replies.ts";
import { jsonOf, refuseTags } from "./request.ts";
import { type Call, keyOfCall, type KvStore, parametersOf } from "./store.ts";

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
  const exists = new Problem(
    409,
    "groupExists",
    `Cannot create group ${group}: it exists already`,
  );
  if (group === FIRST_GROUP) throw exists;
  await requireQuorum(store, `create group ${group}`);
  const member = await store.catalog.create(`${group}`, optionsOf(store, call))
    .catch((error) => {
      if (isRaftError(error, "tooLarge")) throw storeFull();
      if (!isRaftError(error, "conflict")) throw error;
      const { message, outcome } = error;
      if (outcome !== "unknown") throw exists;
      throw new Problem(409, "groupDeleted", message, { details: { outcome } });
    });
  const started = store.groups.get(group);
  if (started?.group === member) {
    // If this fails, the first request to the group retries it.
    await startRevisions(store, started, group).catch(() => {});
  }
  const { leader, members } = member.status();
  const body = { group, leader, members: idsOf(members) };
  return jsonResponse(body, { status: 201 });
}

/**
 * Makes a linearizable read. If it fails, the client knows that nothing has
 * changed.
 */
async function requireQuorum(
  { group, timeoutMs }: KvStore,
  what: string,
): Promise<void> {
  await group.barrier({ timeoutMs }).catch((error) => {
    if (!isRaftError(error)) throw error;
    const message = error.message.replace("read", what);
    throw new RaftError(error.code, message, { outcome: "notAppended" });
  });
}

function optionsOf({ timeoutMs }: KvStore, call: Call): CatalogChangeOptions {
  return { timeoutMs, once: keyOfCall(call) ?? undefined };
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
  refuseTags(call.request, call.env);
  const options = optionsOf(store, call);
  await requireQuorum(store, `delete group ${group}`);
  const listed = store.catalog.list().find(({ name }) => name === `${group}`);
  if (listed) await retireRevisions(store, group, listed.group);
  if (!await store.catalog.delete(`${group}`, options)) throw noSuchGroup(text);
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
