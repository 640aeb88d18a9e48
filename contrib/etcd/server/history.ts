/**
 * Warns if only some members have `--history manual`. This cannot be an error,
 * because a rolling restart passes through that state.
 *
 * @module
 */
import { setTimeout as sleep } from "node:timers/promises";
import type { KvMachine } from "@balsa/raft/machines/kv";
import type { KvGroup } from "../etcd/store.ts";

const CHECK_MS = 1_000;

/**
 * Warns whenever the leader's history mode starts to differ from this member's.
 * Runs until the member stops.
 */
export async function compareHistory(
  group: KvGroup,
  machine: KvMachine,
  isManual: boolean,
  warn: (line: string) => void,
): Promise<void> {
  let isRunning = true;
  void group.closed.then(() => isRunning = false);
  let differences = 0;
  while (isRunning) {
    await sleep(CHECK_MS, undefined, { ref: false });
    if (machine.hasManualHistory === isManual) differences = 0;
    if (machine.hasManualHistory === isManual || differences > 1) continue;
    // Only a member that has caught up knows the setting of the leader.
    const isCurrent = await group.read({ type: "get", key: "history" })
      .then(() => true, () => false);
    // A new leader needs a moment to apply its setting, so check twice.
    if (!isCurrent || ++differences < 2) continue;
    warn(
      isManual
        ? "the store compacts by itself, because the leader runs without --history manual; use it on all members"
        : "the leader has --history manual, but this member will compact the store when it leads; use the same --history on all members",
    );
  }
}
