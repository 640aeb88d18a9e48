/**
 * Finds the timers and tasks that need an operator's attention.
 *
 * @module
 */
import { decodeCbor } from "../../../codec/cbor.ts";
import { QUOTA_ADVICE } from "../../../contracts/problem_list.ts";
import type { Problem } from "../../../contracts/problems.ts";
import { decodeKey, toBounds } from "../store/keys.ts";
import type { Store } from "../store/store.ts";
import { phrase, worded } from "../../../util/phrase.ts";
import { suggest } from "../../../util/suggestions.ts";
import {
  POSTPONED,
  QUARANTINE,
  type QuarantineKey,
  readAttempts,
  readBreaker,
  readTimer,
  scheduledTimers,
} from "./timer_table.ts";

/** Keeps the list of problems cheap if thousands of timers fail. */
const MAX_INSPECTED = 32;
const LATE_MS = 300_000;

type DeclaredTasks = ReadonlyMap<string, unknown>;

/** Returns one problem for each command or task whose timers fail. */
export function listFailedTimers(
  store: Store,
  tasks: DeclaredTasks,
  group: string,
): Problem[] {
  const found = [...listQuarantined(store, tasks, group)];
  let count = 0;
  for (const [key, { value }] of store.tree(POSTPONED)?.from("") ?? []) {
    if (count++ === MAX_INSPECTED) break;
    const id = String(decodeKey(key));
    const dueAt = Number(decodeCbor(value));
    const { name, failures = 0, error } = readTimer(store, dueAt, id);
    if (name === undefined || error === undefined) continue;
    if (found.some(({ subject }) => subject === name)) continue;
    const what = failures === 0
      ? `a timer or task ${name} is waiting, and runs within a minute once the leader's release accepts it: deploy such a release`
      : tasks.has(name)
      ? `a task ${name} has failed and is being retried: fix the cause`
      : `a timer of the command ${name} has failed and is being retried: fix the command`;
    const cancel = suggest("timers cancel", [id], { group });
    // Do not suggest canceling a timer that only waits for free space. It is
    // healthy, and its work would be lost.
    const message = error === "storeFull" && !tasks.has(name)
      ? `a timer of the command ${name} cannot run because the state is full. ${QUOTA_ADVICE}`
      : phrase`${what}, or run ${cancel} (${error})`;
    found.push({ code: "timerFailed", subject: name, ...worded`${message}` });
  }
  return found;
}

/** Yields one problem for each command that has quarantined timers. */
function* listQuarantined(
  store: Store,
  tasks: DeclaredTasks,
  group: string,
): Generator<Problem, void> {
  const tree = store.tree(QUARANTINE);
  let first = tree?.first("");
  while (tree !== undefined && first !== undefined) {
    const [key, quarantines] = first;
    const [name, dueAt, id] = decodeKey(key) as QuarantineKey;
    const { from, to } = toBounds({ prefix: [name] });
    const count = tree.rank(to) - tree.rank(from);
    const until = new Date(dueAt).toISOString();
    const isPaused = decodeCbor(quarantines.value) === 0;
    const reason = isPaused && readBreaker(store, name).reason ||
      `${readTimer(store, dueAt, id).error}`;
    const kind = tasks.has(name) ? "task" : "command";
    const retry = suggest("timers retry", [id], { group });
    yield {
      code: "timerQuarantined",
      subject: name,
      ...worded`timer ${id} of the ${kind} ${name} is quarantined until ${until} (${count} in all): fix the ${kind} and run ${retry}, or cancel the timer (${reason})`,
    };
    first = tree.first(to);
  }
}

/** Yields one problem for each task whose queue has stalled. */
export function* listLateTasks(
  store: Store,
  tasks: DeclaredTasks,
  now: number,
): Generator<Problem, void> {
  for (const name of tasks.keys()) {
    for (const { dueAt, id } of scheduledTimers(store, name)) {
      const { count, suspension } = readAttempts(store, id);
      if (count > 0 && suspension !== "storeFull") continue;
      if (count === 0 && now < dueAt + LATE_MS) break;
      const message = suspension
        ? `the result of a task ${name} cannot be stored because the state is full. ${QUOTA_ADVICE}`
        : `a task ${name} has been due for more than 5 minutes: if the leader has called member.work(), raise the task's concurrency or lower its timeoutMs`;
      yield { code: "taskLate", subject: name, message };
      break;
    }
  }
}
