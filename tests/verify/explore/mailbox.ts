/**
 * The messages to one member. They stay in flight forever, even after delivery,
 * which models loss, delay and duplication.
 *
 * @module
 */
import type { MemberId, Message, Term } from "../../../src/core/mod.ts";
import {
  hasNoEffect,
  type Hearing,
  maySettle,
  settled,
  simplifyMessage,
} from "./deafness.ts";
import { messageKey } from "./stable.ts";

/** A set of messages in one mailbox. Equal sets are stored only once. */
export interface MessageSet {
  /** Unique within the mailbox; 0 for the empty set. */
  readonly id: number;
  /** Numbers of the messages, ascending. */
  readonly numbers: Int32Array;
  /** The numbers of the messages, as a bit field. */
  readonly bits: Uint32Array;
}

/** Id of the empty set. */
export const EMPTY_SET = 0;
/** Every member id must be less than this number. */
const MAX_MEMBERS = 16;

/** The sender of messages, with its current state. */
export interface Sender {
  readonly id: MemberId;
  readonly hearing: Hearing;
}

/** Numbers the messages to one member, and gives each set of messages an id. */
export class Mailbox {
  readonly #messages: Message[] = [];
  readonly #messageNumbers: Map<string, number> = new Map();
  readonly #sets: MessageSet[] = [];
  readonly #setNumbers: Map<string, MessageSet> = new Map();
  readonly #unions: PairMap = new PairMap();
  readonly #heard: PairMap = new PairMap();
  /** Assigns a number to each pair of a message set and a receiver's state. */
  readonly #places: PairMap = new PairMap();
  readonly #settled: PairMap = new PairMap();
  readonly #terms: Term;

  /** @param terms The highest term in the search. */
  constructor(terms: Term) {
    this.#terms = terms;
    this.setOf([]);
  }

  /** Number of different messages. */
  get size(): number {
    return this.#messages.length;
  }

  /** Returns the number of a message. */
  numberOf(message: Message): number {
    const key = messageKey(message);
    const known = this.#messageNumbers.get(key);
    if (known !== undefined) return known;
    const number = this.#messages.length;
    this.#messageNumbers.set(key, number);
    this.#messages.push(message);
    return number;
  }

  /** Returns the message with this number. */
  at(number: number): Message {
    const message = this.#messages[number];
    if (message === undefined) {
      throw new RangeError(`Cannot find message ${number}`);
    }
    return message;
  }

  /** Returns the set with these messages. */
  setOf(numbers: readonly number[]): MessageSet {
    const unique = [...new Set(numbers)].sort((a, b) => a - b);
    const key = unique.join();
    let set = this.#setNumbers.get(key);
    if (set === undefined) {
      set = {
        id: this.#sets.length,
        numbers: Int32Array.from(unique),
        bits: bitsOf(unique),
      };
      this.#sets.push(set);
      this.#setNumbers.set(key, set);
    }
    return set;
  }

  /** Returns the set with this id. */
  setAt(id: number): MessageSet {
    const set = this.#sets[id];
    if (set === undefined) throw new RangeError(`Cannot find set ${id}`);
    return set;
  }

  /** Returns true if one set is a subset of another. */
  isSubset(id: number, other: number): boolean {
    if (id === other || id === EMPTY_SET) return true;
    const [bits, otherBits] = [this.setAt(id).bits, this.setAt(other).bits];
    for (let i = 0; i < bits.length; i++) {
      if (((bits[i] ?? 0) & ~(otherBits[i] ?? 0)) !== 0) return false;
    }
    return true;
  }

  /** Returns the id of the union of two sets. */
  union(a: number, b: number): number {
    if (b === EMPTY_SET || a === b) return a;
    if (a === EMPTY_SET) return b;
    return this.#unions.get(a, b) ?? this.#unions.put(
      a,
      b,
      this.setOf([...this.setAt(a).numbers, ...this.setAt(b).numbers]).id,
    );
  }

  /**
   * Removes the messages that have no effect on the receiver, and simplifies
   * the others. Returns the id of the resulting set.
   */
  heard(hearing: Hearing, id: number): number {
    if (id === EMPTY_SET) return id;
    return this.#heard.get(id, hearing.id) ??
      this.#heard.put(id, hearing.id, this.#hear(hearing, id));
  }

  /**
   * Simplifies the messages from `sender` in the message set `id`. `hearing`
   * describes the state of the receiver. Returns the id of the resulting set.
   */
  settled(hearing: Hearing, sender: Sender, id: number): number {
    if (id === EMPTY_SET) return id;
    const place = this.#places.get(id, hearing.id) ??
      this.#places.put(id, hearing.id, this.#places.size);
    const who = sender.hearing.id * MAX_MEMBERS + sender.id;
    return this.#settled.get(place, who) ??
      this.#settled.put(place, who, this.#settle(hearing, sender, id));
  }

  #settle(hearing: Hearing, sender: Sender, id: number): number {
    const numbers: number[] = [];
    for (const number of this.setAt(id).numbers) {
      const message = this.at(number);
      const left = message.from === sender.id && maySettle(hearing, message)
        ? settled(hearing, sender.hearing, message, this.#terms)
        : message;
      if (left === message) numbers.push(number);
      else if (left !== undefined) numbers.push(this.numberOf(left));
    }
    return this.setOf(numbers).id;
  }

  #hear(hearing: Hearing, id: number): number {
    const numbers: number[] = [];
    for (const number of this.setAt(id).numbers) {
      const message = this.at(number);
      if (hasNoEffect(hearing, message)) continue;
      const other = simplifyMessage(hearing, message);
      numbers.push(other === message ? number : this.numberOf(other));
    }
    return this.setOf(numbers).id;
  }
}

function bitsOf(numbers: readonly number[]): Uint32Array {
  const bits = new Uint32Array(((numbers.at(-1) ?? -1) >> 5) + 1);
  for (const number of numbers) {
    bits[number >> 5] = (bits[number >> 5] ?? 0) | 1 << (number & 31);
  }
  return bits;
}

/** A map whose keys are pairs of small numbers. */
class PairMap {
  readonly #rows: (Map<number, number> | undefined)[] = [];
  /** Number of entries. */
  size = 0;

  get(a: number, b: number): number | undefined {
    return this.#rows[a]?.get(b);
  }

  put(a: number, b: number, value: number): number {
    const row = this.#rows[a] ?? new Map<number, number>();
    this.#rows[a] = row;
    row.set(b, value);
    this.size++;
    return value;
  }
}
