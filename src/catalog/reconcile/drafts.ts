/**
 * Promotes or cancels drafts in the background, so that no restore depends on
 * its caller staying alive.
 *
 * @module
 */
import type { GroupId } from "../../core/types.ts";
import type { LocalGroup } from "../../host/local_group.ts";
import type { AnyGroup } from "../../host/raft_group.ts";
import type { LocalHost } from "../../host/local_host.ts";
import type { KvCommand } from "../../machines/kv/types.ts";
import { noop } from "../../util/tasks.ts";
import { cancellation, promotion } from "../list/changes.ts";
import { type CatalogEntry, type Draft, isEnding } from "../list/entries.ts";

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
  readonly #catalog: Pick<AnyGroup, "status">;
  readonly #silentSince = new WeakMap<Draft, number>();

  constructor(host: LocalHost, catalog: Pick<AnyGroup, "status">) {
    this.#host = host;
    this.#catalog = catalog;
  }

  /**
   * Returns the command that this host should propose for a draft, if any.
   *
   * @param target The entry of the name that the draft is going to take.
   */
  async nextStep(
    draft: Draft,
    target: CatalogEntry | undefined,
    findMember: (entry: CatalogEntry) => LocalGroup | undefined,
  ): Promise<KvCommand | undefined> {
    // The deletion of the name removes the draft too.
    if (isEnding(target)) return undefined;
    if (draft.stage !== "accepted") {
      const isOver = draft.stage === "orphaned" ||
        await this.#isAbandoned(draft);
      return isOver ? cancellation(draft, "abandoned") : undefined;
    }
    if (target?.stage === "active") {
      const [old, next] = [findMember(target), findMember(draft)];
      if (old === undefined || next === undefined) return;
      // The old group keeps serving while its successor has no quorum.
      await next.barrier();
      await old.fence();
    }
    return promotion(draft, target);
  }

  async #isAbandoned(draft: Draft & { stage: "restoring" }): Promise<boolean> {
    const { id, members, role } = this.#catalog.status();
    if (draft.builder === id) return !this.building.has(draft.group);
    if (role !== "leader") return false;
    const { address } = members.find((one) => one.id === draft.builder) ?? {};
    if (address === undefined) return true;
    const { clock } = this.#host;
    const since = this.#silentSince.get(draft) ?? clock.now();
    const isBuilding = await this.#host
      .request(address, BUILDING, draft.group, { timeoutMs: ABANDONED_MS })
      .catch(noop);
    if (isBuilding === true) this.#silentSince.delete(draft);
    else this.#silentSince.set(draft, since);
    return isBuilding === false ||
      isBuilding !== true && clock.now() - since >= ABANDONED_MS;
  }
}
