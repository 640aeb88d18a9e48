/**
 * Advances the unfinished entries of the list: gathers what this host knows about
 * an entry, and performs the step that `next_step.ts` chooses.
 *
 * @module
 */
import type { GroupId, MemberId } from "../../core/types.ts";
import { accessOf } from "../../host/access.ts";
import type { LocalGroup } from "../../host/local_group.ts";
import type { AnyGroup } from "../../host/raft_group.ts";
import type { LocalHost } from "../../host/local_host.ts";
import { noop } from "../../util/tasks.ts";
import { sleep } from "../../util/timers.ts";
import {
  type CatalogEntry,
  groupOf,
  isDraft,
  numberOf,
  partnerOf,
} from "../list/entries.ts";
import type { Entries } from "../list/view.ts";
import { type EntryState, type EntryStep, nextStep } from "./next_step.ts";
import type { StartFailures } from "./start_failures.ts";

/** Asks a host whether the call that builds a draft is still running there. */
export const BUILDING = "balsa.catalog.building";
/** The leader cancels a draft whose host has not responded for this long. */
const ABANDONED_MS = 5_000;
const RETRY_MS = 1_000;

/** This host's list, and its members of the listed groups. */
interface ListedGroups {
  readonly options: { readonly host: LocalHost; readonly catalog: AnyGroup };
  readonly list: Entries;
  readonly building: ReadonlySet<GroupId>;
  readonly ended: AbortSignal;
  findMember(entry: CatalogEntry | undefined): LocalGroup | undefined;
  reconcileMembersOf(group: GroupId): void;
}

export class Stages {
  readonly #groups: ListedGroups;
  readonly #startFailures: StartFailures;
  /** The groups that had data here when the catalog started. */
  readonly #stored: ReadonlySet<GroupId>;
  /** The changes for which this host is taking a step. */
  readonly #busy = new Set<string>();
  /** When the builder of each draft stopped responding. */
  readonly #silentSince = new WeakMap<CatalogEntry, number>();

  constructor(groups: ListedGroups, startFailures: StartFailures) {
    this.#groups = groups;
    this.#startFailures = startFailures;
    this.#stored = new Set(groups.options.host.groups());
  }

  /** Takes an entry's next step in the background, unless one is running. */
  async advance(entry: CatalogEntry): Promise<void> {
    const { ended: signal, list, options: { host } } = this.#groups;
    // A move's fence waits for the group's quorum, and must not block a deletion.
    const key = `${entry.stage === "active" ? "move" : "change"} ${entry.name}`;
    if (this.#busy.has(key)) return;
    this.#busy.add(key);
    try {
      const failed = await this.#startFailures.find(entry);
      // The entry may have changed meanwhile. A draft that has been promoted would
      // be its own partner, and be fenced as the old group.
      if (list.all.get(entry.name) !== entry) return;
      const state = this.#describe(entry, failed);
      // Leadership of a draft may have passed from its builder to this host.
      if (isDraft(entry) && state.own?.conf.voters.length !== 1) {
        this.#groups.reconcileMembersOf(groupOf(entry) ?? 0);
      }
      await this.#perform(nextStep(state), state);
    } catch {
      // The commands are conditional, so any host can repeat them after a failure.
      await sleep(RETRY_MS, { clock: host.clock, signal });
    } finally {
      this.#busy.delete(key);
    }
  }

  #describe(entry: CatalogEntry, failed: readonly MemberId[]): EntryState {
    const { building, list, options: { catalog } } = this.#groups;
    const group = numberOf(entry) ?? 0;
    const partner = list.all.get(partnerOf(entry));
    const absent = accessOf(catalog)?.core.absent ?? [];
    return {
      entry,
      partner,
      catalog: { ...catalog.status(), absent },
      own: this.#groups.findMember(entry)?.status(),
      runsPartner: this.#groups.findMember(partner) !== undefined,
      failed,
      isBuilding: building.has(group),
      predatesRecovery: list.predatesRecovery(entry),
      missed: this.#stored.has(group) && list.isMissedByRecovery(entry)
        ? group
        : undefined,
    };
  }

  async #perform(
    step: EntryStep,
    { entry, partner }: EntryState,
  ): Promise<void> {
    switch (step.type) {
      case "wait":
        return;
      case "fenceMove":
        await this.#memberOf(entry).fence("move");
        return;
      case "recordName":
        await this.#memberOf(entry).recordName(entry.name);
        break;
      case "fence":
        await this.#memberOf(entry).fence();
        break;
      case "switch": {
        const old = this.#memberOf(partner);
        // The old group keeps serving while its successor has no quorum.
        await this.#memberOf(entry).barrier();
        await old.fence();
        break;
      }
      case "askBuilder":
        if (!await this.#isAbandoned(entry, step.address)) return;
        break;
      default:
        step.type satisfies "propose";
    }
    await this.#groups.options.catalog.propose(step.command);
  }

  /** Returns true if the builder at `address` has given up, or has long been silent. */
  async #isAbandoned(draft: CatalogEntry, address: string): Promise<boolean> {
    const { host } = this.#groups.options;
    const since = this.#silentSince.get(draft) ?? host.clock.now();
    const isBuilding = await host
      .request(address, BUILDING, groupOf(draft), { timeoutMs: ABANDONED_MS })
      .catch(noop);
    if (isBuilding === true) this.#silentSince.delete(draft);
    else this.#silentSince.set(draft, since);
    return isBuilding === false ||
      isBuilding !== true && host.clock.now() - since >= ABANDONED_MS;
  }

  #memberOf(entry: CatalogEntry | undefined): LocalGroup {
    const member = this.#groups.findMember(entry);
    if (member === undefined) {
      throw new Error("The step's group has not started");
    }
    return member;
  }
}
