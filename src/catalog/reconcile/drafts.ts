/**
 * Finds out whether the call that builds a draft is still running.
 *
 * @module
 */
import type { GroupId } from "../../core/types.ts";
import type { LocalHost } from "../../host/local_host.ts";
import { noop } from "../../util/tasks.ts";
import { type CatalogEntry, groupOf } from "../list/entries.ts";

/** Asks a host whether the call that builds a draft is still running there. */
export const BUILDING = "balsa.catalog.building";
/** Asks a host whether its machine has loaded a draft, or has `"failed"` to. */
export const LOADED = "balsa.catalog.loaded";
/** The leader cancels a draft whose host has not responded for this long. */
const ABANDONED_MS = 5_000;

export class Drafts {
  /** The drafts that calls on this host are building. */
  readonly building = new Set<GroupId>();
  readonly #host: LocalHost;
  readonly #silentSince = new WeakMap<CatalogEntry, number>();

  constructor(host: LocalHost) {
    this.#host = host;
  }

  /** Returns true if the builder at `address` has given up, or has long been silent. */
  async isAbandoned(draft: CatalogEntry, address: string): Promise<boolean> {
    const { clock } = this.#host;
    const since = this.#silentSince.get(draft) ?? clock.now();
    const isBuilding = await this.#host
      .request(address, BUILDING, groupOf(draft), { timeoutMs: ABANDONED_MS })
      .catch(noop);
    if (isBuilding === true) this.#silentSince.delete(draft);
    else this.#silentSince.set(draft, since);
    return isBuilding === false ||
      isBuilding !== true && clock.now() - since >= ABANDONED_MS;
  }
}
