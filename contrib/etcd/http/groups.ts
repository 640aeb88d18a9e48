/**
 * The server's part in creating and deleting groups. The admin app has the
 * routes.
 *
 * @module
 */
import { isRaftError } from "@balsa/raft";
import {
  type GroupChanges,
  Problem,
  requireQuorum,
} from "../internal/server.ts";
import { retireRevisions, startRevisions } from "./group_revisions.ts";
import { FIRST_GROUP, GROUP_NUMBER, type GroupStores } from "./group_stores.ts";
import { storeFull } from "./problems.ts";

/**
 * Wraps the catalog so that revisions stay monotonic when a group is recreated.
 */
export const groupChanges = (groups: GroupStores): GroupChanges => ({
  async create(name, options) {
    const group = Number(name);
    if (group === FIRST_GROUP) {
      const message = "Cannot create group 1: it exists already";
      throw new Problem(409, "groupExists", message);
    }
    const first = await groups.open(FIRST_GROUP);
    await requireQuorum(first.group, `create group ${group}`, first.timeoutMs);
    const member = await groups.catalog.create(name, options).catch((error) => {
      throw isRaftError(error, "tooLarge") ? storeFull() : error;
    });
    const started = groups.running.get(group);
    if (started?.group === member) {
      // If this fails, the first request to the group retries it.
      await startRevisions(first, started, group).catch(() => {});
    }
    return member;
  },

  async delete(name, options) {
    if (!GROUP_NUMBER.test(name)) return false;
    const group = Number(name);
    if (group === FIRST_GROUP) {
      const message = "Cannot delete group 1: it lists the other groups";
      throw new Problem(409, "firstGroup", message);
    }
    const first = await groups.open(FIRST_GROUP);
    const { catalog, running } = groups;
    await requireQuorum(first.group, `delete group ${group}`, first.timeoutMs);
    const listed = catalog.list().find((one) => one.name === name);
    if (listed !== undefined) {
      await retireRevisions(first, running.get(group), group, listed.group);
    }
    return await catalog.delete(name, options);
  },
});
