// A replicated counter whose members run in one process, without disk and TCP.
import type { RaftGroup, StateMachine } from "@balsa/raft";
import { defineMachine } from "@balsa/raft";
import { startMember } from "@balsa/raft/member";
import { MemoryNetwork, MemoryStorage } from "@balsa/raft/testing";
import * as z from "zod";

export const newCounter: () => StateMachine<number, number, void, number> =
  defineMachine({
    command: z.int(),
    initial: { total: 0 },
    apply: (state, add) => state.total += add,
    query: (state) => state.total,
  });

export const network: MemoryNetwork = new MemoryNetwork();

/** Starts member 1, 2 or 3. */
export function start(
  id: number,
): Promise<RaftGroup<number, number, void, number>> {
  return startMember({
    id,
    members: ["host-1:1", "host-2:1", "host-3:1"],
    machine: newCounter(),
    storage: new MemoryStorage(), // in production: directory
    transport: network.transport(), // in production: omit it to use TCP
  });
}
