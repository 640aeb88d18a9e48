/**
 * Finds the store that may answer a request to a group.
 *
 * @module
 */
import { FIRST_GROUP } from "./group_list.ts";
import { hasStarted, startRevisions } from "./group_revisions.ts";
import {
  noSuchGroup,
  type Problem,
  SAFE_METHODS,
  unavailable,
} from "./replies.ts";
import type { Call, KvStore } from "./store.ts";

const DIAGNOSTICS = ["/members", "/record", "/explain"];

/** The groups of this member. */
export class GroupStores {
  readonly #stores: Map<number, KvStore>;
  readonly #timeoutMs: number;
  /** Callbacks that resume the requests that wait for a group. */
  readonly #early = new Set<() => void>();

  /** @param stores The groups by their numbers. */
  constructor(stores: Map<number, KvStore>, timeoutMs: number) {
    this.#stores = stores;
    this.#timeoutMs = timeoutMs;
  }

  /** Adds a group, and resumes the requests that wait for it. */
  attach(number: number, store: KvStore): void {
    this.#stores.set(number, store);
    for (const goOn of this.#early) goOn();
  }

  /**
   * Waits until the member has started, and returns its store. A proxy sends
   * requests as soon as the port is open, and would pass an early 503 on to its
   * clients.
   */
  async first(): Promise<KvStore> {
    await this.#until(() => this.#stores.has(FIRST_GROUP));
    return this.attached(FIRST_GROUP);
  }

  /** Returns the store of a group if it can serve without further checks. */
  usable(group: number): KvStore | undefined {
    const store = this.#stores.get(group);
    if (store === undefined || group === FIRST_GROUP) return store;
    // Until the catalog is ready, an attached group may be a deleted one.
    const first = this.#stores.get(FIRST_GROUP);
    const isListed = first?.catalog.get(`${group}`) === store.group;
    return isListed && hasStarted(store) ? store : undefined;
  }

  /**
   * Returns the store of the request's group. A new group does not start on all
   * members at the same time, and a member that has just started may still run
   * a deleted group. In both cases, the catalog decides.
   */
  async of(call: Call): Promise<KvStore> {
    const { group } = call;
    const first = await this.first();
    const isStale = acceptsOldState(call);
    const known = isStale ? this.#stores.get(group) : this.usable(group);
    if (known !== undefined) return known;
    const wait = { timeoutMs: this.#timeoutMs };
    const member = await first.catalog.open(`${group}`, wait);
    if (member === undefined) throw noSuchGroup(group);
    const store = this.attached(group);
    if (!isStale && !hasStarted(store)) {
      await startRevisions(first, store, group);
    }
    return store;
  }

  /** Returns the store of a group without waiting or checking. */
  attached(group: number): KvStore {
    const store = this.#stores.get(group);
    if (store !== undefined) return store;
    if (this.#stores.has(FIRST_GROUP)) throw noSuchGroup(group);
    throw starting("the member");
  }

  /** Waits for the attachment of a group, but not longer than the timeout. */
  async #until(isAttached: () => boolean): Promise<void> {
    if (isAttached()) return;
    await new Promise<void>((resolve) => {
      const end = () => {
        clearTimeout(timer);
        this.#early.delete(check);
        resolve();
      };
      const check = () => {
        if (isAttached()) end();
      };
      const timer = setTimeout(end, this.#timeoutMs);
      this.#early.add(check);
    });
  }
}

/** Returns true for stale reads and diagnostics, which need no quorum. */
function acceptsOldState({ path, request, target }: Call): boolean {
  return SAFE_METHODS.has(request.method) &&
    (DIAGNOSTICS.includes(path) || /[?&]consistency=stale(&|$)/.test(target));
}

/** Creates the error for a part of the server that does not run yet. */
export function starting(what: string): Problem {
  return unavailable("starting", `Cannot serve: ${what} is starting`);
}
