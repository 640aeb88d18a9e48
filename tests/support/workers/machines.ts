/** The machines of the tests, for both threads. */
import process from "node:process";
import type {
  CommittedCommand,
  ExtendedMachine,
} from "../../../src/contracts/state_machine.ts";
import { Journal } from "../host/machines.ts";

/** The commands `crash` and `exit` end the thread, and `throw` stops the member. */
class FatalJournal extends Journal {
  override apply(entries: readonly CommittedCommand<string>[]) {
    for (const { command } of entries) {
      if (command === "crash") {
        setTimeout(() => {
          throw new Error("The thread has crashed");
        }, 0);
      }
      if (command === "exit") setTimeout(() => process.exit(), 0);
    }
    return super.apply(entries);
  }
}

export const machines: {
  readonly journal: () => ExtendedMachine<string, number, null, string[]>;
} = { journal: () => new FatalJournal() };
