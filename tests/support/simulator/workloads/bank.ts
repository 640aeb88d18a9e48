/**
 * The built-in machine from `defineMachine`: a bank in three releases. The second
 * one adds a command and a field, and changes a handler. The third one has a new
 * version, which counts all money in cents, and changes the shape of a field. The
 * last release of a run also adds a field whose initial value differs on each member.
 * `cards.ts` has its indexes, and `payouts.ts` its tasks.
 *
 * @module
 */
import * as z from "zod/mini";
import {
  HandlerError,
  type NamedCall,
} from "../../../../src/contracts/named_calls.ts";
import { defineMachine } from "../../../../src/machines/define/define_machine.ts";
import { Table } from "../../../../src/machines/define/state/table.ts";
import type {
  CommandContext,
  Migration,
  ReadonlyState,
} from "../../../../src/machines/define/types.ts";
import type { MarkCounter } from "../../../../src/simulator/base/marks.ts";
import type { SimRandom } from "../../../../src/simulator/base/prng.ts";
import type {
  AnyMachine,
  AnyWorkload,
  Operation,
} from "../../../../src/simulator/base/workload.ts";
import type { Simulation } from "../../../../src/simulator/simulation.ts";
import type { SimGroup } from "../../../../src/simulator/world/group.ts";
import type { BankMark, RemoteMark } from "../marks.ts";
import { type AuditParts, EffectAudit, type LoggedEffect } from "./audit.ts";
import { CardAudit, CardHistory } from "./card_checks.ts";
import {
  ACCOUNT_COUNT,
  CARD_EDIT,
  CARD_MIGRATION,
  CARD_QUERIES,
  CENTS,
  declareCards,
  editCards,
} from "./cards.ts";
import { type OnTimer, outlastHarmfulTimer } from "./harmful_timer.ts";
import { startLiveReaders } from "./live_readers.ts";
import { payOut, recall, RECEIPT, sent, TASKS } from "./payouts.ts";
import { startRemoteClient } from "./remote_client.ts";
import { startRepairs } from "./repairs.ts";
import { TaskChecks } from "./task_checks.ts";
import { TaskWorkers } from "./task_workers.ts";

/** The least `maxEntryBytes` for the bank. Only its longest notes exceed it. */
export const BANK_ENTRY_BYTES = 1_500;

const OPENING_BALANCE = 1_000;
/** With more rows than this, a booking replaces the rows of its account by one. */
const MAX_LEDGER_ROWS = 12;
const MAX_NOTES = 60;
const INTEREST_MS = 3_000;
/** Low enough for a busy run to reach both limits. */
const IDEMPOTENCY = { retentionMs: 6_000, maxBytes: 5_000 };

/** Money that has left an account, and returns unless it is captured in time. */
interface Hold {
  readonly account: number;
  readonly amount: number;
  readonly timer: string;
  readonly since: number;
  readonly until: Date;
}

const STATE = {
  /** The difference to the opening balance. */
  accounts: new Table<number, { change: number }>(),
  /** Every change of an account, by account, `ctx.id` and position in the call. */
  ledger: new Table<[number, number, number], number>(),
  holds: new Table<string, Hold>(),
  /** Filler rows that produce effects with many writes. */
  notes: new Table<number, number>(),
  payouts: new Table<number, string>(),
  fees: 0,
  /** The stored amount that stands for 1 in a command. */
  unit: 1,
  paysInterest: false,
  holdCounts: { placed: 0 } as { placed: number; expired?: number },
  /** `ctx.id` of the last successful command. */
  lastId: 0,
  /** The first contradiction that a handler has seen. */
  problem: "",
};

type Bank = typeof STATE;
type Context = CommandContext<
  Record<string, z.ZodMiniUnknown>,
  { type: string; at: Date }
>;

const TO_CENTS: Migration<Bank> = {
  accounts: ({ change }) => ({ change: change * CENTS }),
  ledger: (amount) => amount * CENTS,
  holds: (hold) => ({ ...hold, amount: hold.amount * CENTS }),
  notes: null,
  ...CARD_MIGRATION,
  $fields: (fields) => ({
    ...fields,
    fees: fields.fees * CENTS,
    unit: CENTS,
    holdCounts: { ...fields.holdCounts, expired: 0 },
  }),
};

