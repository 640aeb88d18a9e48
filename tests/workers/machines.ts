/** The machines of the tests, for both threads. */
import process from "node:process";
import { defineMachine } from "../../src/machines/define_machine.ts";
import type { StateMachine } from "../../src/contracts/state_machine.ts";
import * as z from "zod";

/**
 * Some commands have an effect: `throw` stops the member, `crash` and `exit` end
 * the thread.
 */
export const machines: {
  readonly journal: () => StateMachine<string, number, void, string[]>;
} = {
  journal: defineMachine({
    command: z.string(),
    initial: { lines: new Array<string>() },
    apply: ({ lines }, line) => {
      if (line === "throw") throw new Error("The journal is full");
      if (line === "crash") {
        setTimeout(() => {
          throw new Error("The thread has crashed");
        }, 0);
      }
      if (line === "exit") setTimeout(() => process.exit(), 0);
      return lines.push(line);
    },
    query: ({ lines }) => lines,
  }),
};
