/**
 * Builds a state machine from named commands and queries.
 *
 * @module
 */
import { expectWatchedCalls } from "../../util/running_call.ts";
import { TableMachine } from "./machine.ts";
import { parseDefinition } from "./releases/release.ts";
import type {
  DefinedMachine,
  MachineDefinition,
  OutputOf,
  SignaturesOf,
  TaskSignatures,
} from "./types.ts";

/**
 * Defines a service's state, the commands that change it and the queries that
 * read it.
 *
 * Each command is a transaction. The leader runs its handler and replicates the
 * writes, so handlers may use the clock and random numbers. A successful call
 * takes effect exactly once, but **its handler may run again after a failover,
 * so it must not do I/O**.
 *
 * Handlers are synchronous, and a call may do the work of reading 50,000 rows.
 * Every member keeps the whole state in memory.
 *
 * See `docs/guides/machines.md`. Before you change the shape of stored data,
 * read `docs/guides/upgrades.md`.
 *
 * @typeParam State The fields and tables. All type parameters are inferred from
 * `definition`.
 * @typeParam Inputs The input schema of each command.
 * @typeParam Commands The commands by name.
 * @typeParam QueryInputs The input schema of each query.
 * @typeParam Queries The queries by name.
 * @typeParam EventSchema The schema of the change feed's events.
 * @typeParam Version The schema version of the state.
 * @typeParam Tasks The tasks by name.
 * @param definition `state` holds the initial values and the
 * {@linkcode Table}s. Each of the `commands` is `{ input, run }`, where `input`
 * is an optional Standard Schema, such as one from Zod.
 * @returns A function that creates a machine. Call it each time you start a
 * member.
 * @throws {TypeError | RangeError} If the definition is invalid, for example if
 * a handler is `async` or an initial value is not plain data.
 *
 * @example Reservations that expire
 * ```ts
 * import { defineMachine, HandlerError, Table } from "@balsa/raft";
 * import { startTestCluster } from "@balsa/raft/testing";
 * import assert from "node:assert/strict";
 * import * as z from "zod";
 *
 * const newHall = defineMachine({
 *   state: {
 *     seats: new Table({
 *       key: z.int(),
 *       row: z.object({ guest: z.string(), since: z.date() }),
 *     }),
 *   },
 *   commands: {
 *     reserve: {
 *       input: z.object({ seat: z.int(), guest: z.string() }),
 *       run(state, { seat, guest }, ctx) {
 *         if (state.seats.has(seat)) throw new HandlerError("taken");
 *         state.seats.set(seat, { guest, since: new Date() });
 *         ctx.after(600_000, "release", seat);
 *       },
 *     },
 *     release: { input: z.int(), run: (state, seat) => state.seats.delete(seat) },
 *   },
 *   queries: { guest: (state, seat: number) => state.seats.get(seat)?.guest },
 * });
 *
 * await using cluster = await startTestCluster(newHall);
 * const member = cluster.member(1);
 * await member.commands.reserve({ seat: 7, guest: "Ada" });
 * assert.equal(await member.queries.guest(7), "Ada");
 * ```
 */
export function defineMachine<
  State extends object,
  Inputs,
  Commands,
  QueryInputs,
  Queries,
  EventSchema = never,
  Version extends number = 1,
  const Tasks = unknown,
>(
  definition: MachineDefinition<
    State,
    Inputs,
    Commands,
    QueryInputs,
    Queries,
    EventSchema,
    Version,
    Tasks
  >,
): () => DefinedMachine<
  SignaturesOf<Commands>,
  SignaturesOf<Queries>,
  OutputOf<EventSchema>,
  State,
  TaskSignatures<Tasks, Inputs>
> {
  const release = parseDefinition(definition);
  expectWatchedCalls();
  // The machine checks its values at run time, with the definition's schemas.
  return () => new TableMachine(release) as never;
}
