/**
 * Performs a call that deletes a group, or cancels a restore.
 *
 * @module
 */
import { copyOptions } from "../../codec/options.ts";
import * as z from "zod/mini";
import { NUMBER_PREFIX } from "../../util/group_selector.ts";
import {
  decideCancellation,
  decideDeletion,
  decideRemoval,
  findDraft,
} from "../decisions/names.ts";
import { refuseIfMoving } from "../decisions/step.ts";
import { deletion } from "../list/changes.ts";
import { isEnding, moveOf } from "../list/entries.ts";
import type { DeleteGroupOptions } from "../types.ts";
import { type CallSteps, CHANGE_OPTIONS, toError } from "./call_steps.ts";

const OPTIONS = { ...CHANGE_OPTIONS, force: z.boolean() };

/** Implements `Catalog.delete`. */
export async function deleteGroup(
  steps: CallSteps,
  name: string,
  options: DeleteGroupOptions,
): Promise<boolean> {
  const { list } = steps.groups;
  options = copyOptions(options, OPTIONS);
  const limits = steps.begin("delete", name, options, OPTIONS);
  const wait = { ...limits, outcome: "unknown" } as const;
  if (name.startsWith(NUMBER_PREFIX)) {
    await steps.catchUp(wait);
    const draft = findDraft(list, name);
    if (draft) {
      await steps.run(wait, decideCancellation, draft);
      return true;
    }
  }
  const entry = list.all.get(name);
  // Check before an idempotency key is spent on the refusal.
  if (moveOf(entry)) {
    await steps.catchUp(limits);
    const moving = refuseIfMoving(list.all.get(name));
    if (moving) throw toError(wait, moving);
  }
  const remove = async () => {
    const isForced = options.force === true;
    const change = deletion(name, isForced);
    const begun = await steps.change(`delete ${name}`, change, wait, options);
    const ending = await steps.run(wait, decideDeletion, name, begun);
    if (ending) await steps.run(wait, decideRemoval, ending, { isForced });
    return begun.succeeded ? "deleted" : ending ? "joined" : "missing";
  };
  const isNew = entry !== undefined && !isEnding(entry);
  const result = await (isNew ? steps.queue.run(name, wait, remove) : remove());
  if (result === "missing") return false;
  await steps.untilFollowed(name, list.revision, wait);
  return result === "deleted";
}
