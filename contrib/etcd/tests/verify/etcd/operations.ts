/**
 * Random requests. All servers of etcd's API must give the same responses to
 * them.
 */
import { toJson } from "../../../etcd/json.ts";
import type { Message, MessageName, Reply } from "../../../etcd/messages.ts";
import {
  CallError,
  compact,
  deleteRange,
  leaseGrant,
  leaseKeepAlive,
  leaseLeases,
  leaseRevoke,
  leaseTimeToLive,
  put,
  range,
  type Rpc,
  type TestClient,
  txn,
  watch,
} from "../../support/etcd/client.ts";
import { below, seededRandom } from "../../../../../tests/support/random.ts";

/** A request that a client can send to any server. */
export interface Operation {
  /** The request as text, for the report of a difference. */
  readonly text: string;
  /** Sends the request, and returns the response or the error as text. */
  run(client: TestClient): Promise<string>;
}

const encoder = new TextEncoder();
const bytes = (text: string) => encoder.encode(text);

/**
 * The keys. They include characters that UTF-8 and UTF-16 order differently, bytes
 * that are not UTF-8, and the paths of the server's own routes.
 */
const KEYS = [
  ...["a", "b", "b/1", "b/2", "c", "é", "ÿ", "\uffee", "😀", "z"].map(bytes),
  ...["/locks/a", "/groups/names/7", "\ufeff", "\ufffd", "k".repeat(1_025)].map(
    bytes,
  ),
  Uint8Array.of(0),
  Uint8Array.of(0x65, 0xff),
  Uint8Array.of(0xc3),
  // The surrogate that marks reserved keys, encoded like a character.
  Uint8Array.of(0xed, 0xb0, 0x80),
  Uint8Array.of(0xff, 0xff),
];
/** Ids of leases. The first two are equal as floating-point numbers. */
const LEASES = [2n ** 63n - 1n, 2n ** 63n - 2n, -(2n ** 63n), -1, 7];
const WHOLE_PUT = { ignoreValue: false, ignoreLease: false } as const;
/** Bounds of ranges. */
const BOUNDS = [
  ...KEYS,
  Uint8Array.of(0x80),
  Uint8Array.of(0xc3, 0xc0),
  Uint8Array.of(0xf0, 0x9f),
  Uint8Array.of(0xff),
  bytes("b0"),
];

/**
 * Generates random requests. The same seed gives the same requests.
 *
 * @param revisionOf Returns the revision of the servers.
 */
export function* operations(
  seed: number,
  revisionOf: () => number,
): Generator<Operation, never> {
  const random = seededRandom(seed);
  const pick = <T>(list: readonly T[]): T => {
    const found = list[below(random, list.length)];
    if (found === undefined) throw new RangeError("The list is empty");
    return found;
  };
  const maybe = (share: number) => random() < share;
  /** Usually 0, otherwise a revision close to the newest one. */
  const pastRevision = () =>
    maybe(0.8) ? 0 : Math.max(revisionOf() + 3 - below(random, 40), 0);
  const leaseId = () => maybe(0.6) ? 0 : pick(LEASES);
  const keyRange = () => ({
    key: pick(maybe(0.9) ? KEYS : BOUNDS),
    rangeEnd: maybe(0.5) ? undefined : pick(BOUNDS),
  });

  const rangeRequest = (): Reply<"RangeRequest"> => ({
    ...keyRange(),
    revision: pastRevision(),
    limit: maybe(0.7) ? 0 : below(random, 5) - 1,
    sortOrder: maybe(0.7) ? "NONE" : pick(["ASCEND", "DESCEND"]),
    // Sort only by unique fields, because keys with equal fields can come in
    // any order.
    sortTarget: "KEY",
    keysOnly: maybe(0.1),
    countOnly: maybe(0.1),
    minModRevision: maybe(0.9) ? 0 : pastRevision(),
    maxCreateRevision: maybe(0.9) ? 0 : pastRevision(),
  });
  const putRequest = (): Reply<"PutRequest"> => {
    const ignoreValue = maybe(0.05);
    const ignoreLease = maybe(0.05);
    return {
      key: maybe(0.99) ? pick(KEYS) : undefined,
      value: ignoreValue && maybe(0.9)
        ? undefined
        : bytes(`${below(random, 9)}`),
      // In transactions, etcd checks the lease and the key in a different
      // order, so avoid requests in which both checks fail.
      lease: ignoreValue || ignoreLease && maybe(0.9) ? 0 : leaseId(),
      prevKv: maybe(0.3),
      ignoreValue,
      ignoreLease,
    };
  };
  const deleteRequest = (): Reply<"DeleteRangeRequest"> => ({
    ...keyRange(),
    prevKv: maybe(0.3),
  });
  const compare = (): Reply<"Compare"> => ({
    key: pick(KEYS),
    rangeEnd: maybe(0.9) ? undefined : pick(BOUNDS),
    result: pick(["EQUAL", "GREATER", "LESS", "NOT_EQUAL"]),
    ...pick<() => Reply<"Compare">>([
      () => ({ target: "VERSION", version: below(random, 4) }),
      () => ({ target: "CREATE", createRevision: pastRevision() }),
      () => ({ target: "MOD", modRevision: pastRevision() }),
      () => ({ target: "VALUE", value: bytes(`${below(random, 9)}`) }),
      () => ({ target: "LEASE", lease: leaseId() }),
    ])(),
  });
  const many = <T>(most: number, make: () => T): T[] =>
    Array.from({ length: below(random, most + 1) }, make);
  const txnRequest = (
    depth: number,
    removes: boolean = maybe(0.5),
  ): Reply<"TxnRequest"> => {
    const one = (): Reply<"RequestOp"> => {
      const which = random();
      if (which < 0.4) return { requestRange: rangeRequest() };
      // etcd panics if it misses a conflict, and then finds no key to update.
      const write = { ...putRequest(), ...removes ? WHOLE_PUT : {} };
      if (which < 0.75) return { requestPut: write };
      if (which < 0.9 || depth > 1) {
        return removes
          ? { requestDeleteRange: deleteRequest() }
          : { requestPut: write };
      }
      return which < 0.91 ? {} : { requestTxn: txnRequest(depth + 1, removes) };
    };
    return {
      compare: many(2, compare),
      success: many(3, one),
      failure: many(3, one),
    };
  };
  for (;;) {
    const which = random();
    const id = pick(LEASES);
    if (which < 0.3) yield operation(put, putRequest());
    else if (which < 0.5) yield operation(range, rangeRequest());
    else if (which < 0.6) yield operation(deleteRange, deleteRequest());
    else if (which < 0.9) yield operation(txn, txnRequest(0));
    else if (which < 0.93) yield operation(leaseGrant, { ttl: 600, id });
    else if (which < 0.95) yield operation(leaseRevoke, { id });
    else if (which < 0.96) yield operation(leaseKeepAlive, { id });
    else if (which < 0.98) {
      // The remaining time can differ by a second.
      yield operation(
        leaseTimeToLive,
        { id, keys: true },
        (text) => sort(text.replace(/"TTL":"\d+",/, "")),
      );
    } else if (which < 0.99) {
      yield operation(leaseLeases, {}, sort);
    } else {
      const revision = Math.max(revisionOf() - below(random, 30), 2);
      yield operation(compact, { revision, physical: true });
    }
  }
}

