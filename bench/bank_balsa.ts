/**
 * The bank as a machine. `bank_postgres.ts` is the counterpart.
 *
 * @module
 */
import { defineMachine, Table } from "@balsa/raft";
import { connect } from "@balsa/raft/client";
import { startMember } from "@balsa/raft/member";
import { rpcApp } from "@balsa/raft/rpc";
import { serve } from "@hono/node-server";
import * as z from "zod";
import {
  ACCOUNTS,
  type Bank,
  callerActions,
  FUNDS,
  PAGE_ROWS,
} from "./bank.ts";
import type { Actions, Place, Served } from "./member_process.ts";

const Transfer = z.object({
  source: z.int(),
  target: z.int(),
  cents: z.int().positive(),
});

const newBank = defineMachine({
  state: {
    accounts: new Table({ key: z.int(), row: z.object({ cents: z.int() }) }),
    history: new Table({
      key: z.int(),
      row: Transfer.extend({ at: z.date() }),
      indexes: { bySource: { on: ["source"] } },
    }),
  },
  commands: {
    open: {
      input: z.int(),
      run: ({ accounts }, id) => void accounts.set(id, { cents: FUNDS }),
    },
    transfer: {
      input: Transfer,
      run({ accounts, history }, { cents, source, target }, { id }) {
        const [from, to] = [accounts.get(source), accounts.get(target)];
        if (!from || !to) throw new Error("No such account");
        if (from.cents < cents) throw new Error("Insufficient funds");
        from.cents -= cents;
        to.cents += cents;
        history.set(id, { source, target, cents, at: new Date() });
        return id;
      },
    },
  },
  queries: {
    page: {
      input: z.int(),
      run: ({ history }, source) =>
        history.index("bySource")
          .page({ prefix: [source], reverse: true, limit: PAGE_ROWS }),
    },
    balance: {
      input: z.int(),
      run: (state, id) => state.accounts.get(id)?.cents,
    },
    transfers: (state) => state.history.size,
  },
});

/** Starts a member that serves the bank, and can also call it itself. */
export async function startBankMember(place: Place): Promise<Served> {
  const member = await startMember({
    ...place,
    tcp: { insecure: true },
    machine: newBank(),
    log: false,
  });
  const { fetch } = rpcApp(member, {
    expose: ["transfer", "page"],
    authorize: () => "teller",
  });
  const port = await new Promise((resolve) =>
    serve({ fetch, hostname: "127.0.0.1", port: 0 }, (it) => resolve(it.port))
  );
  const { commands: { open, transfer }, queries } = member;
  const own = { consistency: "stale" } as const;
  const actions: Actions = {
    ...callerActions(() => ({ transfer, page: queries.page })),
    url: () => `http://127.0.0.1:${port}`,
    open: () => mapAccounts(open),
    ledger: async () => ({
      // A linearizable read waits until this member has applied every transfer.
      transfers: await queries.transfers(),
      balances: await mapAccounts((id) => queries.balance(id, own)),
    }),
  };
  return { member, actions };
}

/** Returns the actions of a process that calls the members through `connect`. */
export function balsaClient(urls: string[]): Actions {
  const clients: Bank[] = [];
  const open = (): Bank => {
    const { commands, queries } = connect<typeof newBank>(urls);
    return { transfer: commands.transfer, page: queries.page };
  };
  return callerActions((count, caller) => clients[caller % count] ??= open());
}

async function mapAccounts<T>(call: (id: number) => Promise<T>): Promise<T[]> {
  const results: T[] = [];
  while (results.length < ACCOUNTS) {
    const length = Math.min(200, ACCOUNTS - results.length);
    const calls = Array.from({ length }, (_, at) => call(results.length + at));
    results.push(...await Promise.all(calls));
  }
  return results;
}
