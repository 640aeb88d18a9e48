/**
 * The bank's cards, a table with indexes. The second release adds an index, and
 * the third one renames the table and converts an indexed property.
 *
 * @module
 */
import * as z from "zod/mini";
import { Table } from "../../../../src/machines/define/state/table.ts";
import { describeBoth } from "../../../../src/testing/describe_data.ts";
import { LOOKUPS_PER_TRAP } from "../../../../src/machines/define/state/edit_detector.ts";
import { isSame } from "../../../../src/util/is_same.ts";

export const ACCOUNT_COUNT = 4;
export const CENTS = 100;
/** The table's name in version 1 and in version 2. */
export const CARD_TABLES: readonly string[] = ["cards", "wallets"];

const SLOT_COUNT = 4;
const LIMIT_COUNT = 4;
/** So few that commands often create duplicates. */
export const CODES: readonly string[] = [..."abcdefghijkl"];
const CROWD_SIZE = 3;
const PAGE_SIZE = 2;

const KEY = z.tuple([z.int(), z.int()]);
/** `editedBy` is the `ctx.id` of a command, so that results rarely repeat. */
const CARD = z.object({
  limit: z.int(),
  code: z.nullable(z.string()),
  editedBy: z.number(),
});
export const CARD_EDIT = z.object({ count: z.int(), isCareful: z.boolean() });

/** The account and the slot. */
export type CardKey = z.infer<typeof KEY>;
export type Card = z.infer<typeof CARD>;
export type CardEntry = readonly [CardKey, Card];

/** Because of `byCode`, only `clear` deletes cards as one range. */
const FIRST_INDEXES = {
  byLimit: { on: [0, "limit"] },
  byCode: { on: ["code"], unique: true },
} as const;
const INDEXES = { ...FIRST_INDEXES, bySlot: { on: [1, "limit"] } } as const;

type IndexName = keyof typeof INDEXES;
type Cards = Table<CardKey, Card, typeof INDEXES>;

interface CardState {
  readonly unit: number;
  problem: string;
}

function indexesOf(release: number) {
  return (release > 1 ? INDEXES : FIRST_INDEXES) as typeof INDEXES;
}

/** Returns the part of the state that holds the cards. */
export function declareCards(release: number): object {
  const indexes = indexesOf(release);
  const table = new Table({ key: KEY, row: CARD, indexes });
  return release > 2 ? { wallets: table } : { cards: table };
}

export const CARD_MIGRATION: object = {
  $rename: { cards: "wallets" },
  wallets: (card: Card) => ({ ...card, limit: card.limit * CENTS }),
};

function cardsOf(state: object): Cards {
  return Object(state).wallets ?? Object(state).cards;
}

/**
 * Compares each index with a scan.
 *
 * @returns The rows, or a description of the first difference.
 */
export function scanCards(
  state: object,
  release: number,
): CardEntry[] | string {
  const cards = cardsOf(state);
  const listings = (Object.keys(indexesOf(release)) as IndexName[]).map((
    name,
  ) =>
    [name, Array.from(cards.index(name).entries(), ([key]) => key)] as const
  );
  const rows = [...cards];
  for (const [name, listed] of listings) {
    const sorted = sortBy(name, rows).map(([key]) => key);
    const count = cards.index(name).count();
    if (isSame(listed, sorted) && count === rows.length) continue;
    const [found, wanted] = describeBoth(
      [count, listed],
      [rows.length, sorted],
    );
    return `The index ${name} has ${found}, but a scan finds ${wanted}`;
  }
  return rows;
}

/** @param rows In the order of their keys, which breaks ties. */
function sortBy(name: IndexName, rows: readonly CardEntry[]): CardEntry[] {
  const read = ([key, card]: CardEntry, at: 0 | 1 | "code" | "limit") =>
    typeof at === "number" ? key[at] : card[at] ?? "";
  return rows.toSorted((one, other) => {
    for (const at of INDEXES[name].on) {
      const [left, right] = [read(one, at), read(other, at)];
      if (left !== right) return left < right ? -1 : 1;
    }
    return 0;
  });
}

/** Returns the cards whose code an earlier one has too. */
export function findDuplicates(rows: readonly CardEntry[]): CardEntry[] {
  const codes = rows.map(([, { code }]) => code);
  return rows.filter(([, { code }], at) =>
    code !== null && codes.indexOf(code) < at
  );
}

/**
 * Makes random edits, and compares the indexes with a scan after some of them. A
 * careful command resolves its duplicates before it returns.
 */
export function editCards(
  release: number,
  state: CardState,
  { count, isCareful }: z.infer<typeof CARD_EDIT>,
  editedBy: number,
): void {
  const cards = cardsOf(state);
  const compare = () => {
    const found = scanCards(state, release);
    if (typeof found === "string") state.problem ||= found;
  };
  const editor = { cards, compare, editedBy, held: [], unit: state.unit };
  const isCrowded = Math.random() < 0.05;
  for (let step = 0; step < count; step++) {
    EDITS[below(EDITS.length)]?.(editor, [
      below(ACCOUNT_COUNT),
      below(SLOT_COUNT),
    ]);
    if (isCrowded && step === 0) addCrowd(editor);
    if (Math.random() < 0.3) compare();
  }
  if (isCrowded) cards.deleteRange({ prefix: [ACCOUNT_COUNT] });
  if (!isCareful) return;
  for (const [, card] of findDuplicates([...cards])) card.code = null;
}