const NEW_HOLD_COUNTS = { placed: 0, expired: 0 };

const ACCOUNT = z.int().check(z.minimum(0), z.lt(ACCOUNT_COUNT));
const AMOUNT = z.int().check(z.minimum(1));

/** Mistakes in a release of version 1 or 2, which follows the second one. */
export const FAULTS = ["migration", "rename", "schema", "field"] as const;
type Fault = typeof FAULTS[number];
/** The only row that a faulty release fails for. Accounts are never deleted. */
const BAD_ACCOUNT = 1;

function defineFaulty(fault: Fault): () => AnyMachine {
  const { accounts, ...rest } = STATE;
  const key = z.int().check(z.refine((id) => id !== BAD_ACCOUNT));
  const tables = {
    migration: { accounts },
    rename: { balances: accounts },
    schema: { accounts: new Table({ key, row: z.unknown() }) },
    field: { accounts, holdCounts: NEW_HOLD_COUNTS },
  };
  const migration: Migration = {
    accounts: (row, id) => ({ ...row, id: key.parse(id) }),
  };
  return defineMachine({
    state: {
      ...rest,
      ...declareCards(2),
      ...tables[fault],
      auditCount: 0,
    } as unknown as Bank,
    event: z.object({ type: z.string(), at: z.date() }),
    commands: commandsOf(2),
    tasks: TASKS,
    queries: {
      ...CARD_QUERIES,
      balance: () => 0,
      statement: () => [],
      salt: () => null,
    },
    ...(fault === "migration" &&
      { version: 2, migrations: { 2: migration } }) as object,
  });
}

/** Returns the workload. Releases after the third one are equal to it. */
export function bankWorkload(releaseCount: number, fault?: Fault): AnyWorkload {
  return {
    releaseCount,
    idempotency: IDEMPOTENCY,
    machine(_, owner) {
      const { id = 0, release = 1 } = owner ?? {};
      return fault && release > releaseCount
        ? defineFaulty(fault)()
        : defineBank(release, release >= releaseCount && { salt: id })();
    },
    next: (random) => drawOperation(random, releaseCount),
    invariant: (state) => checkBank(state as ReadonlyState<Bank>),
  };
}

/** Adds the faults and checks that need to know the bank. */
export function setUpBank(
  world: Simulation,
  marks: MarkCounter<BankMark | RemoteMark>,
  fault?: Fault,
): void {
  const onTimers = new Map<SimGroup, OnTimer>();
  const unverified: AuditParts["unverified"] = new WeakMap();
  const exposesFault = fault &&
    ((state: unknown) => (state as Bank).accounts.has(BAD_ACCOUNT));
  const histories = world.groups.map(() => new CardHistory(marks));
  const remoteReaders = startRemoteClient(world, marks, histories);
  world.lateFault = async (random) => {
    for (const reader of remoteReaders) await reader.awaitCurrent(world);
    // An open stream would keep its host from hibernating.
    for (const reader of remoteReaders) reader.stop();
    await outlastHarmfulTimer(world, random, onTimers);
  };
  for (const group of world.groups) {
    const history = histories[group.group - 1] as CardHistory;
    const tasks = new TaskChecks(marks);
    startLiveReaders(world, { group, history, marks });
    const workers = new TaskWorkers(group, tasks, marks);
    world.finalChecks.push(() => workers.finish(world));
    startRepairs(group, {
      spareTable: "notes",
      spareTimers: ["note", "notify"],
    });
    let lastIndex = 0;
    const onEffect = (effect: LoggedEffect) => {
      if (effect.index <= lastIndex) return;
      lastIndex = effect.index;
      history.record(effect);
      tasks.record(effect);
    };
    group.listen({
      installed(member, handlers) {
        const onTimer = (id: unknown) => onTimers.get(group)?.(id, member);
        const cardAudit = new CardAudit(handlers, marks);
        handlers.audit = new EffectAudit(handlers, {
          checkState: (writes) => cardAudit.check(writes),
          exposesFault,
          onEffect,
          onTimer,
          unverified,
        });
      },
    });
  }
}

