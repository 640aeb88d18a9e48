/**
 * All states of one member, as a graph. The search extends it on demand. Each
 * pair of state and input runs on a real core only once, although it may be
 * part of many global states.
 *
 * @module
 */
import type { MemberId } from "../../../src/core/mod.ts";
import { type Input, PLAIN_INPUTS } from "./actions.ts";
import type { Scenario } from "./bounds.ts";
import { memberKey } from "./canonical.ts";
import { checkMember, collectFacts, type Facts } from "./checks.ts";
import { INPUT_COST, STALL_COST } from "./budget.ts";
import { type Hearing, toHearing } from "./deafness.ts";
import { EMPTY_SET, Mailbox } from "./mailbox.ts";
import { type Hooks, Member } from "./member.ts";

/** Stored instead of the next state if a step fails; see `faultOf`. */
export const BROKEN = -2;
const UNKNOWN = -1;

/** The initial state of every member has this number. */
export const ROOT = 0;

/** The input that delivers message k has the number `FIRST_DELIVERY + k`. */
export const FIRST_DELIVERY: number = PLAIN_INPUTS.length;

/** One state of one member. */
export interface LocalState {
  /**
   * Number of the state from which this one was first reached; `ROOT` for the
   * initial state.
   */
  readonly parent: number;
  /** Number of the step from `parent` to this state, see {@linkcode stepOf}. */
  readonly step: number;
  /** Indexes of the `PLAIN_INPUTS` that may have an effect. */
  readonly enabled: readonly number[];
  /** How far the member has come. Only affects the order of the search. */
  readonly rank: number;
  /** Whether there are pending writes. */
  readonly isStalled: boolean;
  readonly id: MemberId;
  readonly hearing: Hearing;
  readonly facts: Facts;
  /** The next state for each step. */
  successors: Int32Array;
  /** The messages sent in each step: indexes into `LocalStates.posts`. */
  posts: Int32Array;
  /** For each step, the number to add to the packed counts of `budget.ts`. */
  costs: Int32Array;
}

/**
 * The messages that a member sends in one step: for each receiver, the id of a
 * set of messages.
 */
export type Post = readonly number[];

/** Returns the budget that a step from `before` to `member` consumes. */
function costOf(step: number, before: LocalState, member: Member): number {
  const input = PLAIN_INPUTS[step >> 1]?.type;
  const stalls = !before.isStalled && member.writes.length > 0;
  return (input === undefined ? 0 : INPUT_COST[input]) +
    (stalls ? STALL_COST : 0);
}

/**
 * Returns the number of a step. A step is an input with or without a stall of
 * the disk.
 */
export function stepOf(input: number, stalls: 0 | 1): number {
  return 2 * input + stalls;
}

/** Data that the members of a search share. */
export interface Shared {
  readonly scenario: Scenario;
  readonly hooks: Hooks;
  /** The mailboxes, in the order of the members in the scenario. */
  readonly mailboxes: readonly Mailbox[];
  /** The interned `Facts` objects. */
  readonly facts: Map<string, Facts>;
  /** The interned `Hearing` objects. */
  readonly hearings: Map<string, Hearing>;
}

/** Creates the shared data for a new search. */
export function newShared(scenario: Scenario, hooks: Hooks): Shared {
  return {
    scenario,
    hooks,
    mailboxes: scenario.ids.map(() => new Mailbox(scenario.bounds.terms)),
    facts: new Map(),
    hearings: new Map(),
  };
}

/** The graph of the states of one member. */
export class LocalStates {
  readonly id: MemberId;
  readonly #shared: Shared;
  readonly #mailbox: Mailbox;
  /** All combinations of sent messages. The first one is empty. */
  readonly posts: Post[];
  readonly #postNumbers: Map<string, number> = new Map();
  readonly #states: LocalState[] = [];
  readonly #numbers: Map<string, number> = new Map();
  /** The error messages of failed steps, by state and step. */
  readonly #faults: Map<string, string> = new Map();

  constructor(place: number, shared: Shared) {
    const id = shared.scenario.ids[place];
    const mailbox = shared.mailboxes[place];
    if (id === undefined || mailbox === undefined) {
      throw new RangeError(`Cannot find member ${place} of the scenario`);
    }
    this.id = id;
    this.#shared = shared;
    this.#mailbox = mailbox;
    this.posts = [shared.scenario.ids.map(() => EMPTY_SET)];
    this.#numberOf(this.#newMember(), ROOT, 0);
  }

  /** Number of known states. */
  get size(): number {
    return this.#states.length;
  }

  /** Number of different messages to this member. */
  get messageCount(): number {
    return this.#mailbox.size;
  }

  /** Returns a known state. */
  at(number: number): LocalState {
    const state = this.#states[number];
    if (state === undefined) {
      throw new RangeError(`Cannot find state ${number} of member ${this.id}`);
    }
    return state;
  }

  /** Returns the state after a step, or `BROKEN`. */
  after(number: number, step: number): number {
    const state = this.at(number);
    const known = state.successors[step] ?? UNKNOWN;
    return known !== UNKNOWN ? known : this.#compute(number, step);
  }

  /**
   * Returns the messages that a step sends. Call `after` with the same
   * arguments first.
   */
  postOf(number: number, step: number): Post {
    return this.posts[this.at(number).posts[step] ?? 0] ?? [];
  }

  /**
   * Returns the numbers of the messages in a message set. `place` is the index
   * of the receiver in `Scenario.ids`.
   */
  messagesTo(place: number, set: number): Int32Array {
    return this.#shared.mailboxes[place]?.setAt(set).numbers ??
      new Int32Array(0);
  }

