/**
 * Searches all states that a group can reach within the bounds. States with a
 * lower rank come first, see `RANK_OF_USE`.
 *
 * @module
 */
import type { Action } from "./actions.ts";
import type { Scenario } from "./bounds.ts";
import { isAffordable, mayStall, usedInAll } from "./budget.ts";
import { Cover } from "./cover.ts";
import { checkAll, type Facts } from "./checks.ts";
import {
  BROKEN,
  FIRST_DELIVERY,
  type LocalState,
  LocalStates,
  newShared,
  type Post,
  ROOT,
  stepOf,
} from "./local_states.ts";
import { EMPTY_SET, type Mailbox } from "./mailbox.ts";
import type { Hooks } from "./member.ts";
import { RankQueue } from "./queue.ts";
import { RowSet } from "./state_set.ts";
import { realActions, type Step } from "./steps.ts";
import { Symmetry } from "./symmetry.ts";
import { Violation } from "./violation.ts";

/** Limits for the duration of a search. */
export interface SearchLimits {
  readonly maxStates: number;
  /** Returns true if the search must stop. Called from time to time. */
  readonly isOver?: (() => boolean) | undefined;
  /** Called at the end with the states of all members. */
  readonly onEnd?: ((locals: readonly LocalStates[]) => void) | undefined;
}

/** Result of a search. */
export interface SearchResult {
  /**
   * Number of states found, without those that another state covers (see
   * `cover.ts`). States that differ only in the names of the members count as
   * one state.
   */
  readonly states: number;
  /** Number of combinations of member states, without messages. */
  readonly cores: number;
  /** Number of steps that changed a state. */
  readonly transitions: number;
  /** Largest number of steps from the start to a state. */
  readonly depth: number;
  /** Number of different states of single members. */
  readonly localStates: number;
  /** Number of different messages. */
  readonly messages: number;
  /** Whether the search has visited all reachable states. */
  readonly complete: boolean;
  readonly violation: FoundViolation | undefined;
}

/** A violated property, with the actions that lead to the violation. */
export interface FoundViolation {
  readonly message: string;
  /** The actions from the start to the violation. */
  readonly actions: readonly Action[];
}

/** Number of states between two checks of the limits. */
const CHECK_EVERY = 256;
/**
 * The search continues from the state with the lowest rank. `RANK_OF_USE` is
 * added to the rank for each proposal, membership change, heartbeat round, crash
 * and stall on the way to that state.
 */
const RANK_OF_USE = 100_000;

/** Searches all states of a scenario. */
export function explore(
  scenario: Scenario,
  limits: SearchLimits,
  hooks: Hooks = {},
): SearchResult {
  const search = new Search(scenario, hooks);
  const result = search.run(limits);
  limits.onEnd?.(search.locals);
  return result;
}

/**
 * A search. A state is an array of numbers, in this order:
 *
 * - for each member, the index of its local state in `locals`
 * - for each member, the id of the set of messages in flight to it
 * - the packed counts of `budget.ts`
 */
class Search {
  readonly #scenario: Scenario;
  readonly #width: number;
  readonly locals: readonly LocalStates[];
  readonly #mailboxes: readonly Mailbox[];
  readonly #symmetry: Symmetry;
  readonly #states: Cover;
  /** Combinations of `Facts` ids that were already checked. */
  readonly #checked: RowSet;
  readonly #queue: RankQueue = new RankQueue();
  #transitions = 0;
  // Scratch arrays, reused for every state.
  /** The current state. */
  readonly #state: Uint32Array;
  /** The successor of the current state. */
  readonly #next: Uint32Array;
  /** The canonical form of the successor. */
  readonly #canonical: Uint32Array;
  /** For each member, the id of its `Facts` in the successor. */
  readonly #ids: Uint32Array;

  constructor(scenario: Scenario, hooks: Hooks) {
    const shared = newShared(scenario, hooks);
    const width = scenario.ids.length;
    this.#scenario = scenario;
    this.#width = width;
    this.locals = scenario.ids.map((_, i) => new LocalStates(i, shared));
    this.#mailboxes = shared.mailboxes;
    this.#symmetry = new Symmetry(scenario, this.locals, this.#mailboxes);
    this.#states = new Cover(this.#mailboxes);
    this.#checked = new RowSet(width);
    this.#state = new Uint32Array(2 * width + 1);
    this.#next = new Uint32Array(2 * width + 1);
    this.#canonical = new Uint32Array(2 * width + 1);
    this.#ids = new Uint32Array(width);
  }

