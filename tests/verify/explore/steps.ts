/**
 * Converts the steps of a search into actions for real cores.
 *
 * @module
 */
import type { Action } from "./actions.ts";
import {
  FIRST_DELIVERY,
  type LocalStates,
  ROOT,
  stepOf,
} from "./local_states.ts";

/** A step of one member. */
export interface Step {
  readonly place: number;
  /** Number of the step in the graph of the member's states. */
  readonly step: number;
}

/**
 * Returns the actions for the steps of a run. The search simplifies messages.
 * If a step delivers a simplified message that no member has sent, its action
 * delivers an equivalent message that was sent.
 */
export function realActions(
  all: readonly LocalStates[],
  steps: readonly Step[],
): Action[] {
  const states = all.map(() => ROOT);
  const sent = all.map(() => new Set<number>());
  return steps.map(({ place, step }): Action => {
    const locals = all[place];
    const state = states[place] ?? ROOT;
    if (locals === undefined) throw new Error(`Cannot find member ${place}`);
    const real = realStep(locals, state, step, sent[place] ?? new Set());
    states[place] = locals.after(state, real);
    for (const [to, ids] of locals.postOf(state, real).entries()) {
      for (const number of locals.messagesTo(to, ids)) sent[to]?.add(number);
    }
    return {
      id: locals.id,
      input: locals.inputOf(real >> 1),
      disk: real % 2 === 1 ? "stalls" : "works",
    };
  });
}

function realStep(
  locals: LocalStates,
  state: number,
  step: number,
  sent: ReadonlySet<number>,
): number {
  const message = (step >> 1) - FIRST_DELIVERY;
  if (message < 0 || sent.has(message)) return step;
  const after = locals.after(state, step);
  const post = locals.postOf(state, step);
  const alike = [...sent]
    .map((number) => stepOf(FIRST_DELIVERY + number, step % 2 === 1 ? 1 : 0))
    .filter((other) => locals.after(state, other) === after);
  const real = alike.find((other) => locals.postOf(state, other) === post) ??
    alike[0];
  if (real === undefined) {
    throw new Error(
      `Cannot find a sent message that is equivalent to message ${message}`,
    );
  }
  return real;
}
