/**
 * Finds states that differ only in the names of the members. The search
 * explores only one of them.
 *
 * @module
 */
import type { Entry, MemberId, Message } from "../../../src/core/mod.ts";
import type { Input } from "./actions.ts";
import type { Scenario } from "./bounds.ts";
import { BROKEN, type LocalStates, ROOT, stepOf } from "./local_states.ts";
import { EMPTY_SET, type Mailbox } from "./mailbox.ts";

/** Maps each member to its new id. */
export type Renaming = ReadonlyMap<MemberId, MemberId>;

/**
 * Returns all renamings that do not change the scenario, starting with the
 * identity. They permute the voters that are not part of the membership change.
 */
function listRenamings(scenario: Scenario): readonly Renaming[] {
  const named = new Set(scenario.change?.steps.map(({ id }) => id));
  const free = scenario.conf.voters.filter((id) => !named.has(id));
  return permutations(free).map((images) =>
    new Map(scenario.ids.map((id) => {
      const at = free.indexOf(id);
      return [id, at < 0 ? id : images[at] ?? id];
    }))
  );
}

function permutations(ids: readonly MemberId[]): MemberId[][] {
  if (ids.length === 0) return [[]];
  return ids.flatMap((id) =>
    permutations(ids.filter((other) => other !== id))
      .map((rest) => [id, ...rest])
  );
}

/** Returns the inverse of a renaming. */
export function inverse(renaming: Renaming): Renaming {
  return new Map([...renaming].map(([from, to]) => [to, from]));
}

/** Renames the members in an input. */
function renameInput(input: Input, renaming: Renaming): Input {
  if (input.type !== "deliver") return input;
  return { ...input, message: renameMessage(input.message, renaming) };
}

/** Renames the members in a message. */
function renameMessage(message: Message, renaming: Renaming): Message {
  const header = {
    from: rename(message.from, renaming),
    to: rename(message.to, renaming),
  };
  switch (message.type) {
    case "appendEntries":
      return {
        ...message,
        ...header,
        entries: message.entries.map((entry) => renameEntry(entry, renaming)),
      };
    case "installSnapshot":
      throw new TypeError(
        "Cannot rename members: expected no installSnapshot message",
      );
    case "transferLeadership":
      return {
        ...message,
        ...header,
        target: rename(message.target, renaming),
      };
    default:
      return { ...message, ...header };
  }
}

function renameEntry(entry: Entry, renaming: Renaming): Entry {
  if (entry.type !== "confChange") return entry;
  const steps = entry.change.steps.map((step) => ({
    ...step,
    id: rename(step.id, renaming),
  }));
  return { ...entry, change: { ...entry.change, steps } };
}

function rename(id: MemberId, renaming: Renaming): MemberId {
  return renaming.get(id) ?? id;
}

/**
 * A renaming of members. It also gives other numbers to the local states and
 * other ids to the message sets.
 */
interface Image {
  readonly renaming: Renaming;
  /**
   * For each member, the place of its new id. A place is an index in
   * `Scenario.ids`.
   */
  readonly places: readonly number[];
  /**
   * `locals[place][number]` is the new number of the local state `number`.
   * `place` is the index of the member in `Scenario.ids`.
   */
  readonly locals: readonly number[][];
  /**
   * `sets[place][id]` is the new id of the message set `id`. `place` is the
   * index of the receiver in `Scenario.ids`.
   */
  readonly sets: readonly number[][];
}

/** Computes the canonical form of states. */
export class Symmetry {
  readonly #locals: readonly LocalStates[];
  readonly #mailboxes: readonly Mailbox[];
  /** All renamings except the identity. */
  readonly #images: readonly Image[];
  readonly #renamed: Uint32Array;

  constructor(
    scenario: Scenario,
    locals: readonly LocalStates[],
    mailboxes: readonly Mailbox[],
  ) {
    this.#locals = locals;
    this.#mailboxes = mailboxes;
    this.#renamed = new Uint32Array(2 * locals.length + 1);
    this.#images = listRenamings(scenario).slice(1).map((renaming) => ({
      renaming,
      places: scenario.ids.map((id) =>
        scenario.ids.indexOf(rename(id, renaming))
      ),
      locals: scenario.ids.map(() => [ROOT]),
      sets: scenario.ids.map(() => [EMPTY_SET]),
    }));
  }

  /**
   * Writes the canonical form of a state to `least`. The canonical form is the
   * smallest of the state and its renamed versions.
   */
  canonical(state: Uint32Array, least: Uint32Array): void {
    least.set(state);
    const renamed = this.#renamed;
    const width = this.#locals.length;
    // The last number of a state contains the counts that `budget.ts` packs.
    // They do not depend on the names of the members.
    renamed[2 * width] = state[2 * width] ?? 0;
    for (const image of this.#images) {
      for (let place = 0; place < width; place++) {
        const to = image.places[place] ?? 0;
        const local = state[place] ?? ROOT;
        const set = state[width + place] ?? EMPTY_SET;
        renamed[to] = image.locals[place]?.[local] ??
          this.#findLocal(image, place, local);
        renamed[width + to] = image.sets[place]?.[set] ??
          this.#findSet(image, place, set);
      }
      if (isBelow(renamed, least)) least.set(renamed);
    }
  }

  /**
   * Returns the number of a local state under a renaming, by replaying the
   * steps that led to it with renamed members.
   *
   * @throws {Error} If the renamed member behaves differently. The members are
   * then not equivalent, and the search would be wrong.
   */
  #findLocal(image: Image, place: number, number: number): number {
    const { renaming, places, locals } = image;
    const from = this.#localsOf(place);
    const to = this.#localsOf(places[place] ?? 0);
    const images = locals[place] ?? [];
    const chain: number[] = [];
    let known = number;
    for (; images[known] === undefined; known = from.at(known).parent) {
      chain.push(known);
    }
    let found = images[known] ?? ROOT;
    for (const state of chain.reverse()) {
      const { parent, step } = from.at(state);
      const input = renameInput(from.inputOf(step >> 1), renaming);
      const renamedStep = stepOf(
        to.numberOfInput(input),
        step % 2 === 1 ? 1 : 0,
      );
      const next = to.after(found, renamedStep);
      const sent = from.postOf(parent, step).map((set, i) =>
        this.#findSet(image, i, set)
      );
      const sentByImage = to.postOf(found, renamedStep);
      const isEqual = next !== BROKEN &&
        sent.every((set, i) => set === sentByImage[places[i] ?? 0]);
      if (!isEqual) {
        throw new Error(
          `Cannot rename members: member ${to.id} behaves differently from member ${from.id}`,
        );
      }
      images[state] = found = next;
    }
    return found;
  }

  #findSet(image: Image, place: number, id: number): number {
    const from = this.#mailboxes[place];
    const to = this.#mailboxes[image.places[place] ?? 0];
    const numbers = [...from?.setAt(id).numbers ?? []].map((number) =>
      from === undefined
        ? 0
        : to?.numberOf(renameMessage(from.at(number), image.renaming)) ?? 0
    );
    const found = to?.setOf(numbers).id ?? EMPTY_SET;
    const images = image.sets[place];
    if (images !== undefined) images[id] = found;
    return found;
  }

  #localsOf(place: number): LocalStates {
    const locals = this.#locals[place];
    if (locals === undefined) throw new Error(`Cannot find member ${place}`);
    return locals;
  }
}

function isBelow(a: Uint32Array, b: Uint32Array): boolean {
  for (let i = 0; i < a.length; i++) {
    const [left, right] = [a[i] ?? 0, b[i] ?? 0];
    if (left !== right) return left < right;
  }
  return false;
}
