/** Helpers for the tests of the key-value machine. */
import { KvMachine, type KvOptions } from "../../../../src/machines/kv/mod.ts";

/** Creates a machine that has applied its own limits, as its leader would. */
export function machineWith(options: KvOptions): KvMachine {
  const machine = new KvMachine(options);
  const { commands = [] } = machine.dueCommands(0, 1) ?? {};
  machine.apply(commands.map((command) => ({ index: 0, term: 1, command })));
  return machine;
}
