/**
 * A group as the HTTP handlers use it: reads and writes with the options of a
 * request.
 *
 * @module
 */
import {
  type GroupStatus,
  isRaftError,
  type ProposalOutcome,
  RaftError,
  type RaftGroup,
  type ReadConsistency,
  type ReadOptions,
} from "@balsa/raft";
import {
  type KvAnswer,
  KvBatcher,
  type KvCommand,
  type KvMachine,
  type KvQuery,
  type KvResult,
} from "@balsa/raft/machines/kv";
import type { Catalog } from "@balsa/raft/catalog";
import type { BodyReader } from "./body.ts";
import { SCHEME } from "../config/config.ts";
import type { RequestEnv } from "./listen.ts";
import {
  addressTo,
  clusterOf,
  findMismatch,
  MISDIRECTED,
  nameOf,
} from "./receiver.ts";
import { compacted, Problem, sizeOf, storeFull } from "./replies.ts";
import {
  choiceOf,
  headerOf,
  type IdempotencyKey,
  idempotencyKeyOf,
  queryOf,
} from "./request.ts";
import type { Watches } from "./watch.ts";

/** The group of a KV server. */
export type KvGroup = RaftGroup<KvCommand, KvResult, KvQuery, KvAnswer>;

/** A request to a group. */
export interface Call {
  readonly request: Request;
  readonly env: RequestEnv | undefined;
  /** The path and query as the client sent them. */
  readonly target: string;
  /** The number of the group. */
  readonly group: number;
  /** The path without the prefix of the group. */
  readonly path: string;
}

/** Query parameters that every read accepts. */
export const READ_QUERY: readonly string[] = ["consistency", "forward"];

/** Query parameters that every write accepts. */
export const WRITE_QUERY: readonly string[] = ["forward"];

/**
 * Stale reads within this time share one status, because building a status
 * takes longer than a read.
 */
const MAX_STATUS_AGE_MS = 1;

const NO_HEADERS: Readonly<Record<string, string>> = {};

/** The status of a member, and the time at which it was taken. */
interface TimedStatus {
  readonly status: GroupStatus;
  readonly takenAt: number;
}

/** Dependencies of {@linkcode KvStore}. */
export interface KvStoreOptions {
  readonly group: KvGroup;
  /** The member's machine. Reports changes and the remaining time of leases. */
  readonly machine: KvMachine;
  /** Returns the catalog of this member's host. */
  readonly catalog: () => Catalog<KvGroup>;
  /** All groups of this member, by their numbers. */
  readonly groups: ReadonlyMap<number, KvStore>;
  readonly bodies: BodyReader;
  readonly watches: Watches;
  /** Aborts when the server begins to close. */
  readonly closing: AbortSignal;
  /** How long a request waits for a leader and a quorum, in milliseconds. */
  readonly timeoutMs: number;
  /** Returns false if the token of a call is not valid any more. */
  readonly isAllowed: (call: Call) => boolean;
  /** Name of the deployment, if known. */
  readonly deployment?: string | undefined;
}

/** Reads and writes one group for the HTTP handlers. */
export class KvStore {
  readonly group: KvGroup;
  readonly machine: KvMachine;
  readonly groups: ReadonlyMap<number, KvStore>;
  readonly watches: Watches;
  readonly closing: AbortSignal;
  readonly timeoutMs: number;
  readonly deployment: string | undefined;
  readonly isAllowed: (call: Call) => boolean;
  readonly #batcher: KvBatcher;
  readonly #bodies: BodyReader;
  readonly #catalog: () => Catalog<KvGroup>;
  /** The status for stale reads. */
  #status: TimedStatus;

  /** Uses the member of the group that runs in this process. */
  constructor(options: KvStoreOptions) {
    this.group = options.group;
    this.machine = options.machine;
    this.groups = options.groups;
    this.watches = options.watches;
    this.closing = options.closing;
    this.timeoutMs = options.timeoutMs;
    this.deployment = options.deployment;
    this.isAllowed = options.isAllowed;
    const { group, timeoutMs } = options;
    this.#batcher = new KvBatcher(group, { timeoutMs });
    this.#bodies = options.bodies;
    this.#catalog = options.catalog;
    this.#status = { status: group.status(), takenAt: -Infinity };
  }

