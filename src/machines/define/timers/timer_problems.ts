/**
 * Finds the timers and tasks that need an operator's attention.
 *
 * @module
 */
import { decodeCbor } from "../../../codec/cbor.ts";
import type { Problem } from "../../../contracts/problems.ts";
import { decodeKey, toBounds } from "../store/keys.ts";
import type { Store } from "../store/store.ts";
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

type Tasks = ReadonlyMap<string, unknown>;
type Failure = { id: string; reason: string; failures: number };

/** Returns the oldest timers that wait for a retry, one for each command. */
export function findFailedTimers(store: Store): Map<string, Failure> {
  const found = new Map<string, Failure>();
  let count = 0;
  for (const [key, { value }] of store.tree(POSTPONED)?.from("") ?? []) {
    const id = String(decodeKey(key));
    const dueAt = Number(decodeCbor(value));
    const { name, failures = 0, error } = readTimer(store, dueAt, id);
    if (name !== undefined && error !== undefined && !found.has(name)) {
      found.set(name, { id, reason: error, failures });
    }
    if (++count === MAX_INSPECTED) break;
  }
  return found;
}

/** Yields one problem for each command that has quarantined timers. */
export function* listQuarantined(
  store: Store,
  tasks: Tasks,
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
      readTimer(store, dueAt, id).error;
    const kind = tasks.has(name) ? "task" : "command";
    yield {
      code: "timerQuarantined",
      subject: name,
      message:
        `timer ${id} of the ${kind} ${name} is quarantined until ${until} (${count} in all): fix the ${kind} and run "balsa timers retry ${id}", or cancel the timer (${reason})`,
    };
    first = tree.first(to);
  }
}

/** Yields one problem for each task whose queue has stalled. */
export function* listLateTasks(
  store: Store,
  tasks: Tasks,
  now: number,
): Generator<Problem, void> {
  for (const name of tasks.keys()) {
    for (const { dueAt, id } of scheduledTimers(store, name)) {
      const { count, suspension } = readAttempts(store, id);
      if (count > 0 && suspension !== "storeFull") continue;
      if (count === 0 && now < dueAt + LATE_MS) break;
      const message = suspension
        ? `the result of a task ${name} waits for room in the store: delete data, add memory or raise limits.maxStateBytes`
        : `a task ${name} has been due for more than 5 minutes: raise its concurrency, or lower its timeoutMs`;
      yield { code: "taskLate", subject: name, message };
      break;
    }
  }
}