/** The watches that run while a client sends the requests. */
const WATCHES: readonly Reply<"WatchCreateRequest">[] = [
  { key: Uint8Array.of(0), rangeEnd: Uint8Array.of(0), prevKv: true },
  { key: bytes("a") },
  { key: bytes("b"), rangeEnd: bytes("c"), filters: ["NOPUT"] },
  { key: bytes("b"), rangeEnd: Uint8Array.of(0xff), filters: ["NODELETE"] },
  { key: bytes("é"), rangeEnd: Uint8Array.of(0xc3, 0xc0), startRevision: 50 },
];

/**
 * Starts watches. Returns a function that writes a last key and returns the
 * events of each watch as text.
 */
export async function watchAll(
  client: TestClient,
): Promise<() => Promise<string[][]>> {
  const stream = client.stream(watch);
  for (const createRequest of WATCHES) stream.send({ createRequest });
  await stream.until((answers) => answers.length === WATCHES.length);
  return async () => {
    const { header } = await client.call(put, { key: bytes("b/last") });
    const isLast = ({ events }: Message<"WatchResponse">) =>
      events.at(-1)?.kv?.modRevision === header?.revision;
    // The watches 0 and 3 report this key.
    await stream.until((answers) => answers.filter(isLast).length === 2);
    stream.close();
    return WATCHES.map((_, id) =>
      stream.responses.filter(({ watchId }) => watchId === id)
        .flatMap(({ events }) => events)
        .map((event) => JSON.stringify(toJson("Event", event)))
    );
  };
}

/** Leases and their keys can come in any order. */
function sort(text: string): string {
  return text.split(/[[\],]/).sort().join();
}

/** The fields of headers that depend on the server. */
const OWN_FIELDS = /"(cluster_id|member_id|raft_term)":"\d+",?/g;

function operation<Q extends MessageName, A extends MessageName>(
  rpc: Rpc<Q, A>,
  request: Reply<Q>,
  normalize: (answer: string) => string = (answer) => answer,
): Operation {
  const text = JSON.stringify(toJson(rpc.request, request));
  return {
    text: `${rpc.path} ${text}`,
    async run(client) {
      try {
        const answer = await client.call(rpc, request);
        const text = JSON.stringify(toJson(rpc.response, answer));
        return normalize(text.replace(OWN_FIELDS, "").replaceAll(",}", "}"));
      } catch (error) {
        if (error instanceof CallError) return `${error.code} ${error.message}`;
        throw error;
      }
    },
  };
}