  /** The catalog of the groups. Its own group is the first group. */
  get catalog(): Catalog<KvGroup> {
    return this.#catalog();
  }

  /** The id of the cluster. */
  get cluster(): string {
    return clusterOf(
      this.catalog.member.status().conf.clusterId,
      this.deployment,
    );
  }

  /** The name of this member in the parameter `receiver`. */
  get name(): string {
    return nameOf({ id: this.group.id, cluster: this.cluster });
  }

  /** @throws {Problem} 421, if a request is for another member. */
  checkReceiver(receiver: string): void {
    const who = findMismatch(receiver, this.name);
    if (who === undefined) return;
    throw new Problem(
      MISDIRECTED,
      "wrongMember",
      `Cannot serve a request for member ${
        Number.parseInt(receiver, 10)
      }: it has reached ${who}; give each member its own address with --advertise`,
    );
  }

  /**
   * Proposes a command. With `forward=no`, a follower redirects the client to
   * the leader instead.
   *
   * @param once By default the `Idempotency-Key` of the request. `null` for a
   * command that must be applied each time.
   */
  async write(
    call: Call,
    query: ReadonlyMap<string, string>,
    command: KvCommand,
    once: IdempotencyKey | null = keyOfCall(call),
  ): Promise<KvResult> {
    const forward = isForwarded(query);
    const result =
      await (forward
        ? this.#submit(command, { forward, once })
        : orRedirect(this, call.target, () =>
          this.#submit(command, { forward, once })));
    if (result.type === "full") throw storeFull();
    reserve(call, sizeOf(result), "unknown");
    return result;
  }

  /**
   * Proposes a command. It is applied only once for each value of `once`.
   *
   * @throws {Problem} 507, if the store is full.
   */
  async propose(
    command: KvCommand,
    { once = null }: { readonly once?: IdempotencyKey | null } = {},
  ): Promise<KvResult> {
    const result = await this.#submit(command, { forward: true, once });
    if (result.type === "full") throw storeFull();
    return result;
  }

  #submit(
    command: KvCommand,
    { forward, once }: {
      readonly forward: boolean;
      readonly once: IdempotencyKey | null;
    },
  ): Promise<KvResult> {
    if (once === null && forward && command.type !== "batch") {
      return this.#batcher.propose(command);
    }
    const { group, timeoutMs } = this;
    const committed = once === null
      ? group.propose(command, { forward, timeoutMs })
      : group.session(once.client)
        .propose(command, {
          forward,
          timeoutMs,
          sequence: once.sequence,
          afterIndex: once.afterIndex,
        });
    return committed.then(({ result }) => result);
  }

  /**
   * Answers a query with the consistency that the request asks for. With
   * `forward=no`, a follower redirects the client to the leader instead.
   *
   * A member that is behind may not have reached the requested revision yet. A
   * stale read of such a revision becomes a linearizable one.
   *
   * @returns The answer, and headers that tell how recent it is.
   * @throws {Problem} 410 or 400, if the revision of the query cannot be read.
   */
  async read(
    call: Call,
    query: ReadonlyMap<string, string>,
    question: KvQuery,
  ): Promise<[KvAnswer, Readonly<Record<string, string>>]> {
    const forward = isForwarded(query);
    const consistency: ReadConsistency = choiceOf(
      query,
      "consistency",
      "linearizable",
      "lease",
      "stale",
    );
    const status = consistency === "linearizable" ? null : this.#recentStatus();
    const { timeoutMs } = this;
    const options = { consistency, forward, timeoutMs };
    let answer = await this.#query(call, question, options);
    if (answer.type === "future" && consistency === "stale") {
      answer = await this.#query(call, question, {
        ...options,
        consistency: "linearizable",
      });
    }
    if (answer.type === "compacted") throw compacted(answer.oldest);
    if (answer.type === "future") throw future(answer.revision);
    reserve(call, sizeOf(answer));
    return [answer, status === null ? NO_HEADERS : freshnessHeaders(status)];
  }

  #query(call: Call, query: KvQuery, options: ReadOptions): Promise<KvAnswer> {
    const { group } = this;
    return options.forward === true || options.consistency === "stale"
      ? group.read(query, options)
      : orRedirect(this, call.target, () => group.read(query, options));
  }

  #recentStatus(): TimedStatus {
    const now = performance.now();
    if (now - this.#status.takenAt > MAX_STATUS_AGE_MS) {
      this.#status = { status: this.group.status(), takenAt: now };
    }
    return this.#status;
  }

  /**
   * Reads the request body. With `forward=no`, a follower redirects the client
   * to the leader without reading the body.
   *
   * @param mostBytes Maximum length. Default: the maximum length of a value.
   */
  body(
    { env, request, target }: Call,
    query: ReadonlyMap<string, string>,
    mostBytes?: number,
  ): Promise<Uint8Array> {
    if (!isForwarded(query)) refuseFollower(this, target);
    return this.#bodies.read(request, env, mostBytes);
  }
}

