/**
 * The `Lease` service.
 *
 * @module
 */
import { etcdError } from "./errors.ts";
import { keyToBytes, type KvLeaseId } from "@balsa/raft/machines/kv";
import type { Message, Reply } from "./messages.ts";
import {
  type Client,
  type Method,
  type Receiver,
  stream,
  unary,
} from "./service.ts";
import { type EtcdStore, randomId, unexpected } from "./store.ts";

/** Minimum TTL in seconds, as in etcd's default configuration. */
const MIN_TTL = 2;
/** Maximum TTL in seconds, as in etcd. */
const MAX_TTL = 9_000_000_000;

export function leaseMethods(
  store: EtcdStore,
): Readonly<Record<string, Method>> {
  return {
    LeaseGrant: unary(
      "LeaseGrantRequest",
      "LeaseGrantResponse",
      (request) => grant(store, request),
    ),
    LeaseRevoke: unary(
      "LeaseRevokeRequest",
      "LeaseRevokeResponse",
      async ({ id }) => {
        // In other requests, 0 means no lease.
        if (id === 0) throw etcdError("leaseNotFound");
        const result = await store.propose({ type: "revoke", lease: id });
        if (result.type !== "revoke") throw unexpected(result);
        return { header: store.header(result.revision) };
      },
    ),
    LeaseKeepAlive: stream(
      "LeaseKeepAliveRequest",
      "LeaseKeepAliveResponse",
      (client) => new KeepAlives(store, client),
    ),
    LeaseTimeToLive: unary(
      "LeaseTimeToLiveRequest",
      "LeaseTimeToLiveResponse",
      (request) => timeToLive(store, request),
    ),
    LeaseLeases: unary(
      "LeaseLeasesRequest",
      "LeaseLeasesResponse",
      async () => {
        const answer = await store.read({ type: "leaseIds" });
        if (answer.type !== "leaseIds") throw unexpected(answer);
        const leases = answer.leases.map((id) => ({ id }));
        return { header: store.header(), leases };
      },
    ),
  };
}

async function grant(
  store: EtcdStore,
  { id, ttl }: Message<"LeaseGrantRequest">,
): Promise<Reply<"LeaseGrantResponse">> {
  if (ttl > MAX_TTL) throw etcdError("ttlTooLarge");
  const ttlMs = Math.max(ttl, MIN_TTL) * 1_000;
  const lease = id === 0
    ? await newLease(store, ttlMs)
    : await grantAs(store, id, ttlMs);
  if (lease === undefined) throw etcdError("leaseExists");
  return { header: store.header(), id: lease, ttl: Math.ceil(ttlMs / 1_000) };
}

/**
 * Creates a lease with a random ID, as etcd does. Sequential IDs would repeat
 * in a recreated cluster, letting old clients renew or revoke other clients'
 * leases.
 */
export async function newLease(
  store: EtcdStore,
  ttlMs: number,
): Promise<KvLeaseId> {
  for (;;) {
    const lease = await grantAs(store, randomId(), ttlMs);
    if (lease !== undefined) return lease;
  }
}

/** Creates a lease. Returns `undefined` if the ID exists. */
async function grantAs(
  store: EtcdStore,
  lease: KvLeaseId,
  ttlMs: number,
): Promise<KvLeaseId | undefined> {
  const result = await store.propose({ type: "grant", ttlMs, lease });
  if (result.type === "leaseExists") return undefined;
  if (result.type !== "lease") throw unexpected(result);
  return lease;
}

async function timeToLive(
  store: EtcdStore,
  { id, keys }: Message<"LeaseTimeToLiveRequest">,
): Promise<Reply<"LeaseTimeToLiveResponse">> {
  const answer = id !== 0
    ? await store.read({ type: "leases", lease: id })
    : undefined;
  const [found] = answer?.type === "leases" ? answer.leases : [];
  const header = store.header();
  if (found === undefined) return { header, id, ttl: -1 };
  const remainingMs = store.machine.remainingMs(id, performance.now()) ?? 0;
  return {
    header,
    id,
    ttl: Math.floor(remainingMs / 1_000),
    grantedTtl: Math.ceil(found.ttlMs / 1_000),
    keys: keys ? found.keys.map(keyToBytes) : [],
  };
}

/** Maximum number of renewals in flight per stream. */
const MAX_WAITING = 1_000;

/** Renews leases concurrently, and responds in request order. */
class KeepAlives implements Receiver<Message<"LeaseKeepAliveRequest">> {
  readonly #store: EtcdStore;
  readonly #client: Client<Reply<"LeaseKeepAliveResponse">>;
  /** Resolves when all requests so far have a response. */
  #answered: Promise<void> = Promise.resolve();
  /** Number of requests without a response. */
  #waiting = 0;

  constructor(
    store: EtcdStore,
    client: Client<Reply<"LeaseKeepAliveResponse">>,
  ) {
    this.#store = store;
    this.#client = client;
  }

  async receive({ id }: Message<"LeaseKeepAliveRequest">): Promise<void> {
    const renewed = this.#renew(id);
    renewed.catch(() => {});
    this.#waiting += 1;
    this.#answered = this.#answered.then(async () => {
      await this.#client.send(await renewed);
      this.#waiting -= 1;
    });
    this.#answered.catch((error) => this.#client.end(error));
    if (this.#waiting >= MAX_WAITING) await this.#answered;
  }

  async #renew(id: KvLeaseId): Promise<Reply<"LeaseKeepAliveResponse">> {
    const result = id !== 0
      ? await this.#store.propose({ type: "renew", lease: id })
      : undefined;
    // etcd reports an expired lease with a TTL of 0 rather than an error.
    const ttl = result?.type === "lease" ? Math.ceil(result.ttlMs / 1_000) : 0;
    return { header: this.#store.header(), id, ttl };
  }

  requestsEnded(): void {
    void this.#answered.then(() => this.#client.end(), () => {});
  }

  close(): void {
    // There is nothing to release.
  }
}