function defineBank(release: number, added: object | false): () => AnyMachine {
  const commands = commandsOf(release);
  const { audit: _, ...firstCommands } = commands;
  return defineMachine({
    state: {
      ...STATE,
      ...declareCards(release),
      unit: release < 3 ? 1 : CENTS,
      ...release > 1 && { auditCount: 0 },
      ...release > 2 && { holdCounts: NEW_HOLD_COUNTS },
      ...added,
    },
    event: z.object({ type: z.string(), at: z.date() }),
    idempotency: IDEMPOTENCY,
    commands: release > 1 ? commands : firstCommands,
    tasks: TASKS,
    queries: {
      ...CARD_QUERIES,
      balance: { input: ACCOUNT, run: balanceOf },
      salt: (state) => Reflect.get(state, "salt"),
      statement: {
        input: ACCOUNT,
        run: (state, account) => [
          Date.now(),
          state.ledger.page({ prefix: [account], reverse: true, limit: 3 }),
        ],
      },
    },
    ...release > 2 && { version: 2, migrations: { 2: TO_CENTS } },
  });
}

/** Gives a handler its types outside of `defineMachine`, and checks its id. */
function command<Input>(
  input: z.ZodMiniType<Input>,
  run: (
    state: Bank & { auditCount?: number },
    input: Input,
    ctx: Context,
  ) => unknown,
) {
  const checked: typeof run = (state, input, ctx) => {
    if (ctx.id <= state.lastId) {
      state.problem ||= `Id ${ctx.id} follows ${state.lastId}`;
    }
    state.lastId = ctx.id;
    return run(state, input, ctx);
  };
  return { input, run: checked };
}

function commandsOf(release: number) {
  const transfer = z.object({ from: ACCOUNT, to: ACCOUNT, amount: AMOUNT });
  return {
    ...HOLD_COMMANDS,
    editCards: command(
      CARD_EDIT,
      (state, edit, { id }) => editCards(release, state, edit, id),
    ),
    payOut: command(z.int(), payOut),
    recall: command(z.boolean(), recall),
    sent: command(RECEIPT, sent),
    transfer: command(transfer, (state, { amount, from, to }, ctx) => {
      const fee = Math.floor(Math.random() * 3 * release) * state.unit;
      book(state, to, amount * state.unit, ctx);
      state.fees += fee;
      ctx.emit({ type: "transferred", at: new Date() });
      if (Math.random() < 0.1) throw new Error("The line is down");
      return book(state, from, -amount * state.unit - fee, ctx);
    }),
    note: command(z.object({ count: z.int() }), ({ notes }, { count }, ctx) => {
      const [last = 0] = notes.last() ?? [];
      for (let at = 1; at <= count; at++) notes.set(last + at, ctx.id);
      if (count % 2 === 1) ctx.after(5_000, "note", { count: 0 });
      return notes.deleteRange({ to: last + count - MAX_NOTES });
    }),
    payInterest: command(z.boolean(), (state, isTimer, ctx) => {
      if (state.paysInterest && !isTimer) return;
      state.paysInterest = true;
      book(state, Math.floor(Math.random() * ACCOUNT_COUNT), state.unit, ctx);
      state.fees -= state.unit;
      ctx.after(INTEREST_MS, "payInterest", true);
    }),
    // After a rollback, its timers wait for a leader that knows the command.
    audit: command(z.int(), (state, rounds, ctx) => {
      if (rounds > 1) ctx.after(1_000, "audit", rounds - 1);
      return state.auditCount = (state.auditCount ?? 0) + 1;
    }),
  };
}

const HOLD = z.object({ account: ACCOUNT, amount: AMOUNT, ms: z.int() });

