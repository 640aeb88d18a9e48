/**
 * Builds a state machine from named commands and queries.
 *
 * @module
 */
import { TableMachine } from "./machine.ts";
import { parseDefinition } from "./release.ts";
import type {
  DefinedMachine,
  MachineDefinition,
  OutputOf,
  SignaturesOf,
} from "./types.ts";

/**
 * Defines the state of a service, with its commands and queries. Returns a
 * function that creates such machines, one for each start of a member.
 *
 * The leader runs a command's handler and replicates what it wrote. The other
 * members store those bytes and run none of your code, so handlers need not be
 * deterministic, and a release with new commands, changed handlers or new
 * fields needs only a rolling restart. A handler may run again after a
 * failover, so it must not do I/O. Snapshots and state checks do not block a
 * member, whatever the size of the state.
 *
 * @throws {TypeError | RangeError} If a part of the definition is wrong, for
 * example an `async` handler, or an initial value that is not plain data.
 *
 * @example Reservations that expire
 * ```ts
 * import { defineMachine, HandlerError, Table } from "@balsa/raft";
 * import { startMember } from "@balsa/raft/member";
 * import { MemoryNetwork, MemoryStorage } from "@balsa/raft/testing";
 * import { assertEquals } from "@std/assert";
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
 * const member = await startMember({
 *   id: 1,
 *   members: ["host-1:1"],
 *   machine: newHall(),
 *   storage: new MemoryStorage(),
 *   transport: new MemoryNetwork().transport(),
 * });
 * await member.commands.reserve({ seat: 7, guest: "Ada" });
 * assertEquals(await member.queries.guest(7), "Ada");
 * await member.stop();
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
>(
  definition: MachineDefinition<
    State,
    Inputs,
    Commands,
    QueryInputs,
    Queries,
    EventSchema,
    Version
  >,
): () => DefinedMachine<
  SignaturesOf<Commands>,
  SignaturesOf<Queries>,
  OutputOf<EventSchema>,
  State
> {
  const release = parseDefinition(definition);
  // The machine checks its values at run time, with the definition's schemas.
  return () => new TableMachine(release) as never;
}
