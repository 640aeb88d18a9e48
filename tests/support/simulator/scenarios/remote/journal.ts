/**
 * The machine of the scenario `remote`. Each effect names the one before it, so
 * the effects of all copies of the group form a tree. A restore starts a branch,
 * and each path from the root is a history.
 *
 * @module
 */
import * as z from "zod/mini";
import { defineMachine, HandlerError } from "../../../../../mod.ts";
import type { SimProcess } from "../../../../../src/simulator/platform/process.ts";
import { withVirtualGlobals } from "../../../../../src/testing/virtual_globals.ts";
import { noop } from "../../../../../src/util/tasks.ts";

export const GROUP_NAME = "journal";

const INPUT = z.object({
  /** Increases with each call. */
  id: z.int(),
  costMs: z.int(),
  resultBytes: z.int(),
  isRefused: z.boolean(),
});
const EFFECT = z.object({
  /** Identifies one execution of the handler. */
  token: z.int(),
  /** The token of the previous effect, or 0. */
  previous: z.int(),
  id: z.int(),
  caller: z.string(),
});

export type JournalInput = z.infer<typeof INPUT>;
export type JournalEffect = z.infer<typeof EFFECT>;

export interface JournalObserver {
  newToken(): number;
  /** Called by each member that applies the effect. */
  applied(effect: JournalEffect): void;
}

function defineJournal(newToken: () => number, spend: (ms: number) => void) {
  return defineMachine({
    state: { last: 0 },
    event: EFFECT,
    commands: {
      append: {
        input: INPUT,
        run(state, { costMs, id, isRefused, resultBytes }, ctx) {
          spend(costMs);
          if (isRefused) throw new HandlerError("refused", `${id}`);
          const token = newToken();
          const caller = `${ctx.caller}`;
          ctx.emit({ token, previous: state.last, id, caller });
          state.last = token;
          return { token, padding: new Uint8Array(resultBytes) };
        },
      },
    },
    queries: { last: (state) => state.last },
  });
}

/** Gives the server and the client the schemas. It never runs. */
export const newJournal = defineJournal(() => 0, noop);

/** Returns a machine whose handlers take their `costMs` on the leader's clocks. */
export function observeJournal(
  process: SimProcess,
  observer: JournalObserver,
): object {
  let spentMs = 0;
  const machine = defineJournal(() => observer.newToken(), (ms) => {
    spentMs += ms;
    process.spendCpuTime(ms);
  })();
  const globals = { wallNow: () => process.wallNow(), now: () => spentMs };
  return withVirtualGlobals(machine, globals, {
    apply(entries) {
      for (const { command } of process.isOver ? [] : entries) {
        for (const event of machine.eventsOf?.(command) ?? []) {
          observer.applied(event as JournalEffect);
        }
      }
      return machine.apply(entries);
    },
  });
}
