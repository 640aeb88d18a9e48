/**
 * The work that Balsa and Postgres both do in `postgres.ts`.
 *
 * @module
 */
import type { Page } from "@balsa/raft";
import * as z from "zod";
import { type LoadFigures, measureCalls } from "./load.ts";
import type { Actions } from "./member_process.ts";

export const ACCOUNTS = 10_000;
/** The opening balance of each account, in cents. */
export const FUNDS = 1_000_000;
export const PAGE_ROWS = 20;
const HOT_ACCOUNTS = 10;

export interface Transfer {
  readonly source: number;
  readonly target: number;
  readonly cents: number;
}

/** A transfer in the history. */
export interface Booking extends Transfer {
  readonly id: number;
  readonly at: Date;
}

/** A way to call a database. */
export interface Bank {
  transfer(transfer: Transfer): Promise<unknown>;
  /**
   * Returns the latest transfers from an account, newest first. Each database
   * answers in its own shape, so that neither pays for a conversion.
   */
  page(
    source: number,
  ): Promise<Booking[] | Page<number, Omit<Booking, "id">, string>>;
}

/** The state of a bank, or a change to it. */
export interface Ledger {
  readonly balances: number[];
  transfers: number;
}

export interface BankLoad {
  /** `fill` ends when each of the paged accounts has a full page. */
  readonly work: "fill" | "pages" | "transfers" | "hot transfers";
  readonly callers: number;
  /** The size of Postgres's pool, or the number of Balsa's clients. */
  readonly connections: number;
  readonly pagedAccounts: number;
  readonly seconds: number;
}

const LOAD: z.ZodType<BankLoad> = z.object({
  work: z.enum(["fill", "pages", "transfers", "hot transfers"]),
  callers: z.int(),
  connections: z.int(),
  pagedAccounts: z.int(),
  seconds: z.number(),
});

/** `load` calls the bank, and `acknowledged` returns what all loads changed. */
export function callerActions(
  bankOf: (connections: number, caller: number) => Bank,
): Actions {
  const changes: Ledger = { balances: Array(ACCOUNTS).fill(0), transfers: 0 };
  const transfer = async (bank: Bank, among: number, source = below(among)) => {
    const target = (source + 1 + below(among - 1)) % among;
    const cents = 1 + below(100);
    await bank.transfer({ source, target, cents });
    const { balances } = changes;
    balances[source] = (balances[source] ?? 0) - cents;
    balances[target] = (balances[target] ?? 0) + cents;
    changes.transfers++;
  };
  const load = (input: unknown): Promise<LoadFigures> => {
    const { callers, connections, pagedAccounts, seconds, work } = LOAD
      .parse(input);
    let filled = 0;
    const calls = Array.from({ length: callers }, (_, caller) => {
      const bank = bankOf(connections, caller);
      return {
        "fill": () => transfer(bank, ACCOUNTS, filled++ % pagedAccounts),
        "pages": () => readPage(bank, below(pagedAccounts)),
        "transfers": () => transfer(bank, ACCOUNTS),
        "hot transfers": () => transfer(bank, HOT_ACCOUNTS),
      }[work];
    });
    const count = PAGE_ROWS * pagedAccounts;
    return measureCalls(calls, work === "fill" ? { count } : { seconds });
  };
  return { load, acknowledged: () => changes };
}

async function readPage(bank: Bank, source: number): Promise<void> {
  const page = await bank.page(source);
  let previous = Infinity;
  const isRight = (id: number, row: Omit<Booking, "id">) => {
    const isOlder = id < previous;
    previous = id;
    return isOlder && row.source === source && row.at instanceof Date;
  };
  const isComplete = Array.isArray(page)
    ? page.length === PAGE_ROWS && page.every((row) => isRight(row.id, row))
    : page.entries.length === PAGE_ROWS &&
      page.entries.every(([id, row]) => isRight(id, row));
  if (isComplete) return;
  throw new Error(`Wrong page of account ${source}: ${JSON.stringify(page)}`);
}

function below(limit: number): number {
  return Math.floor(Math.random() * limit);
}
