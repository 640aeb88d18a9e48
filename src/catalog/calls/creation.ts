/**
 * Performs a call that creates a group. A restore takes its name in the same way.
 *
 * @module
 */
import * as z from "zod/mini";
import { NEW_NAME } from "../../codec/kinds/name.ts";
import { describeRefusal } from "../../codec/kinds/slips.ts";
import { actionError } from "../../contracts/errors.ts";
import type { LocalGroup } from "../../host/local_group.ts";
import { NAME } from "../../host/settings.ts";
import { NUMBER_PREFIX } from "../../util/group_selector.ts";
import {
  decideCreation,
  decideStart,
  decideVacancy,
  findAsOf,
} from "../decisions/names.ts";
import { request } from "../list/changes.ts";
import type { CatalogEntry } from "../list/entries.ts";
import type { LocalGroups } from "../reconcile/local_groups.ts";
import type { CreateGroupOptions } from "../types.ts";
import {
  type CallSteps,
  type CatalogWait,
  CHANGE_OPTIONS,
} from "./call_steps.ts";

export const CREATE_OPTIONS = {
  ...CHANGE_OPTIONS,
  ifMissing: z.boolean(),
  backup: z.unknown(),
  from: NAME,
  replace: z.boolean(),
  timers: z.enum(["keep", "drop"]),
  force: z.boolean(),
};

/** Implements `Catalog.create` without a backup. */
export async function createGroup(
  steps: CallSteps,
  name: string,
  options: CreateGroupOptions,
): Promise<LocalGroup> {
  const wait = steps.begin("create", name, options, CREATE_OPTIONS);
  checkReservedName(wait, name);
  if (
    "backup" in options || options.from || options.replace || options.timers
  ) {
    throw new TypeError(
      `${wait.action}: to restore a group, \`backup\` must be the result of member.backup() or a stream of bytes, such as createReadStream(path)`,
    );
  }
  const { list } = steps.groups;
  return await takeName(steps, name, wait, async () => {
    if (!list.all.has(name)) checkNewName(wait.action, name);
    const [unclaimed] = list.unclaimed(name);
    const change = request(name, unclaimed, options);
    const result = await steps.change(`create ${name}`, change, wait, options);
    const facts = { ...options, ...result, unclaimed };
    await steps.run(wait, decideCreation, name, facts);
    return result.revision;
  });
}

/**
 * Checks a name that neither the list nor a backup has. Earlier releases accepted
 * slips, and their groups must remain usable.
 *
 * @throws {RangeError} If the name has a slip, such as a trailing space.
 */
export function checkNewName(action: string, name: string): void {
  const refusal = describeRefusal(NEW_NAME, name);
  if (refusal) throw new RangeError(`${action}: the name ${refusal}`);
}

/** @throws {RangeError} If no group may have this name. */
export function checkReservedName({ action }: CatalogWait, name: string): void {
  if (name.startsWith(NUMBER_PREFIX)) {
    throw new RangeError(
      `${action}: the prefix "${NUMBER_PREFIX}" is reserved for selecting a group by its number`,
    );
  }
  if (name === "." || name === "..") {
    // URLs drop "." and ".." segments, so the admin API could not address the
    // group.
    throw new RangeError(`${action}: a name must not be "." or ".."`);
  }
}

/**
 * Runs `claim` once the name is vacant and the queue has room, and then waits until
 * the hosts run the group.
 *
 * @param claim Returns a revision at which the name was taken for this call.
 */
export async function takeName(
  steps: CallSteps,
  name: string,
  wait: CatalogWait,
  claim: () => Promise<number>,
  { isRestore = false } = {},
): Promise<LocalGroup> {
  const { list } = steps.groups;
  const before = { ...wait, outcome: "notAppended" } as const;
  const outcome = "unknown";
  const after = { ...wait, outcome } as const;
  await steps.catchUp(before);
  await steps.run(before, decideVacancy, name);
  const create = async () =>
    await untilRunning(steps, findAsOf(list, name, await claim()), after);
  const member = isRestore || !list.all.has(name)
    ? await steps.queue.run(name, wait, create, { isRestore })
    : await create();
  const { revision } = list.all.get(name) ?? {};
  if (member === undefined || revision === undefined) {
    const reason = "it was created, and deleted later";
    throw actionError("groupDeleted", wait.action, reason, { outcome });
  }
  await steps.untilFollowed(name, revision, after);
  return member;
}

/** Waits until an entry's group runs here. Returns `undefined` if it is deleted first. */
export function untilRunning(
  steps: CallSteps,
  entry: CatalogEntry | undefined,
  wait: CatalogWait,
): Promise<LocalGroup | undefined> {
  const find = () => entry && findServing(steps.groups, entry.name);
  return steps.run(wait, (state) => decideStart(state, entry, find()));
}

/** Returns the member of a name's group that the application may use. */
export function findServing(
  groups: LocalGroups,
  name: string,
): LocalGroup | undefined {
  if (groups.followed === null) return undefined;
  const entry = groups.list.all.get(name);
  if (entry?.stage !== "active") return undefined;
  const member = groups.activeMemberAt(entry.group);
  // A recovery may have lost the fence, while the destination serves the group.
  return entry.move && !member?.status().fenced ? undefined : member;
}
