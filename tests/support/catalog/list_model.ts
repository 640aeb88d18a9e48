/**
 * A catalog's list without hosts or groups, for tests of its decisions.
 *
 * @module
 */
import { assert } from "@std/assert";
import type {
  CallRefusal,
  CallState,
  CallStep,
  Commit,
} from "../../../src/catalog/decisions/step.ts";
import {
  activation,
  attempt,
  request,
} from "../../../src/catalog/list/changes.ts";
import {
  type CatalogEntry,
  groupOf,
} from "../../../src/catalog/list/entries.ts";
import { Entries } from "../../../src/catalog/list/view.ts";
import { KvMachine } from "../../../src/machines/kv/machine.ts";
import type { KvCommand } from "../../../src/machines/kv/types.ts";
import { present } from "../present.ts";

/** The most changes that one decision may commit. */
const MAX_COMMITS = 2;

type Ending<T> = CallRefusal | { readonly type: "done"; readonly result: T };

export class ListModel {
  readonly #machine = new KvMachine();
  readonly list = new Entries(this.#machine);
  #index = 0;

  apply(command: KvCommand): Commit {
    const [result] = this.#machine.apply([{
      index: ++this.#index,
      term: 1,
      command,
    }]);
    assert(result?.type === "txn");
    return result;
  }

  entry(name: string): CatalogEntry {
    return present(this.list.all.get(name));
  }

  /** Lists an active group, and returns its number. */
  create(name: string): number {
    this.apply(request(name, undefined));
    this.apply(attempt(this.entry(name), []));
    const group = present(groupOf(this.entry(name)));
    this.apply(activation(this.entry(name), group));
    return group;
  }

  /**
   * Performs a decision's steps. Yields each step before it takes effect, so that
   * other calls can change the list in between.
   */
  *perform<T, Facts extends unknown[]>(
    decide: (state: CallState, ...facts: Facts) => CallStep<T>,
    ...facts: Facts
  ): Generator<CallStep<T>, Ending<T>> {
    let state: CallState = { list: this.list };
    for (let commits = 0;;) {
      const step = decide(state, ...facts);
      if (step.type === "done" || step.type === "refuse") return step;
      yield step;
      if (step.type === "commit") {
        assert(++commits <= MAX_COMMITS, "a decision keeps committing");
        state = { ...state, committed: this.apply(step.change) };
      } else if (step.type === "confirm") {
        state = { ...state, confirmed: step.entry.revision };
      }
    }
  }
}