const HOLD_COMMANDS = {
  hold: command(HOLD, (state, { account, ms, ...input }, ctx) => {
    const id = crypto.randomUUID().slice(0, 13);
    const amount = input.amount * state.unit;
    const timer = ctx.after(ms, "expire", id);
    const since = Date.now();
    const until = new Date(since + ms);
    state.holds.set(id, { account, amount, timer, since, until });
    state.holdCounts.placed++;
    return book(state, account, -amount, ctx);
  }),
  capture: command(z.object({ to: ACCOUNT }), (state, { to }, ctx) => {
    const [id, hold] = state.holds.first() ?? [];
    if (id === undefined || hold === undefined) throw new HandlerError("none");
    if (!ctx.cancel(hold.timer)) {
      state.problem ||= `Hold ${id} has lost its timer`;
    }
    state.holds.delete(id);
    return book(state, to, hold.amount, ctx);
  }),
  expire: command(z.string(), (state, id, ctx) => {
    const hold = state.holds.get(id);
    if (hold === undefined) {
      return state.problem ||= `Hold ${id} has ended twice`;
    }
    // A clock that is far behind the start of a timer counts its delay anew.
    if (hold.until > new Date() && hold.since <= Date.now() + 10_000) {
      state.problem ||= `Hold ${id} has expired early`;
    }
    state.holds.delete(id);
    if (state.unit === CENTS) Object(state.holdCounts).expired++;
    ctx.emit({ type: "expired", at: hold.until });
    // The timer is retried.
    if (Math.random() < 0.2) throw new Error("The line is down");
    return book(state, hold.account, hold.amount, ctx);
  }),
};

/** Changes an account, and returns its balance. */
function book(state: Bank, id: number, amount: number, ctx: Context): number {
  const { accounts, ledger } = state;
  const account = accounts.get(id);
  // Both ways to write a row.
  if (account === undefined) accounts.set(id, { change: amount });
  else account.change += amount;
  const own = { prefix: [id] } as const;
  const [[, lastId, lastPart] = [id, 0, 0]] = ledger.last(own) ?? [];
  const part = lastId === ctx.id ? lastPart + 1 : 0;
  ledger.set([id, ctx.id, part], amount);
  if (ledger.size > MAX_LEDGER_ROWS) {
    const total = sum(ledger.values(own));
    ledger.deleteRange(own);
    ledger.set([id, ctx.id, part], total);
  }
  const balance = balanceOf(state, id);
  if (balance >= 0) return balance;
  throw new HandlerError("insufficient", `${-balance} are missing`);
}

function balanceOf(state: ReadonlyState<Bank>, account: number): number {
  const { change = 0 } = state.accounts.get(account) ?? {};
  return OPENING_BALANCE * state.unit + change;
}

function checkBank(state: ReadonlyState<Bank>): void {
  if (state.problem !== "") throw new Error(state.problem);
  if (state.unit === CENTS && !Number.isInteger(state.holdCounts.expired)) {
    throw new Error("The field holdCounts has not been migrated");
  }
  let total = state.fees;
  for (const { amount } of state.holds.values()) total += amount;
  for (const [id, { change }] of state.accounts) {
    total += change;
    const booked = sum(state.ledger.values({ prefix: [id] }));
    if (booked === change) continue;
    throw new Error(`Account ${id} has changed by ${change}, not by ${booked}`);
  }
  if (total !== 0) throw new Error(`The money has changed by ${total}`);
}

function sum(amounts: Iterable<number>): number {
  return [...amounts].reduce((total, amount) => total + amount, 0);
}

function drawOperation(
  random: SimRandom,
  releaseCount: number,
): Operation<NamedCall, NamedCall> {
  const account = random.below(ACCOUNT_COUNT);
  if (random.chance(0.25)) {
    const name = random.pick(["balance", "statement"]);
    return { type: "query", query: { name, input: account } };
  }
  const to = random.below(ACCOUNT_COUNT);
  // The schema refuses 0.
  const amount = random.chance(0.02) ? 0 : random.between(1, 600);
  const ms = random.pick([0, 200, 2_000, 20_000]);
  const transfer = ["transfer", { from: account, to, amount }] as const;
  const edit = { count: random.between(1, 6), isCareful: random.chance(0.5) };
  const [name, input] = random.pick<readonly [string, unknown]>([
    transfer,
    transfer,
    transfer,
    ["hold", { account, amount, ms }],
    ["hold", { account, amount, ms }],
    ["capture", { to }],
    ["editCards", edit],
    ["editCards", edit],
    random.chance(0.7)
      ? ["payOut", random.pick([0, 0, 1_000])]
      : ["recall", true],
    ["note", { count: random.between(1, 80) }],
    random.chance(0.05) ? ["payInterest", false] : transfer,
    releaseCount > 1 ? ["audit", random.between(1, 3)] : transfer,
  ]);
  const caller = account === 0 ? undefined : `owner ${account}`;
  return { type: "command", command: { name, input, caller } };
}
