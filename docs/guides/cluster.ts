// A replicated counter whose members run in one process, without disk and TCP.
import { type DefinedMachine, defineMachine, type GroupOf } from "@balsa/raft";
import { startMember } from "@balsa/raft/member";
import { MemoryNetwork, MemoryStorage } from "@balsa/raft/testing";
import * as z from "zod";

// This type is optional, unless you use `isolatedDeclarations` or publish on JSR.
export const newCounter: () => DefinedMachine<
  { add(n: number): number },
  { total(): number }
> = defineMachine({
  state: { total: 0 },
  commands: { add: { input: z.int(), run: (state, n) => state.total += n } },
  queries: { total: (state) => state.total },
});

export const network: MemoryNetwork = new MemoryNetwork();

/** Starts member 1, 2 or 3. */
export function start(id: number): Promise<GroupOf<typeof newCounter>> {
  return startMember({
    id,
    members: ["host-1:1", "host-2:1", "host-3:1"],
    machine: newCounter(),
    storage: new MemoryStorage(), // in production: directory
    transport: network.transport(), // in production: omit it to use TCP
  });
}
