/**
 * The group and the machine behind the API.
 *
 * @module
 */
import { isRaftError, type RaftGroup } from "@balsa/raft";
import {
  keyToBytes,
  type KvAnswer,
  type KvCommand,
  type KvItem,
  type KvMachine,
  type KvQuery,
  type KvResult,
  type KvSingleCommand,
} from "@balsa/raft/machines/kv";
import { KvBatcher } from "../util/batcher.ts";
import { etcdError } from "./errors.ts";
import type { Reply } from "./messages.ts";

/** A group whose machine is a `KvMachine`. */
export type KvGroup = RaftGroup<KvCommand, KvResult, KvQuery, KvAnswer>;

/** The data that the API serves. */
export interface StoreOptions {
  readonly group: KvGroup;
  /** The machine of this member. */
  readonly machine: KvMachine;
  /**
   * How long a request waits for a leader and a quorum, in milliseconds.
   *
   * @default {5_000}
   */
  readonly timeoutMs?: number | undefined;
}

/** Reads and writes the group. */
export class EtcdStore {
  readonly group: KvGroup;
  readonly machine: KvMachine;
  readonly timeoutMs: number;
  readonly #batcher: KvBatcher;
  #identifying: Promise<unknown> | undefined;

  constructor({ group, machine, timeoutMs = 5_000 }: StoreOptions) {
    this.group = group;
    this.machine = machine;
    this.timeoutMs = timeoutMs;
    this.#batcher = new KvBatcher(group, { timeoutMs });
  }

  /**
   * Returns a response header, by default with this member's current revision.
   */
  header(revision: number = this.machine.revision): Reply<"ResponseHeader"> {
    const { id: memberId, term } = this.group;
    return { clusterId: this.machine.id, memberId, revision, raftTerm: term };
  }

  /** @throws {EtcdError} `ResourceExhausted` if the store is full. */
  async propose(command: KvSingleCommand): Promise<KvResult> {
    if (this.machine.id === 0) await this.#identify();
    try {
      return await this.#batcher.propose(command);
    } catch (error) {
      throw isRaftError(error, "storeFull") ? etcdError("noSpace") : error;
    }
  }

  async read(
    query: KvQuery,
    consistency: "linearizable" | "stale" = "linearizable",
  ): Promise<KvAnswer> {
    if (this.machine.id === 0) await this.prepare();
    const { timeoutMs } = this;
    return await this.group.read(query, { consistency, timeoutMs });
  }

  /** Returns the role of this member in its group. */
  role(): string | undefined {
    const { id, members } = this.group.status();
    return members.find((member) => member.id === id)?.role;
  }

  /**
   * Prepares the store for a read. Only a new store needs a quorum here: it
   * must advance past revision 0, which Kubernetes rejects.
   */
  async prepare(): Promise<void> {
    await (this.machine.revision === 0
      ? this.#identify()
      : this.tryToIdentify());
  }

  /** Assigns the cluster ID if it is missing and a quorum is available. */
  async tryToIdentify(): Promise<void> {
    if (this.machine.id !== 0 || this.group.status().leader === null) return;
    await this.#identify().catch(() => {});
  }

  /** Waits until this member has all acknowledged writes. */
  async catchUp(): Promise<void> {
    await this.read({ type: "range", key: "", end: "" });
  }

  /**
   * Proposes a random cluster ID; the first proposal wins. The library's
   * `clusterId` will not do, because it repeats when a cluster is recreated
   * with the same members.
   */
  #identify(): Promise<unknown> {
    return this.#identifying ??= this.group.propose(
      { type: "identify", id: randomId() },
      { timeoutMs: this.timeoutMs },
    ).finally(() => this.#identifying = undefined);
  }
}

/**
 * Returns a number from 1 to 2^48, which JavaScript clients can hold exactly.
 */
export function randomId(): number {
  const [high = 0, low = 0] = crypto.getRandomValues(new Uint32Array(2));
  return (high >>> 16) * 2 ** 32 + low + 1;
}

export function keyValue(
  { created, key, lease, revision, value, version }: KvItem,
  keysOnly = false,
): Reply<"KeyValue"> {
  return {
    key: keyToBytes(key),
    createRevision: created,
    modRevision: revision,
    version,
    value: keysOnly ? undefined : value,
    lease,
  };
}

/** Converts an unsuccessful or unexpected result to an error. */
export function unexpected({ type }: KvResult | KvAnswer): Error {
  switch (type) {
    case "noSuchLease":
      return etcdError("leaseNotFound");
    case "noSuchKey":
      return etcdError("keyNotFound");
    case "leaseFull":
      return etcdError("leaseFull");
    case "tooLarge":
      return etcdError("tooLarge");
    case "compacted":
      return etcdError("compacted");
    case "future":
      return etcdError("future");
    default:
      return new Error(`Cannot build the response: unexpected result ${type}`);
  }
}
