/**
 * A member that serves `rpcApp`, the admin app and routes that make local calls.
 * Its arguments are the address for calls and its options. It reports through its
 * standard output, which no attacker can congest.
 *
 * @module
 */
import process from "node:process";
import { isRaftError } from "../../../mod.ts";
import { startMember } from "../../../src/member/mod.ts";
import { rpcApp } from "../../../src/rpc/mod.ts";
import { serveCalls } from "../../support/e2e/rpc.ts";
import { serveNatively } from "../../support/native_server.ts";
import { LookupPool } from "../../support/rpc/lookup_pool.ts";
import { itemsOf, newService, POOLED, type Shape } from "./machine.ts";
import { measureTurns, type Turns } from "./meter.ts";

/** The body of `POST /local/calls`. */
export interface LocalCalls {
  readonly name: string;
  readonly input?: unknown;
  /** Replaces `input` with orders, which would not fit in a request. */
  readonly orders?: { readonly count: number; readonly lines: Shape };
  readonly options?: object;
  readonly callers: number;
  /** The calls of each caller, which follow each other without any I/O. */
  readonly rounds?: number;
}

/** The body of `POST /local/watchers`. */
export interface LocalWatchers {
  readonly count: number;
  readonly after: string;
  /** The event at which they stop. */
  readonly last: string;
}

export interface MemberReport {
  readonly term: number;
  readonly leader: number | null;
  readonly problems: readonly string[];
  /** Since the previous report. */
  readonly turns: Turns;
}

const [address = "", options = ""] = process.argv.slice(2);
const given: { directory: string } = JSON.parse(options);
const member = await startMember({ ...given, machine: newService() });
const methods = { ...member.commands, ...member.queries };

/** Runs the tasks concurrently, and counts their outcomes. */
async function tally(count: number, task: () => Promise<unknown>) {
  const outcomes: Record<string, number> = {};
  await Promise.all(Array.from({ length: count }, async () => {
    const outcome = await task().then(
      () => "ok",
      (error) => isRaftError(error) ? error.code : `${error}`,
    );
    outcomes[outcome] = (outcomes[outcome] ?? 0) + 1;
  }));
  return Response.json(outcomes);
}

function callLocally(calls: LocalCalls): Promise<Response> {
  const { callers, name, options, orders, rounds = 1 } = calls;
  const lines = orders && itemsOf(orders.lines);
  const input = orders === undefined
    ? calls.input
    : Array.from({ length: orders.count }, (_, id) => ({ id, lines }));
  return tally(callers, async () => {
    for (let round = 0; round < rounds; round++) {
      await Reflect.get(methods, name)(input, options);
    }
  });
}

async function watchUntil(last: string, after: string): Promise<void> {
  for await (const { event } of member.watch({ after })) {
    if (event === last) return;
  }
}

const pool = new LookupPool({ size: 4, latencyMs: 25 });

async function lookUp(user: string): Promise<string> {
  await pool.lookUp();
  return user;
}

const app = rpcApp(member, {
  expose: [...Object.keys(methods) as (keyof typeof methods)[], "$watch"],
  authorize({ request }) {
    const user = request.headers.get("user");
    return user === POOLED.user ? lookUp(user) : user;
  },
})
  .get("/local/lookups", (c) => c.json(pool.lookupCount))
  .post("/local/calls", async ({ req }) => callLocally(await req.json()))
  .post("/local/watchers", async ({ req }) => {
    const { after, count, last } = await req.json<LocalWatchers>();
    return tally(count, () => watchUntil(last, after));
  });
await serveNatively(address, app);
await member.ready;

const takeTurns = measureTurns();
await serveCalls((): MemberReport => {
  const { leader, term } = member.status();
  const problems = member.problems().map(({ code }) => code);
  return { leader, term, problems, turns: takeTurns() };
});
// The supervisor is gone.
process.exit(0);
