/**
 * Bounds the log entries that remote commands cost.
 *
 * @module
 */
import { accessOf } from "../../../../../src/host/access.ts";
import type { AnyGroup } from "../../../../../src/host/raft_group.ts";
import { decodeEntry } from "../../../../../src/rsm/command_codec.ts";
import type { MachineRunner } from "../../../../../src/rsm/machine_runner.ts";
import { fail } from "../../../../../src/simulator/base/violation.ts";
import { present } from "../../../present.ts";

/** The limits for the average of a run, without faults and with them. */
const MAX_ENTRIES_PER_COMMAND = { sound: 3, faulty: 6 };

export class EntryCount {
  /** The cluster, group and index of each committed entry that a batch has caused. */
  readonly #entries = new Set<string>();

  watch(cluster: string, member: AnyGroup): void {
    const runner = present(accessOf(member)).runner as unknown as MachineRunner<
      unknown,
      unknown,
      unknown,
      unknown
    >;
    const apply = runner.apply.bind(runner);
    runner.apply = (entries) => {
      for (const entry of entries) {
        if (entry.type !== "command") continue;
        const { type = "batch" } = decodeEntry(entry.data).control ?? {};
        if (!["batch", "deferred", "leaderRefused"].includes(type)) continue;
        this.#entries.add(`${cluster} ${member.group} ${entry.index}`);
      }
      return apply(entries);
    };
  }

  check(commandCount: number, hasFaults: boolean): void {
    const { size } = this.#entries;
    const limit = MAX_ENTRIES_PER_COMMAND[hasFaults ? "faulty" : "sound"];
    if (size > 0 && size <= limit * commandCount) return;
    fail(
      "boundedQueues",
      `${commandCount} commands have taken ${size} log entries, expected up to ${limit} for each`,
    );
  }
}
