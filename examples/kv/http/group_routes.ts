/**
 * The routes that create and delete groups.
 *
 * @module
 */
import { isRaftError } from "@balsa/raft";
import type { CatalogChangeOptions } from "@balsa/raft/catalog";
import * as z from "zod";
import { requireQuorum } from "@balsa/raft/internal";
import { FIRST_GROUP, GROUP_PREFIX, groupSchema } from "./group_list.ts";
import { retireRevisions, startRevisions } from "./group_revisions.ts";
import {
  jsonResponse,
  noSuchGroup,
  Problem,
  type Reply,
  storeFull,
} from "./replies.ts";
import { choiceOf, jsonOf, refuseTags } from "./request.ts";
import { type Call, keyOfCall, type KvStore, parametersOf } from "./store.ts";

const createSchema = z.strictObject({ group: groupSchema });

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
  await requireQuorum(store.group, `create group ${group}`, store.timeoutMs);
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
  const body = { group, leader, members: members.map(({ id }) => id) };
  return jsonResponse(body, { status: 201 });
}

function optionsOf({ timeoutMs }: KvStore, call: Call): CatalogChangeOptions {
  return { timeoutMs, once: keyOfCall(call) ?? undefined };
}

/** `DELETE /groups/{group}` */
export async function deleteGroup(
  store: KvStore,
  call: Call,
): Promise<Reply> {
  const force =
    choiceOf(parametersOf(call, ["force"]), "force", "no", "yes") === "yes";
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
  const options = { ...optionsOf(store, call), force };
  await requireQuorum(store.group, `delete group ${group}`, store.timeoutMs);
  const listed = store.catalog.list().find(({ name }) => name === `${group}`);
  if (listed) await retireRevisions(store, group, listed.group);
  if (!await store.catalog.delete(`${group}`, options)) throw noSuchGroup(text);
  return jsonResponse({ group, deleted: true });
}
