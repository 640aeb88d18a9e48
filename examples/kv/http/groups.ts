/**
 * The routes that create and delete groups. They replace those of the admin app,
 * because they also keep the revisions of a group number from going back.
 *
 * @module
 */
import { isRaftError } from "@balsa/raft";
import * as z from "zod";
import {
  json,
  noSuchGroup,
  Problem,
  requireQuorum,
  returns,
} from "../internal/server.ts";
import { withoutTags } from "./conditions.ts";
import type { KvContext } from "./context.ts";
import { retireRevisions, startRevisions } from "./group_revisions.ts";
import { FIRST_GROUP, GROUP_NUMBER } from "./group_stores.ts";
import { requireAdmin, withStore } from "./middleware.ts";
import { storeFull } from "./problems.ts";
import { Routes } from "./routes.ts";
import { type IdempotencyKey, writeHeaders } from "./schemas.ts";
import type { KvGroup } from "./store.ts";

/** The number of a group. Paths contain at most 15 digits. */
export const groupNumber = z.int().min(1).max(999_999_999_999_999);

const { 200: created, ...errors } = returns(z.object({
  group: z.int(),
  leader: z.int().nullable(),
  members: z.array(z.int()),
}));

export const groups = new Routes(requireAdmin, withStore, withoutTags);

groups.define({
  method: "post",
  path: "/groups",
  summary: "Creates a group",
  request: {
    headers: writeHeaders,
    body: json(z.strictObject({ group: groupNumber }), "The group's number"),
  },
  responses: { 201: created, ...errors },
}, async (c) => {
  const { group } = c.req.valid("json");
  const once = c.req.valid("header")["idempotency-key"];
  const member = await createGroup(c, group, once);
  if (member === undefined) {
    const message = `Cannot create group ${group}: it exists already`;
    throw new Problem(409, "groupExists", message);
  }
  const { leader, members } = member.status();
  return c.json({ group, leader, members: members.map(({ id }) => id) }, 201);
});

groups.define({
  method: "delete",
  path: "/groups/{name}",
  summary: "Deletes a group and its data",
  request: {
    params: z.object({ name: z.string().describe("The group's number") }),
    query: z.strictObject({
      force: z.enum(["yes", "no"]).optional()
        .describe("`yes` also deletes a group that has lost its quorum"),
    }),
    headers: writeHeaders,
  },
  responses: returns(z.object({ group: z.int(), deleted: z.boolean() })),
}, async (c) => {
  const { name } = c.req.valid("param");
  if (!GROUP_NUMBER.test(name)) throw noSuchGroup(name);
  const group = Number(name);
  if (group === FIRST_GROUP) {
    const message = "Cannot delete group 1: it lists the other groups";
    throw new Problem(409, "firstGroup", message);
  }
  const first = c.get("store");
  const { catalog, running } = c.env.groups;
  await requireQuorum(first.group, `delete group ${group}`, first.timeoutMs);
  const listed = catalog.list().find((one) => one.name === name);
  if (listed !== undefined) {
    await retireRevisions(first, running.get(group), group, listed.group);
  }
  const deleted = await catalog.delete(name, {
    force: c.req.valid("query").force === "yes",
    once: c.req.valid("header")["idempotency-key"],
    timeoutMs: first.timeoutMs,
  });
  if (!deleted) throw noSuchGroup(name);
  return c.json({ group, deleted }, 200);
});

/**
 * Creates a group, and waits until all members that respond run the group. At
 * least a majority of the members must respond. The other members join the
 * group when they return.
 *
 * @returns This member of the group, or `undefined` if the group exists already.
 * @throws {Problem} 409, if it was deleted after this request had created it.
 */
export async function createGroup(
  c: KvContext,
  group: number,
  once?: IdempotencyKey,
): Promise<KvGroup | undefined> {
  if (group === FIRST_GROUP) return undefined;
  const first = c.get("store");
  const { timeoutMs } = first;
  const { catalog, running } = c.env.groups;
  await requireQuorum(first.group, `create group ${group}`, timeoutMs);
  const member = await catalog.create(`${group}`, { once, timeoutMs })
    .catch((error) => {
      if (isRaftError(error, "tooLarge")) throw storeFull();
      if (!isRaftError(error, "conflict")) throw error;
      const { message, outcome } = error;
      if (outcome !== "unknown") return undefined;
      throw new Problem(409, "groupDeleted", message, { details: { outcome } });
    });
  const started = running.get(group);
  if (started !== undefined && started.group === member) {
    // If this fails, the first request to the group retries it.
    await startRevisions(first, started, group).catch(() => {});
  }
  return member;
}
