/**
 * The routes of watches.
 *
 * @module
 */
import { MAX_WATCH_COUNT, MAX_WATCHES_BYTES } from "../client/format.ts";
import { isKvKey, KV_LIMITS, type KvMachine } from "@balsa/raft/machines/kv";
import { Buffer } from "node:buffer";
import * as z from "zod";
import { compacted, Problem, type Reply, withOutcome } from "./replies.ts";
import { headerOf, integerOf, jsonOf, prefixOf } from "./request.ts";
import { type Call, future, type KvStore, parametersOf } from "./store.ts";
import { WATCH_HEADERS } from "./watch.ts";
import { type SelectedKeys, Selection } from "./watch_selection.ts";

const WATCH_QUERY = ["prefix", "key", "from"];
/** Length of a request without its watches. */
const FRAME_BYTES = 64;
/** An object and three fields for each watch, and the list around them. */
const MAX_PARTS = 4 * MAX_WATCH_COUNT + 3;

const watchesSchema = z.strictObject({
  watches: z.array(z.strictObject({
    key: z.string().optional(),
    prefix: z.string().optional(),
    // A wrong number must only end its own watch. JSON turns NaN into `null`.
    from: z.number().nullish(),
  })).min(1).max(MAX_WATCH_COUNT),
});

type Requested = z.infer<typeof watchesSchema>["watches"][number];

/** `GET /watch` */
export async function watch(store: KvStore, call: Call): Promise<Reply> {
  const query = parametersOf(call, WATCH_QUERY);
  const { machine, watches } = store;
  const key = query.get("key");
  const prefix = prefixOf(query, "prefix");
  const problem = problemOfKeys({ key, prefix });
  if (problem !== undefined) throw problem;
  const known = lastEventOf(call) ?? integerOf(query, "from");
  const consistency = known === undefined ? "linearizable" : "stale";
  let newest = await currentRevision(store, call, consistency);
  const last = known ?? newest;
  if (last > newest) {
    // Either this member is behind, or the client has seen the event in another
    // cluster, which was at the same address before.
    newest = await currentRevision(store, call, "linearizable");
    if (last > newest) throw future(newest);
  }
  if (last < machine.oldestRevision) throw compacted(machine.oldestRevision);
  const isAllowed = () => store.isAllowed(call);
  return call.request.method === "HEAD"
    ? new Response(null, { headers: WATCH_HEADERS })
    : watches.open(machine, { key, prefix, isAllowed }, last);
}

/** `POST /watches`: many watches in one stream. */
export async function watchMany(store: KvStore, call: Call): Promise<Reply> {
  const query = parametersOf(call, []);
  const { machine } = store;
  const body = await store.body(call, query, MAX_WATCHES_BYTES + FRAME_BYTES);
  const { watches } = jsonOf(body, watchesSchema, "watch", MAX_PARTS);
  const isKnown = watches.every(({ from }) =>
    from !== undefined && (from ?? 0) <= machine.revision
  );
  await currentRevision(store, call, isKnown ? "stale" : "linearizable")
    .catch((error) => {
      throw withOutcome(error, "notAppended");
    });
  const { revision: newest } = machine;
  const accepted: SelectedKeys[] = [];
  const refused: unknown[] = [];
  for (const [at, one] of watches.entries()) {
    const problem = problemOfKeys(one) ?? problemOfStart(one, machine);
    if (problem === undefined) {
      accepted.push({ ...one, from: one.from ?? newest });
    } else {
      const { code, details, message } = problem;
      refused.push({ watch: at, error: { code, message, ...details } });
    }
  }
  const last = accepted.reduce((low, { from }) => Math.min(low, from), newest);
  return store.watches.open(
    machine,
    {
      isAllowed: () => store.isAllowed(call),
      many: { selection: new Selection(accepted), bytes: body.length },
    },
    last,
    { newest, refused },
  );
}

function problemOfKeys({ key, prefix }: Requested): Problem | undefined {
  if (key !== undefined && prefix !== undefined) {
    return badWatch("expected key or prefix, not both");
  }
  if (Buffer.byteLength(prefix ?? "") > KV_LIMITS.maxKeyBytes) {
    return badWatch(
      `expected a prefix of at most ${KV_LIMITS.maxKeyBytes} bytes`,
    );
  }
  if (key === undefined || isKvKey(key)) return undefined;
  return new Problem(
    400,
    "badKey",
    `Cannot watch the key: expected 1 to ${KV_LIMITS.maxKeyBytes} bytes`,
  );
}

function problemOfStart(
  { from }: Requested,
  { oldestRevision, revision }: KvMachine,
): Problem | undefined {
  if (from === undefined) return undefined;
  if (from === null || !Number.isSafeInteger(from) || from < 0) {
    return badWatch(`from is ${from}, expected a revision`);
  }
  if (from > revision) return future(revision);
  return from < oldestRevision ? compacted(oldestRevision) : undefined;
}

function badWatch(reason: string): Problem {
  return new Problem(400, "badRequest", `Cannot watch: ${reason}`);
}

/** Returns the revision after which a client continues a watch. */
function lastEventOf({ env, request }: Call): number | undefined {
  const id = headerOf(request, env, "last-event-id") ?? "";
  if (id === "") return undefined;
  if (/^\d{1,15}$/.test(id)) return Number(id);
  throw new Problem(
    400,
    "badRequest",
    `Cannot watch: Last-Event-ID is "${id}", expected a revision`,
  );
}

/**
 * Returns a revision of this member. With `linearizable`, it includes all
 * acknowledged writes.
 *
 * @throws {RaftError} If this member cannot answer reads, for example because it
 * is a witness.
 */
async function currentRevision(
  store: KvStore,
  call: Call,
  consistency: "linearizable" | "stale",
): Promise<number> {
  const query = new Map([["consistency", consistency]]);
  // This read only checks that the member can answer reads, so ignore the
  // answer.
  await store.read(call, query, { type: "lock", name: "any" });
  return store.machine.revision;
}
