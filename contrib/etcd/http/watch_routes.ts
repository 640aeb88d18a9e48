/**
 * The watch routes.
 *
 * @module
 */
import { type KvMachine, lockKey } from "@balsa/raft/machines/kv";
import * as z from "zod";
import {
  json,
  Problem,
  refuseOtherMethods,
  streams,
} from "../internal/server.ts";
import { MAX_WATCH_COUNT, MAX_WATCHES_BYTES } from "../client/format.ts";
import type { KvContext } from "./context.ts";
import { tokenCheck, withStore } from "./middleware.ts";
import { ask } from "./operations.ts";
import { compacted, future, withOutcome } from "./problems.ts";
import { Routes } from "./routes.ts";
import { anyKey, integer, name, prefix } from "./schemas.ts";
import { WATCH_HEADERS } from "./watch.ts";
import { type SelectedKeys, Selection } from "./watch_selection.ts";

/** Length of a request without its watches. */
const FRAME_BYTES = 64;

const selected = z.strictObject({
  key: z.string().optional(),
  prefix: z.string().optional(),
  lock: z.string().optional().describe("Watches who holds this lock"),
});
/** Checked per watch, so that an invalid one does not fail the others. */
const checked = z.object({
  key: anyKey("badKey").optional(),
  prefix: prefix.optional(),
  lock: name.optional(),
}).refine(
  ({ key, lock, prefix }) =>
    [key, lock, prefix].filter((one) => one !== undefined).length <= 1,
  "expected only one of key, prefix and lock",
);
// An invalid number must fail only its own watch. JSON turns NaN into `null`.
const requested = selected.extend({ from: z.number().nullish() });
const responses = streams("text/event-stream");

export const watches = new Routes(withStore);

watches.define({
  method: "get",
  path: "/watch",
  summary: "Streams changes to a key, a prefix, all keys or a lock",
  request: {
    query: selected.extend({
      from: integer().optional().describe("Begins after this revision"),
    }),
    headers: z.object({
      "last-event-id": z.string().regex(/^\d{0,15}$/, "expected a revision")
        .optional().describe("Takes precedence over `from`"),
    }),
  },
  responses,
}, async (c) => {
  const { from, ...keys } = c.req.valid("query");
  const lastId = c.req.valid("header")["last-event-id"];
  const known = lastId ? Number(lastId) : from;
  const { machine } = c.get("store");
  const wrong = findKeyProblem(keys);
  if (wrong !== undefined) throw wrong;
  await catchUp(c, [known]);
  const problem = findStartProblem(known, machine);
  if (problem !== undefined) throw problem;
  if (c.req.method === "HEAD") return c.body(null, 200, WATCH_HEADERS);
  const filter = { ...toFilter(keys), isAllowed: tokenCheck(c) };
  return c.env.watches.open(machine, filter, known ?? machine.revision);
});

watches.define({
  method: "post",
  path: "/watches",
  summary: "Streams the changes of many watches over one connection",
  limits: {
    maxBytes: MAX_WATCHES_BYTES + FRAME_BYTES,
    // An object and three fields for each watch, and the list around them.
    maxParts: 4 * MAX_WATCH_COUNT + 3,
  },
  request: {
    body: json(
      z.strictObject({
        watches: z.array(requested).min(1).max(MAX_WATCH_COUNT),
      }),
      "The watches",
    ),
  },
  responses,
}, async (c) => {
  const { watches } = c.req.valid("json");
  await catchUp(c, watches.map(({ from }) => from)).catch((error) => {
    throw withOutcome(error, "notAppended");
  });
  const { machine } = c.get("store");
  const { revision: newest } = machine;
  const accepted: SelectedKeys[] = [];
  const refused: unknown[] = [];
  for (const [at, one] of watches.entries()) {
    const problem = findKeyProblem(one) ?? findStartProblem(one.from, machine);
    if (problem === undefined) {
      accepted.push({ ...toFilter(one), from: one.from ?? newest });
    } else {
      const { code, details, message } = problem;
      refused.push({ watch: at, error: { code, message, ...details } });
    }
  }
  const last = accepted.reduce((low, { from }) => Math.min(low, from), newest);
  const selection = new Selection(accepted);
  const many = { selection, bytes: c.get("body").length };
  const filter = { many, isAllowed: tokenCheck(c) };
  return c.env.watches.open(machine, filter, last, { newest, refused });
});

refuseOtherMethods(watches);

/**
 * Waits for all acknowledged writes, unless this member has already reached
 * every start revision. A start that is still in the future afterwards must
 * come from an earlier cluster at the same address.
 *
 * @throws {RaftError} If this member cannot answer reads, for example because
 *   it is a witness.
 */
async function catchUp(
  c: KvContext,
  starts: readonly (number | null | undefined)[],
): Promise<void> {
  const { revision } = c.get("store").machine;
  const isKnown = starts.every((from) =>
    from !== undefined && (from ?? 0) <= revision
  );
  const consistency = isKnown ? "stale" : "linearizable";
  await ask(c, { type: "lock", name: "any" }, { consistency });
}

function toFilter(
  { key, lock, prefix }: z.infer<typeof selected>,
): Omit<SelectedKeys, "from"> {
  return { key: lock === undefined ? key : lockKey(lock), prefix };
}

function findKeyProblem(keys: z.infer<typeof selected>): Problem | undefined {
  const [issue] = checked.safeParse(keys).error?.issues ?? [];
  if (issue === undefined) return undefined;
  const reason = [...issue.path, issue.message].join(": ");
  return badWatch(
    reason,
    issue.code === "custom" ? issue.params?.code : undefined,
  );
}

function findStartProblem(
  from: number | null | undefined,
  { oldestRevision, revision }: KvMachine,
): Problem | undefined {
  if (from === undefined) return undefined;
  if (from === null || !Number.isSafeInteger(from) || from < 0) {
    return badWatch(`from is ${from}, expected a revision`);
  }
  if (from > revision) return future(revision);
  return from < oldestRevision ? compacted(oldestRevision) : undefined;
}

function badWatch(reason: string, code = "badRequest"): Problem {
  return new Problem(400, code, `Cannot watch: ${reason}`);
}