  /**
   * Returns the number that a step adds to the packed counts of `budget.ts`.
   * Call `after` with the same arguments first.
   */
  costOf(number: number, step: number): number {
    return this.at(number).costs[step] ?? 0;
  }

  /** Returns the number of an input. */
  numberOfInput(input: Input): number {
    return input.type === "deliver"
      ? FIRST_DELIVERY + this.#mailbox.numberOf(input.message)
      : PLAIN_INPUTS.findIndex(({ type }) => type === input.type);
  }

  /** Returns the input with this number. */
  inputOf(number: number): Input {
    return PLAIN_INPUTS[number] ??
      { type: "deliver", message: this.#mailbox.at(number - FIRST_DELIVERY) };
  }

  /** Returns the error message of a step that leads to `BROKEN`. */
  faultOf(number: number, step: number): string {
    return this.#faults.get(`${number} ${step}`) ?? "there is no error";
  }

  /**
   * Creates a real member in a known state, by repeating the steps to that
   * state.
   */
  rebuild(number: number): Member {
    const steps: number[] = [];
    for (let i = number; i !== ROOT; i = this.at(i).parent) {
      steps.push(this.at(i).step);
    }
    const member = this.#newMember();
    for (const step of steps.reverse()) this.#perform(member, step);
    member.takeSent();
    return member;
  }

  #newMember(): Member {
    return new Member(this.id, this.#shared.scenario, this.#shared.hooks);
  }

  #perform(member: Member, step: number): void {
    const disk = step % 2 === 1 ? "stalls" : "works";
    member.perform(this.inputOf(step >> 1), disk);
  }

  #compute(number: number, step: number): number {
    const member = this.rebuild(number);
    let next = BROKEN;
    let post = 0;
    try {
      this.#perform(member, step);
      checkMember(collectFacts(member));
      next = this.#numberOf(member, number, step);
      post = this.#postNumberOf(member);
    } catch (error) {
      const text = error instanceof Error ? error.message : `${error}`;
      this.#faults.set(`${number} ${step}`, text);
    }
    const state = this.at(number);
    if (step >= state.successors.length) {
      const length = stepOf(FIRST_DELIVERY + this.#mailbox.size + 8, 0);
      state.successors = grow(state.successors, length);
      state.posts = grow(state.posts, length);
      state.costs = grow(state.costs, length);
    }
    state.successors[step] = next;
    state.posts[step] = post;
    state.costs[step] = costOf(step, this.at(number), member);
    return next;
  }

  #postNumberOf(member: Member): number {
    const { scenario, mailboxes } = this.#shared;
    const sent = member.takeSent();
    if (sent.length === 0) return 0;
    const post = mailboxes.map((mailbox, place) => {
      const to = scenario.ids[place];
      const numbers = sent.filter((message) => message.to === to)
        .map((message) => mailbox.numberOf(message));
      return mailbox.setOf(numbers).id;
    });
    const key = post.join();
    let number = this.#postNumbers.get(key);
    if (number === undefined) {
      number = this.posts.length;
      this.posts.push(post);
      this.#postNumbers.set(key, number);
    }
    return number;
  }

  #numberOf(member: Member, parent: number, step: number): number {
    const key = memberKey(member);
    const known = this.#numbers.get(key);
    if (known !== undefined) return known;
    const number = this.#states.length;
    this.#numbers.set(key, number);
    this.#states.push({
      parent,
      step,
      enabled: this.#enabledOf(member),
      rank: rankOf(member),
      isStalled: member.writes.length > 0,
      id: this.id,
      hearing: intern(this.#shared.hearings, toHearing(member)),
      facts: intern(this.#shared.facts, collectFacts(member)),
      successors: new Int32Array(0),
      posts: new Int32Array(0),
      costs: new Int32Array(0),
    });
    return number;
  }

  #enabledOf(member: Member): number[] {
    const { terms } = this.#shared.scenario.bounds;
    const { node, writes } = member;
    const leads = node.role === "leader";
    const may = {
      campaign: !leads && node.term < terms,
      heartbeat: leads,
      propose: leads,
      change: leads,
      persist: writes.length > 0,
      crash: true,
    };
    return PLAIN_INPUTS.flatMap(({ type }, i) => may[type] ? [i] : []);
  }
}

/** A value with an id. */
interface Numbered {
  readonly id: number;
}

/**
 * Returns the stored copy of a value, so that equal values have the same id.
 */
function intern<T extends object>(
  known: Map<string, T & Numbered>,
  value: T,
): T & Numbered {
  const key = JSON.stringify(value);
  let found = known.get(key);
  if (found === undefined) {
    found = { ...value, id: known.size };
    known.set(key, found);
  }
  return found;
}

/**
 * Estimates the progress of a member: first by its term, then by its log, then
 * by what is known to be committed and replicated.
 */
function rankOf({ node, raft, writes, decided }: Member): number {
  const { role, term, leader, lastIndex, stableIndex, commitIndex } = node;
  let rank = 1_000 * term + 20 * lastIndex + 4 * commitIndex +
    4 * decided.length + 2 * stableIndex - writes.length;
  if (role === "candidate") rank += 10 + raft.tracker.votes.size;
  if (leader !== null) rank += 30;
  if (role === "leader") {
    for (const { matchIndex, nextIndex } of raft.tracker.progress.values()) {
      rank += 2 * matchIndex + nextIndex;
    }
  }
  return rank;
}

function grow(array: Int32Array, length: number): Int32Array {
  const grown = new Int32Array(length).fill(UNKNOWN);
  grown.set(array);
  return grown;
}
