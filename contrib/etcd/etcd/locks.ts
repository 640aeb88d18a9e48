/**
 * The `Lock` and `Election` services.
 *
 * Each contender writes a leased key under the name of the lock or election,
 * and the oldest key wins. Clients that implement locks themselves, with
 * transactions and watches, use the same keys, so mutual exclusion holds across
 * both kinds of client.
 *
 * @module
 */
import {
  keyToBytes,
  type KvItem,
  type KvOperation,
} from "@balsa/raft/machines/kv";
import { EtcdError, etcdError, Status } from "./errors.ts";
import { parseKey } from "./keys.ts";
import { newLease } from "./leases.ts";
import type { Message, Reply } from "./messages.ts";
import {
  type Client,
  type Method,
  type Receiver,
  stream,
  unary,
} from "./service.ts";
import { type EtcdStore, keyValue, unexpected } from "./store.ts";

/** TTL of the lease that is created for a client without one. */
const LEASE_MS = 60_000;
const NO_VALUE = new Uint8Array();

/** Returns the methods by service. */
export function lockServices(
  store: EtcdStore,
): Readonly<Record<string, Readonly<Record<string, Method>>>> {
  return {
    "v3lockpb.Lock": {
      Lock: unary(
        "LockRequest",
        "LockResponse",
        async (request, { signal }) => {
          const item = await acquire(
            store,
            { ...request, value: NO_VALUE },
            signal,
          );
          return { header: store.header(), key: keyToBytes(item.key) };
        },
      ),
      Unlock: unary("UnlockRequest", "UnlockResponse", async ({ key }) => {
        await store.propose({ type: "delete", key: parseKey(key) });
        return { header: store.header() };
      }),
    },
    "v3electionpb.Election": {
      Campaign: unary(
        "CampaignRequest",
        "CampaignResponse",
        async (request, { signal }) => {
          const item = await acquire(store, request, signal);
          const { created: rev, key, lease } = item;
          const leader = {
            name: request.name,
            key: keyToBytes(key),
            rev,
            lease,
          };
          return { header: store.header(), leader };
        },
      ),
      Proclaim: unary(
        "ProclaimRequest",
        "ProclaimResponse",
        async ({ leader, value }) => {
          const isLeader = await asLeader(
            store,
            leader,
            (key) => ({ type: "update", key, value }),
          );
          if (!isLeader) {
            throw new EtcdError(
              Status.FailedPrecondition,
              "not leader",
              "election",
            );
          }
          return { header: store.header() };
        },
      ),
      Leader: unary("LeaderRequest", "LeaderResponse", async ({ name }) => {
        await store.catchUp();
        const [first] = candidates(store, parseKey(name));
        if (first === undefined) {
          throw new EtcdError(
            Status.FailedPrecondition,
            "no leader",
            "election",
          );
        }
        return { header: store.header(), kv: keyValue(first) };
      }),
      Observe: stream(
        "LeaderRequest",
        "LeaderResponse",
        (client) => new Observer(store, client),
      ),
      Resign: unary("ResignRequest", "ResignResponse", async ({ leader }) => {
        await asLeader(store, leader, (key) => ({ type: "delete", key }));
        return { header: store.header() };
      }),
    },
  };
}

/** Returns the contenders' keys, oldest first. */
function candidates({ machine }: EtcdStore, name: string): KvItem[] {
  // `0` is the next character after `/`, so the range contains all keys below
  // the name.
  const range = { key: `${name}/`, end: `${name}0` };
  const answer = machine.query({ type: "range", ...range });
  if (answer.type !== "range") throw unexpected(answer);
  return [...answer.items].sort((left, right) => left.created - right.created);
}

/** Rereads a key. Returns `undefined` if it was deleted or recreated. */
function current(
  { machine }: EtcdStore,
  { created, key }: KvItem,
): KvItem | undefined {
  const answer = machine.query({ type: "range", key });
  if (answer.type !== "range") throw unexpected(answer);
  return answer.items.find((item) => item.created === created);
}

/** The key of a client, and the key directly before it in the queue. */
interface Place {
  readonly own: KvItem;
  readonly previous: KvItem | undefined;
}

