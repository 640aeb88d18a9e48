/**
 * A group as the routes use it.
 *
 * @module
 */
import type { GroupStatus, RaftGroup } from "@balsa/raft";
import type {
  KvAnswer,
  KvCommand,
  KvMachine,
  KvQuery,
  KvResult,
} from "@balsa/raft/machines/kv";
import { KvBatcher } from "../util/batcher.ts";
import { storeFull } from "./problems.ts";
import type { IdempotencyKey } from "./schemas.ts";

/** The group of a KV server. */
export type KvGroup = RaftGroup<KvCommand, KvResult, KvQuery, KvAnswer>;

/**
 * Stale reads within this time share one status, because building a status
 * takes longer than a read.
 */
const MAX_STATUS_AGE_MS = 1;

/** This process's member of a group. */
export class KvStore {
  readonly group: KvGroup;
  /** Reports changes and the remaining time of leases. */
  readonly machine: KvMachine;
  /** How long a request waits for a leader and a quorum, in milliseconds. */
  readonly timeoutMs: number;
  readonly #batcher: KvBatcher;
  #status: { readonly status: GroupStatus; readonly takenAt: number };

  constructor(group: KvGroup, machine: KvMachine, timeoutMs: number) {
    this.group = group;
    this.machine = machine;
    this.timeoutMs = timeoutMs;
    this.#batcher = new KvBatcher(group, { timeoutMs });
    this.#status = { status: group.status(), takenAt: -Infinity };
  }

  /**
   * Proposes a command. It is applied only once for each value of `once`.
   *
   * @throws {Problem} 507, if the store is full.
   */
  async propose(
    command: KvCommand,
    once?: IdempotencyKey,
    forward = true,
  ): Promise<KvResult> {
    const { group, timeoutMs } = this;
    let result: KvResult;
    if (once !== undefined) {
      const { afterIndex, client, sequence } = once;
      const options = { afterIndex, forward, sequence, timeoutMs };
      ({ result } = await group.session(client).propose(command, options));
    } else if (forward && command.type !== "batch") {
      result = await this.#batcher.propose(command);
    } else ({ result } = await group.propose(command, { forward, timeoutMs }));
    if (result.type === "full") throw storeFull();
    return result;
  }

  /** Returns a recent status, and the time at which it was taken. */
  recentStatus(): { readonly status: GroupStatus; readonly takenAt: number } {
    const now = performance.now();
    if (now - this.#status.takenAt > MAX_STATUS_AGE_MS) {
      this.#status = { status: this.group.status(), takenAt: now };
    }
    return this.#status;
  }
}
