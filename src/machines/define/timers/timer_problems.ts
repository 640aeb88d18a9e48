/**
 * Finds the timers and tasks that need an operator's attention.
 *
 * @module
 */
import { decodeCbor } from "../../../codec/cbor.ts";
import type { Problem } from "../../../contracts/problems.ts";
import { decodeKey, encodeKey, toBounds } from "../store/keys.ts";
import type { Store } from "../store/store.ts";
import {
  type AsideKey,
  type Breaker,
  BREAKERS,
  POSTPONED,
  readAttempts,
  readTimer,
  scheduledTimers,
  SET_ASIDE,
} from "./timer_table.ts";

/** Keeps the list of problems cheap if thousands of timers fail. */
const MAX_INSPECTED = 32;
const LATE_MS = 300_000;

type Tasks = ReadonlyMap<string, unknown>;

/** Returns the oldest timers that wait for a retry, one for each command. */
export function findFailedTimers(
  store: Store,
): Map<string, [id: string, error: string, failures: number]> {
  const found = new Map<string, [string, string, number]>();
  let count = 0;
  for (const [key, { value }] of store.tree(POSTPONED)?.from("") ?? []) {
    const id = String(decodeKey(key));
    const [name, , failures = 0, error] = readTimer(
      store,
      Number(decodeCbor(value)),
      id,
    );
    if (name !== undefined && error !== undefined && !found.has(name)) {
      found.set(name, [id, error, failures]);
    }
    if (++count === MAX_INSPECTED) break;
  }
  return found;
}

/** Yields one problem for each command that has timers set aside. */
export function* listSetAside(
  store: Store,
  tasks: Tasks,
): Generator<Problem, void> {
  const tree = store.tree(SET_ASIDE);
  let first = tree?.first("");
  while (tree !== undefined && first !== undefined) {
    const [name, dueAt, id] = decodeKey(first[0]) as AsideKey;
    const { from, to } = toBounds({ prefix: [name] });
    const count = tree.rank(to) - tree.rank(from);
    const until = new Date(dueAt).toISOString();
    const breaker = decodeCbor(first[1].value) === 0 &&
      store.get(BREAKERS, encodeKey(name));
    const reason = breaker && (decodeCbor(breaker.value) as Breaker)[2] ||
      readTimer(store, dueAt, id)[3];
    const kind = tasks.has(name) ? "task" : "command";
    yield {
      code: "timerSetAside",
      subject: name,
      message:
        `timer ${id} of the ${kind} ${name} is set aside until ${until} (${count} in all): fix the ${kind} and run "balsa timers retry ${id}", or cancel the timer (${reason})`,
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
    for (const [dueAt, id] of scheduledTimers(store, name)) {
      const [count, , excuse] = readAttempts(store, id);
      if (count > 0 && excuse !== "storeFull") continue;
      if (count === 0 && now < dueAt + LATE_MS) break;
      const message = excuse
        ? `the result of a task ${name} waits for room in the store: delete data, add memory or raise limits.maxStateBytes`
        : `a task ${name} has been due for more than 5 minutes: raise its concurrency, or lower its timeoutMs`;
      yield { code: "taskLate", subject: name, message };
      break;
    }
  }
}