  run(limits: SearchLimits): SearchResult {
    this.#states.add(this.#state, 0);
    this.#queue.push(0, 0);
    let looks = 0;
    for (;;) {
      const index = this.#queue.pop();
      if (index === undefined) return this.#result({ complete: true });
      if (this.#states.isCovered(index)) continue;
      const isOver = this.#states.size >= limits.maxStates ||
        looks++ % CHECK_EVERY === 0 && limits.isOver?.() === true;
      if (isOver) return this.#result({ complete: false });
      const violation = this.#expand(index);
      if (violation !== undefined) {
        return this.#result({ complete: false, violation });
      }
    }
  }

  #result(
    outcome: { complete: boolean; violation?: FoundViolation },
  ): SearchResult {
    return {
      states: this.#states.size - this.#states.covered,
      cores: this.#states.coreCount,
      transitions: this.#transitions,
      depth: this.#states.depth,
      localStates: this.locals.reduce((sum, { size }) => sum + size, 0),
      messages: this.#mailboxes.reduce((sum, { size }) => sum + size, 0),
      complete: outcome.complete,
      violation: outcome.violation,
    };
  }

  /** Follows all steps from a known state. */
  #expand(index: number): FoundViolation | undefined {
    this.#states.read(index, this.#state);
    let fault: string | undefined;
    this.#forEachStep((place, step) => {
      fault = this.#follow(index, place, step);
      return fault !== undefined;
    });
    return fault === undefined
      ? undefined
      : { message: fault, actions: this.#trace(index) };
  }

  /**
   * Calls `visit` for every possible step in the current state, until it
   * returns true.
   */
  #forEachStep(visit: (place: number, step: number) => boolean): void {
    const { bounds } = this.#scenario;
    const used = this.#state[2 * this.#width] ?? 0;
    const maySomeStall = mayStall(used, bounds);
    for (let place = 0; place < this.#width; place++) {
      const { enabled, isStalled } = this.#localAt(place);
      const stalls = maySomeStall && !isStalled ? 1 : 0;
      for (const input of enabled) {
        if (!isAffordable(input, used, bounds)) continue;
        if (visit(place, stepOf(input, 0))) return;
        if (stalls === 1 && visit(place, stepOf(input, 1))) return;
      }
      const { numbers } = this.#mailboxOf(place)
        .setAt(this.#state[this.#width + place] ?? EMPTY_SET);
      for (let i = 0; i < numbers.length; i++) {
        const input = FIRST_DELIVERY + (numbers[i] ?? 0);
        if (visit(place, stepOf(input, 0))) return;
        if (stalls === 1 && visit(place, stepOf(input, 1))) return;
      }
    }
  }

  #localAt(place: number): LocalState {
    return this.#localsOf(place).at(this.#state[place] ?? ROOT);
  }

  #localsOf(place: number): LocalStates {
    const locals = this.locals[place];
    if (locals === undefined) {
      throw new RangeError(`Cannot find member ${place} of the scenario`);
    }
    return locals;
  }

  #mailboxOf(place: number): Mailbox {
    const mailbox = this.#mailboxes[place];
    if (mailbox === undefined) {
      throw new RangeError(`Cannot find member ${place} of the scenario`);
    }
    return mailbox;
  }

  /**
   * Follows one step from the current state.
   *
   * @returns The error message if there is a violation.
   */
  #follow(index: number, place: number, step: number): string | undefined {
    const locals = this.#localsOf(place);
    const number = this.#state[place] ?? ROOT;
    const after = locals.after(number, step);
    if (after === BROKEN) return locals.faultOf(number, step);
    if (!this.#move(place, step, after)) return undefined;
    this.#transitions++;
    this.#symmetry.canonical(this.#next, this.#canonical);
    if (this.#states.isKnown(this.#canonical)) return undefined;
    this.#saturate();
    this.#symmetry.canonical(this.#next, this.#canonical);
    if (!this.#states.add(this.#canonical, index)) return undefined;
    this.#enqueue();
    const facts = this.#factsIn(this.#next);
    for (let i = 0; i < facts.length; i++) this.#ids[i] = facts[i]?.id ?? 0;
    const known = this.#checked.size;
    return this.#checked.numberOf(this.#ids) === known
      ? faultIn(facts)
      : undefined;
  }

  /**
   * Computes the successor of the current state.
   *
   * @returns True if the successor differs from the current state.
   */
  #move(place: number, step: number, after: number): boolean {
    const number = this.#state[place] ?? ROOT;
    const locals = this.#localsOf(place);
    const next = this.#next;
    const last = next.length - 1;
    next.set(this.#state);
    next[place] = after;
    next[last] = (next[last] ?? 0) + locals.costOf(number, step);
    const hasSent = this.#post(place, locals.postOf(number, step));
    return hasSent || after !== number;
  }

  /**
   * Adds the sent messages to the next state of the search. Then simplifies the
   * messages in flight, as far as the new state of the member allows it.
   *
   * @returns True if the messages in flight have changed.
   */
  #post(place: number, post: Post): boolean {
    const [next, width] = [this.#next, this.#width];
    let differs = false;
    for (let to = 0; to < width; to++) {
      const before = next[width + to] ?? EMPTY_SET;
      const mailbox = this.#mailboxOf(to);
      const { hearing } = this.#nextAt(to);
      const sent = mailbox.union(before, post[to] ?? EMPTY_SET);
      let inbox = sent === before && to !== place
        ? before
        : mailbox.heard(hearing, sent);
      for (let from = 0; from < width; from++) {
        // Only the messages from and to the changed member can be simplified
        // further.
        const isNew = from === place || to === place;
        if (from === to || !isNew) continue;
        inbox = mailbox.settled(hearing, this.#nextAt(from), inbox);
      }
      next[width + to] = inbox;
      if (inbox !== before) differs = true;
    }
    return differs;
  }

  /**
   * Follows all steps that only add messages and change no member. The
   * resulting state covers the previous state (see `cover.ts`).
   */
  #saturate(taken?: Step[]): void {
    let place = 0;
    let unchanged = 0;
    while (unchanged < this.#width) {
      const step = this.#findResend(place);
      if (step === undefined) {
        unchanged++;
        place = (place + 1) % this.#width;
      } else {
        unchanged = 0;
        taken?.push({ place, step });
      }
    }
  }

  /**
   * Looks for a step that sends new messages but does not change the member.
   * Adds the messages of the first such step to the successor.
   *
   * @returns The step; `undefined` if there is none.
   */
  #findResend(place: number): number | undefined {
    const locals = this.#localsOf(place);
    const local = this.#next[place] ?? ROOT;
    const { numbers } = this.#mailboxOf(place)
      .setAt(this.#next[this.#width + place] ?? EMPTY_SET);
    for (let i = 0; i < numbers.length; i++) {
      const step = stepOf(FIRST_DELIVERY + (numbers[i] ?? 0), 0);
      if (locals.after(local, step) !== local) continue;
      const post = locals.postOf(local, step);
      if (post !== locals.posts[0] && this.#post(place, post)) return step;
    }
    return undefined;
  }

  #enqueue(): void {
    let rank = RANK_OF_USE * usedInAll(this.#next.at(-1) ?? 0);
    for (let i = 0; i < this.#width; i++) rank += this.#nextAt(i).rank;
    this.#queue.push(this.#states.size - 1, rank);
  }

  #nextAt(place: number): LocalState {
    return this.#localsOf(place).at(this.#next[place] ?? ROOT);
  }

  #factsIn(state: Uint32Array): Facts[] {
    return this.locals.map((locals, i) => locals.at(state[i] ?? ROOT).facts);
  }

  /**
   * Returns the actions that lead to a state and to the violation after it. The
   * search stores only the canonical form of each state, not the steps between
   * the states. To find a step, try all steps from the previous state.
   */
  #trace(index: number): Action[] {
    const path: number[] = [];
    for (let i = index; i !== 0; i = this.#states.parentOf(i)) path.push(i);
    this.#state.fill(0);
    const wanted = new Uint32Array(this.#state.length);
    const steps: Step[] = [];
    for (const row of path.reverse()) {
      this.#states.read(row, wanted);
      steps.push(...this.#take((after) => {
        if (after === BROKEN) return undefined;
        const more: Step[] = [];
        this.#saturate(more);
        this.#symmetry.canonical(this.#next, this.#canonical);
        const isIt = this.#canonical.every((number, i) => number === wanted[i]);
        return isIt ? more : undefined;
      }));
    }
    const last = this.#take((after) =>
      after === BROKEN || faultIn(this.#factsIn(this.#next)) !== undefined
        ? []
        : undefined
    );
    return realActions(this.locals, [...steps, ...last]);
  }

  /**
   * Takes the first step that the function `follow` accepts.
   *
   * @param follow Returns the steps that must come after the accepted step, or
   * `undefined` to reject the step.
   */
  #take(follow: (after: number) => Step[] | undefined): Step[] {
    let taken: Step[] | undefined;
    this.#forEachStep((place, step) => {
      const after = this.#localsOf(place)
        .after(this.#state[place] ?? ROOT, step);
      if (after !== BROKEN) this.#move(place, step, after);
      const more = follow(after);
      if (more === undefined) return false;
      taken = [{ place, step }, ...more];
      if (after !== BROKEN) this.#state.set(this.#next);
      return true;
    });
    if (taken === undefined) {
      throw new Error("Cannot find the steps that lead to the violation");
    }
    return taken;
  }
}

function faultIn(facts: readonly Facts[]): string | undefined {
  try {
    checkAll(facts);
    return undefined;
  } catch (error) {
    if (error instanceof Violation) return error.message;
    throw error;
  }
}
