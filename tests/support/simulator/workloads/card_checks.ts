/**
 * Checks the indexes and the subscriptions of every member against the cards in
 * the log.
 *
 * @module
 */
import { decodeOwnCbor } from "../../../../src/codec/cbor.ts";
import type { Subscriber } from "../../../../src/contracts/named_calls.ts";
import type { LogIndex } from "../../../../src/core/types.ts";
import type { TableMachine } from "../../../../src/machines/define/machine.ts";
import { decodeKey } from "../../../../src/machines/define/store/keys.ts";
import { META } from "../../../../src/machines/define/store/store.ts";
import type { Write } from "../../../../src/machines/define/store/writes.ts";
import type { MarkCounter } from "../../../../src/simulator/base/marks.ts";
import { fail } from "../../../../src/simulator/base/violation.ts";
import type { Handlers } from "../../../../src/simulator/world/handlers.ts";
import {
  describeBoth,
  describeData,
} from "../../../../src/testing/describe_data.ts";
import { isSame } from "../../../../src/util/is_same.ts";
import type { BankMark } from "../marks.ts";
import type { LoggedEffect } from "./audit.ts";
import {
  answerByScan,
  type Card,
  CARD_TABLES,
  type CardEntry,
  type CardKey,
  type CardQuery,
  CENTS,
  findDuplicates,
  inUnits,
  scanCards,
} from "./cards.ts";

/** Every state that a group's cards have had, computed from the effects alone. */
export class CardHistory {
  /** The rows are in units, and in key order. */
  readonly #states: { index: LogIndex; rows: CardEntry[] }[] = [
    { index: 0, rows: [] },
  ];
  readonly #rows = new Map<string, CardEntry>();
  readonly #marks: MarkCounter<BankMark>;

  constructor(marks: MarkCounter<BankMark>) {
    this.#marks = marks;
  }

  /** The position of the newest state that any member has applied. */
  get latest(): number {
    return this.#states.length - 1;
  }

  answerAt(position: number, query: CardQuery): unknown {
    return answerByScan(query, this.#states[position]?.rows ?? []);
  }

  /** Returns the first position at or after `from` that gives this result. */
  locate(query: CardQuery, result: unknown, from: number, by: string): number {
    const gives = (at: number) => isSame(this.answerAt(at, query), result);
    for (let at = from; at <= this.latest; at++) if (gives(at)) return at;
    const last = this.#states.findLast((_, at) => gives(at));
    const why = last === undefined
      ? "no state of the log gives"
      : `belongs to index ${last.index}, although it must reflect index ${
        this.#states[from]?.index
      }`;
    fail(
      "linearizability",
      `The live query ${describeData(query)} of ${by} yields ${
        describeData(result)
      }, which ${why}`,
    );
  }

  record({ calls, index, writes }: LoggedEffect): void {
    for (const [{ input }, { error }] of calls) {
      if (error?.code !== "duplicate") continue;
      this.#marks.hit("duplicateRefused");
      if (!Object(input).isCareful) continue;
      fail("invariant", `Entry ${index} refuses a duplicate, but makes none`);
    }
    const own = writes.filter(({ table }) => CARD_TABLES.includes(table));
    if (own.length === 0) return;
    for (const write of own) this.#write(write);
    const rows = [...this.#rows].sort(([one], [other]) => one < other ? -1 : 1)
      .map(([, entry]) => entry);
    this.#states.push({ index, rows });
    const [duplicate] = findDuplicates(rows);
    if (duplicate === undefined) return;
    fail(
      "invariant",
      `Entry ${index} gives a unique index the duplicate ${
        describeData(duplicate)
      }`,
    );
  }

  #write(write: Write): void {
    if (write.type === "delete") this.#rows.delete(write.key);
    else if (write.type === "put") {
      const { key, revision, value } = write;
      const card = decodeOwnCbor(value.slice()) as Card;
      const unit = revision > 1 ? CENTS : 1;
      this.#rows.set(key, [decodeKey(key) as CardKey, inUnits(card, unit)]);
    } else if (write.type === "rename") {
      if (this.#rows.size > 0) this.#marks.hit("indexedTableRenamed");
    } else {
      for (const other of this.#rows.keys()) {
        if (other < write.from || other >= write.to) continue;
        this.#rows.delete(other);
        this.#marks.hit("indexRangeDeleted");
      }
    }
  }
}

/** Checks one run of a member's machine, whenever its cards may have changed. */
export class CardAudit {
  readonly #handlers: Handlers;
  readonly #marks: MarkCounter<BankMark>;
  /** The live queries that wait for a write, with their last results. */
  readonly #sleeping = new Map<Subscriber, readonly [CardQuery, unknown]>();

  constructor(handlers: Handlers, marks: MarkCounter<BankMark>) {
    this.#handlers = handlers;
    this.#marks = marks;
    const own = handlers.own as TableMachine;
    const query = own.query.bind(own);
    own.query = (call, at) => {
      const reply = query(call, at);
      const { input, name, subscriber } = Object(call);
      if (subscriber) this.#watch(subscriber, { input, name }, reply.value);
      return reply;
    };
  }

  /** @param writes Those of the last effect, or `undefined` after a restore. */
  check(writes: readonly Write[] | undefined): void {
    const isAffected = writes
      ?.some(({ table }) => table === META || CARD_TABLES.includes(table));
    if (isAffected === false) return;
    const { machine, release, versions } = this.#handlers;
    const rows = (machine as unknown as TableMachine).inspect((state) => {
      const found = scanCards(state, release);
      if (typeof found === "string") throw new Error(found);
      const { unit } = Object(state);
      return found.map(([key, card]) => [key, inUnits(card, unit)] as const);
    });
    if (rows.length > 0) {
      if (writes === undefined) this.#marks.hit("indexRestored");
      if (release === 2) this.#marks.hit("indexAdded");
      if (release > 2 && versions?.oldest === 1) {
        this.#marks.hit("indexListsOldRows");
      }
    }
    for (const [query, result] of this.#sleeping.values()) {
      const current = answerByScan(query, rows);
      this.#marks.hit("liveSleptThroughWrite");
      if (isSame(result, current)) continue;
      const [before, now] = describeBoth(result, current);
      throw new Error(
        `The live query ${
          describeData(query)
        } was not woken, but its result has changed from ${before} to ${now}`,
      );
    }
  }

  #watch(subscriber: Subscriber, query: CardQuery, result: unknown): void {
    const { unsubscribe, wake } = subscriber;
    this.#sleeping.set(subscriber, [query, result]);
    const ending = (then?: () => void) => () => {
      this.#sleeping.delete(subscriber);
      then?.();
    };
    Object.assign(subscriber, {
      unsubscribe: ending(unsubscribe),
      wake: ending(wake),
    });
  }
}