/** @throws {EtcdError} `NotFound` if the client's key was removed. */
function findPlace(store: EtcdStore, name: string, key: string): Place {
  const all = candidates(store, name);
  const at = all.findIndex((item) => item.key === key);
  const own = all[at];
  if (own === undefined) throw etcdError("leaseNotFound");
  return { own, previous: all[at - 1] };
}

/** Waits until the client's key is the first one, and returns it. */
async function acquire(
  store: EtcdStore,
  request: Message<"CampaignRequest">,
  closed: AbortSignal,
): Promise<KvItem> {
  const name = parseKey(request.name);
  const lease = request.lease || await newLease(store, LEASE_MS);
  const key = parseKey(keyToBytes(`${name}/${lease.toString(16)}`));
  const { value } = request;
  const result = await store.propose({
    type: "txn",
    if: [{ key, exists: false }],
    then: [{ type: "put", key, value, lease }],
    // This is a retry. An update preserves the key's place in the queue.
    else: [{ type: "update", key, value }],
  });
  if (result.type !== "txn") throw unexpected(result);
  let place = findPlace(store, name, key);
  // An existing holder keeps the lock, even if it has cancelled this call.
  if (!result.succeeded && place.previous === undefined) return place.own;
  // The client may have retried its request on another connection. The key
  // belongs to the newest request.
  const leave = () =>
    store.propose({
      type: "txn",
      if: [{ key, revision: result.revision }],
      then: [{ type: "delete", key }],
    });
  while (!closed.aborted) {
    const { own, previous } = place;
    if (previous === undefined) return own;
    // To avoid a thundering herd, wait only on these two keys, and rescan the
    // queue only if one of them was deleted.
    await store.machine.changed(closed, [own.key, previous.key]);
    if (!current(store, own) || !current(store, previous)) {
      // A lagging member may not know yet that the client's own lease has ended
      // too. A client that did not wait needs no such check: its write has just
      // proved that its lease exists.
      await store.catchUp().catch((error) => {
        // A client that gets an error must not acquire the lock later.
        leave().catch(() => {});
        throw error;
      });
      place = findPlace(store, name, key);
    }
  }
  await leave();
  throw etcdError("stopped");
}

/**
 * Changes the key of a leader. Returns false if the key was removed or created
 * again.
 */
async function asLeader(
  store: EtcdStore,
  leader: Message<"LeaderKey"> | undefined,
  change: (key: string) => KvOperation,
): Promise<boolean> {
  if (leader === undefined) {
    throw new EtcdError(
      Status.InvalidArgument,
      '"leader" field must be provided',
    );
  }
  const key = parseKey(leader.key);
  const result = await store.propose({
    type: "txn",
    if: [{ key, field: "created", is: "equal", than: leader.rev }],
    then: [change(key)],
  });
  if (result.type !== "txn") throw unexpected(result);
  return result.succeeded;
}

/** Reports each new leader, and each new value of a leader. */
class Observer implements Receiver<Message<"LeaderRequest">> {
  readonly #store: EtcdStore;
  readonly #client: Client<Reply<"LeaderResponse">>;
  readonly #closing = new AbortController();
  #hasRequest = false;

  constructor(store: EtcdStore, client: Client<Reply<"LeaderResponse">>) {
    this.#store = store;
    this.#client = client;
  }

  async receive({ name }: Message<"LeaderRequest">): Promise<void> {
    if (this.#hasRequest) {
      throw new EtcdError(
        Status.InvalidArgument,
        "election: a stream can observe only one election",
      );
    }
    this.#hasRequest = true;
    const election = parseKey(name);
    await this.#store.catchUp();
    void this.#follow(election).catch((error) => this.#client.end(error));
  }

  requestsEnded(): void {
    // Keep the stream open, because the client still expects responses.
  }

  close(): void {
    this.#closing.abort();
  }

  async #follow(election: string): Promise<void> {
    const { signal } = this.#closing;
    let last: KvItem | undefined;
    while (!signal.aborted) {
      // A leader remains the first candidate until its key is removed.
      const leader = (last && current(this.#store, last)) ??
        candidates(this.#store, election)[0];
      if (leader !== undefined && leader.revision !== last?.revision) {
        last = leader;
        const header = this.#store.header();
        await this.#client.send({ header, kv: keyValue(leader) });
      } else {
        await this.#store.machine.changed(signal, leader && [leader.key]);
      }
    }
  }
}