interface Editor {
  readonly cards: Cards;
  readonly compare: () => void;
  readonly editedBy: number;
  /** Rows that the command has read or set. Some may be deleted by now. */
  readonly held: Card[];
  readonly unit: number;
}

type Edit = (editor: Editor, key: CardKey) => unknown;

const setCard: Edit = ({ cards, editedBy, held, unit }, key) => {
  const card = { limit: below(LIMIT_COUNT) * unit, code: drawCode(), editedBy };
  cards.set(key, card);
  held.push(card);
};

/** Edits a row between two lookups, without an access that would reveal it. */
const editUnseen: Edit = ({ cards, compare, editedBy, held, unit }) => {
  const card = held.at(-1) ?? cards.first()?.[1];
  if (card === undefined) return;
  cards.index("byLimit").count();
  Object.assign(card, { limit: below(LIMIT_COUNT) * unit, editedBy });
  compare();
};

const EDITS: readonly Edit[] = [
  ...Array<Edit>(5).fill(setCard),
  editUnseen,
  editUnseen,
  (editor) => editInPlace(editor, editor.held[below(editor.held.length)]),
  (editor, key) => editInPlace(editor, editor.cards.get(key)),
  (editor) => editInPlace(editor, editor.cards.index("byCode").get(drawCode())),
  ({ cards }, key) => cards.delete(key),
  ({ cards }, [account, slot]) =>
    account === 0 ? cards.clear() : cards.deleteRange(
      slot % 2 === 0
        ? { prefix: [account] }
        : { from: [account, slot], to: [account + 1, 1] },
    ),
  // The loop moves rows ahead of itself, and must visit each one once.
  ({ cards, editedBy, unit }, [account]) => {
    for (const card of cards.index("byLimit").values({ prefix: [account] })) {
      card.limit = (card.limit + unit) % (LIMIT_COUNT * unit);
      card.editedBy = editedBy;
    }
  },
  // A swap has a duplicate only halfway.
  ({ cards, held }, key) => {
    const [one, other] = [cards.get(key), held.at(-1)];
    if (one && other) [one.code, other.code] = [other.code, one.code];
  },
];

function editInPlace({ editedBy, held, unit }: Editor, card?: Card): void {
  if (card === undefined) return;
  const choice = below(3);
  if (choice === 0) card.limit = below(LIMIT_COUNT) * unit;
  if (choice === 1) card.code = drawCode();
  card.editedBy = editedBy;
  held.push(card);
}

/** Edits rows that lookups have stopped comparing. A deletion makes the handler run again. */
function addCrowd(editor: Editor): void {
  const { cards, editedBy, unit } = editor;
  const crowd = Array.from({ length: CROWD_SIZE }, (_, slot) => {
    const card = { limit: 0, code: null, editedBy };
    cards.set([ACCOUNT_COUNT, slot], card);
    return card;
  });
  for (let left = LOOKUPS_PER_TRAP; left > 0; left--) {
    cards.index("byLimit").count();
  }
  for (const card of crowd.slice(0, 1)) {
    if (below(2) === 0) Reflect.deleteProperty(card, "limit");
    card.limit = unit;
  }
  editor.compare();
}

function drawCode(): string | null {
  return Math.random() < 0.3 ? null : CODES[below(CODES.length)] ?? null;
}

function below(bound: number): number {
  return Math.floor(Math.random() * bound);
}

/** A query that reads a part of an index, one value of an index, or a range of keys. */
export type CardQuery =
  | { readonly name: "topCards" | "cardCount"; readonly input: number }
  | { readonly name: "findCard"; readonly input: string };

/** Their results are the same in all releases. */
export const CARD_QUERIES = {
  topCards: {
    input: z.int(),
    run: (state: Readonly<CardState>, account: number): unknown =>
      cardsOf(state).index("byLimit")
        .page({ prefix: [account], reverse: true, limit: PAGE_SIZE })
        .entries.map(([, card]) => inUnits(card, state.unit)),
  },
  findCard: {
    input: z.string(),
    run: (state: object, code: string): unknown =>
      cardsOf(state).index("byCode").get(code)?.editedBy ?? null,
  },
  cardCount: {
    input: z.int(),
    run: (state: object, account: number): unknown =>
      cardsOf(state).count({ prefix: [account] }),
  },
};

export function inUnits(card: Card, unit: number): Card {
  return { ...card, limit: card.limit / unit };
}

/** Answers a query without an index, from rows in units and in key order. */
export function answerByScan(
  { input, name }: CardQuery,
  rows: readonly CardEntry[],
): unknown {
  if (name === "findCard") {
    return rows.find(([, { code }]) => code === input)?.[1].editedBy ?? null;
  }
  const own = rows.filter(([[account]]) => account === input);
  if (name === "cardCount") return own.length;
  return sortBy("byLimit", own).reverse().slice(0, PAGE_SIZE)
    .map(([, card]) => card);
}
