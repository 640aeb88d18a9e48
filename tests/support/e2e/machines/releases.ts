// @ts-check
/**
 * The releases of a small bank, and the other programs of `service.ts`.
 *
 * @module
 */
import * as z from "zod";
import {
  defineMachine,
  HandlerError,
  type RaftGroup,
  type ReadonlyState,
  Table,
} from "../../../../mod.ts";
import {
  type ServerMemberOptions,
  startMember,
} from "../../../../src/member/mod.ts";
import type { Booking, Commands, Order, Queries, Release } from "./protocol.ts";
import { newQueue } from "./queue.ts";

/** A member of any release. */
export interface Member
  extends RaftGroup<never, unknown, never, unknown, unknown> {
  readonly commands: Partial<Commands>;
  readonly queries: Partial<Queries>;
}

type Options = Omit<
  ServerMemberOptions<unknown, unknown, unknown, unknown>,
  "machine"
>;
type Place = { readonly id: number };

const ORDER = z.object({ ref: z.string(), amount: z.int() });

const state = {
  bookings: new Table<number, Omit<Booking, "id">>(),
  total: 0,
  limit: 100,
};
type State = typeof state;

function book(state: State, order: Order, by: Release, { id }: Place) {
  state.bookings.set(id, { ...order, by });
  state.total += order.amount;
  return { id, ...order, by };
}

/** The commands that all releases of version 1 have. */
function commandsOf(release: Release) {
  return {
    pay: {
      input: ORDER,
      run: (state: State, order: Order, ctx: Place) =>
        book(state, order, release, ctx),
    },
    gamble: {
      input: ORDER,
      run(state: State, { ref }: Order, ctx: Place) {
        const amount = Date.now() % 1_000 + Math.floor(Math.random() * 1_000);
        const booking = book(state, { ref, amount }, release, ctx);
        if (Math.random() < 0.2) throw new HandlerError("unlucky");
        if (Math.random() < 0.2) throw new TypeError("A bug");
        return booking;
      },
    },
    fill: {
      input: z.int(),
      run(state: State, count: number) {
        // The keys are negative, so that they differ from the ids of commands.
        const end = -state.bookings.size - count;
        for (let id = end + count - 1; id >= end; id--) {
          book(state, { ref: `row ${id}`, amount: 1 }, release, { id });
        }
      },
    },
    touch: { run() {} },
  };
}

const queries = {
  ledger: ({ bookings }: ReadonlyState<State>) =>
    [...bookings].map(([id, booking]) => ({ id, ...booking })),
  summary: ({ bookings, limit, total }: ReadonlyState<State>) => (
    { count: bookings.size, limit, total }
  ),
};

function first() {
  const commands = commandsOf("first");
  return defineMachine({ state, commands, queries })();
}

/** Adds a command whose input has the same shape as that of `pay`. */
function refunding() {
  return defineMachine({
    state,
    commands: {
      ...commandsOf("refunding"),
      refund: {
        input: ORDER,
        run: (state, { amount, ref }, ctx) =>
          book(state, { ref, amount: -amount }, "refunding", ctx),
      },
    },
    queries,
  })();
}

/** Adds a field, and changes the default of another one. */
function counting() {
  return defineMachine({
    state: { ...state, limit: 500, payCount: 0 },
    commands: {
      ...commandsOf("counting"),
      pay: {
        input: ORDER,
        run(state, order, ctx) {
          state.payCount++;
          return book(state, order, "counting", ctx);
        },
      },
    },
    queries: {
      ledger: queries.ledger,
      summary: (state) => (
        { ...queries.summary(state), payCount: state.payCount }
      ),
    },
  })();
}

/** Stores cents. A row or field that was migrated twice, or never, would show. */
function inCents(by: "migrating" | "migrated") {
  return defineMachine({
    state: {
      bookings: new Table<number, { ref: string; cents: number; by: string }>(),
      totalCents: 0,
      limit: 100,
    },
    commands: {
      pay: {
        input: ORDER,
        run(state, { amount, ref }, { id }) {
          state.bookings.set(id, { ref, cents: 100 * amount, by });
          state.totalCents += 100 * amount;
          return { id, ref, amount, by };
        },
      },
      touch: { run() {} },
    },
    queries: {
      ledger: ({ bookings }) =>
        [...bookings].map(([id, { cents, ...rest }]) => (
          { id, amount: cents / 100, ...rest }
        )),
      summary: ({ bookings, limit, totalCents }) => (
        { count: bookings.size, limit, total: totalCents / 100 }
      ),
    },
    version: 2,
    migrations: by === "migrated" ? {} : {
      2: {
        bookings: ({ amount, ...row }) => ({ ...row, cents: 100 * amount }),
        $fields: ({ total, ...rest }) => ({ ...rest, totalCents: 100 * total }),
      },
    },
  })();
}

/** Starts a member with the machine of a release. */
export function startRelease(
  release: Release,
  options: Options,
): Promise<Member> {
  switch (release) {
    case "first":
      return startMember({ ...options, machine: first() });
    case "refunding":
      return startMember({ ...options, machine: refunding() });
    case "counting":
      return startMember({ ...options, machine: counting() });
    case "migrating":
    case "migrated":
      return startMember({ ...options, machine: inCents(release) });
    case "queue":
      return startMember({ ...options, machine: newQueue() });
  }
}