/**
 * Returns the headers that tell how recent the result of a read is. The caller
 * must take the status before the read starts. Then the data is at least as new
 * as the headers say. The age includes the duration of the read.
 */
function freshnessHeaders(
  { status: { appliedIndex, staleMs }, takenAt }: TimedStatus,
): Record<string, string> {
  const applied = `${appliedIndex}`;
  if (staleMs === null) return { "balsa-applied": applied };
  const ageMs = Math.ceil(staleMs + performance.now() - takenAt);
  return { "balsa-applied": applied, "balsa-age-ms": `${ageMs}` };
}

/**
 * Reserves memory for a response.
 *
 * @param outcome The outcome of the write that the response belongs to.
 * @throws {RaftError} `overloaded`, if clients leave too many bytes unread.
 */
export function reserve(
  { env }: Call,
  bytes: number,
  outcome?: ProposalOutcome,
): void {
  if (env?.reserve?.(bytes) !== false) return;
  throw new RaftError(
    "overloaded",
    `Cannot send the response: it has ${bytes} bytes, and clients have left too many other responses unread`,
    { outcome },
  );
}

/**
 * Returns the `Idempotency-Key` of a call, or `null`.
 *
 * @throws {Problem} 400, if it is malformed.
 */
export function keyOfCall({ env, request }: Call): IdempotencyKey | null {
  const header = headerOf(request, env, "idempotency-key");
  return idempotencyKeyOf(header) ?? null;
}

/** Returns the query parameters of a call. */
export function parametersOf(
  { target }: Call,
  known: readonly string[],
): ReadonlyMap<string, string> {
  return queryOf(target, known);
}

/**
 * Returns true if a follower may forward the request to the leader instead of
 * redirecting the client.
 */
function isForwarded(query: ReadonlyMap<string, string>): boolean {
  return choiceOf(query, "forward", "yes", "no") === "yes";
}

/** Runs `work` if this member leads, and redirects to the leader otherwise. */
async function orRedirect<T>(
  store: KvStore,
  target: string,
  work: () => Promise<T>,
): Promise<T> {
  refuseFollower(store, target);
  try {
    return await work();
  } catch (error) {
    // A redirect means that the write was not appended. Send one only if that
    // is certain.
    if (isRaftError(error, "notLeader") && error.outcome !== "unknown") {
      refuseFollower(store, target);
    }
    throw error;
  }
}

/**
 * Returns the URL of a path on another member.
 *
 * @param address The `clientAddress` of the member. It begins with `https://`
 *   if the member uses TLS.
 */
function urlOf(address: string, target: string): string {
  return `${SCHEME.test(address) ? "" : "http://"}${address}${target}`;
}

/**
 * Redirects the client to the leader. Does nothing if this member leads or the
 * leader's address for clients is unknown.
 */
function refuseFollower(store: KvStore, target: string): void {
  const status = store.group.status();
  if (status.role === "leader") return;
  const leader = status.members.find(({ id }) => id === status.leader);
  const address = leader?.clientAddress ?? null;
  if (leader === undefined || address === null) return;
  const receiver = { id: leader.id, cluster: store.cluster };
  throw new Problem(
    307,
    "notLeader",
    `Cannot serve the request here: member ${leader.id} is the leader`,
    { headers: { location: urlOf(address, addressTo(target, receiver)) } },
  );
}

/**
 * Returns the error for a revision that the store has not reached.
 *
 * @param revision The revision of the store.
 */
export function future(revision: number): Problem {
  return new Problem(
    400,
    "futureRevision",
    `Cannot read the revision: the store is at revision ${revision}`,
  );
}
