/**
 * Checks that each holder of a lock has a higher fencing token than the holders
 * before it.
 *
 * @module
 */
import type { HistoryEntry } from "../../../../src/simulator/mod.ts";
import type {
  KvAnswer,
  KvCommand,
  KvQuery,
  KvResult,
} from "../../../../src/machines/kv/mod.ts";

/** All operations of all clients. */
export type KvHistory = readonly HistoryEntry<
  KvCommand,
  KvResult,
  KvQuery,
  KvAnswer
>[];

/** A client has learned who holds a lock. */
interface Sighting {
  readonly name: string;
  readonly token: number;
  readonly lease: number;
  readonly invokedAt: number;
  readonly returnedAt: number;
}

/**
 * Checks the fencing tokens that clients have received. Uses only the responses
 * to the clients, not the log. Returns the number of lock holders.
 *
 * @throws {Error} If two holders have the same token, or if a later holder has
 * a lower token.
 */
export function checkTokens(history: KvHistory): number {
  const sightings = history.flatMap(sightingsOf);
  const leases = new Map<string, number>();
  for (const { lease, name, token } of sightings) {
    const key = `${name} ${token}`;
    const other = leases.get(key) ?? lease;
    leases.set(key, lease);
    if (other === lease) continue;
    throw new Error(
      `The leases ${other} and ${lease} both held the lock ${name} with token ${token}`,
    );
  }
  const ordered = sightings.toSorted((left, right) =>
    left.returnedAt - right.returnedAt
  );
  for (const later of sightings) {
    for (const earlier of ordered) {
      if (earlier.returnedAt >= later.invokedAt) break;
      if (earlier.name !== later.name || earlier.token <= later.token) continue;
      throw new Error(
        `The lock ${later.name} had token ${earlier.token}, and later token ${later.token}`,
      );
    }
  }
  return leases.size;
}

function sightingsOf(entry: KvHistory[number]): Sighting[] {
  const { answer, consistency, invokedAt, operation, result, returnedAt } =
    entry;
  const times = { invokedAt, returnedAt };
  if (operation.type === "command") {
    const { command } = operation;
    if (command.type !== "lock" || result?.type !== "lock") return [];
    const { lease, token } = result;
    return token === null
      ? []
      : [{ name: command.name, token, lease, ...times }];
  }
  const { query } = operation;
  if (consistency === "stale" || answer?.type !== "lock") return [];
  if (query.type !== "lock" || answer.holder === null) return [];
  const { lease, token } = answer.holder;
  return [{ name: query.name, token, lease, ...times }];
}
