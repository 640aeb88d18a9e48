/**
 * Finds the hosts that vote in the catalog, but cannot run a named group.
 *
 * @module
 */
import { isRaftError } from "../../contracts/errors.ts";
import type { Problem } from "../../contracts/problems.ts";
import type { MemberId } from "../../core/types.ts";
import type { AnyGroup } from "../../host/raft_group.ts";
import type { LocalHost } from "../../host/local_host.ts";
import { CATALOG_GROUP, type CatalogEntry } from "../list/entries.ts";

/** Asks a host whether its latest start of a group has failed or is overdue. */
export const START_FAILED = "balsa.catalog.startFailed";
/**
 * Interval and timeout of `START_FAILED` requests. Most groups become active
 * before the first request is due.
 */
const ASK_MS = 1_000;

/** What the catalog's leader has learned from the other hosts. */
export class StartFailures {
  readonly #host: LocalHost;
  readonly #catalog: Pick<AnyGroup, "status">;
  readonly #askedAt = new WeakMap<CatalogEntry, number>();
  /** Whether each witness that has responded runs the catalog. */
  readonly #witnesses = new Map<MemberId, boolean>();

  constructor(host: LocalHost, catalog: Pick<AnyGroup, "status">) {
    this.#host = host;
    this.#catalog = catalog;
  }

  /** Returns the initial members that cannot start, if it is time to ask them. */
  async find(entry: CatalogEntry): Promise<MemberId[]> {
    if (entry.stage !== "bootstrapping") return [];
    const { clock } = this.#host;
    const askedAt = this.#askedAt.getOrInsert(entry, clock.now());
    if (clock.now() - askedAt < ASK_MS) return [];
    if (this.#catalog.status().role !== "leader") return [];
    const answers = await Promise.all(
      entry.members.map(({ address }) => this.#ask(address, entry.group)),
    );
    this.#askedAt.set(entry, clock.now());
    return entry.members.filter((_, at) => answers[at]).map(({ id }) => id);
  }

  /**
   * Checks that each witness runs the catalog. Otherwise, a witness without the
   * named groups would go unnoticed until its vote is needed.
   */
  async checkWitnesses(): Promise<void> {
    for (const { address, id } of this.#activeWitnesses()) {
      if (this.#witnesses.get(id)) continue;
      const hasFailed = await this.#ask(address, CATALOG_GROUP);
      if (hasFailed !== undefined) this.#witnesses.set(id, !hasFailed);
    }
  }

  problems(): Problem[] {
    if (this.#witnesses.size === 0) return [];
    return this.#activeWitnesses()
      .filter(({ id }) => this.#witnesses.get(id) === false)
      .map(({ id }) => ({
        code: "catalogBlocked",
        subject: `witness ${id}`,
        message:
          `Witness ${id} does not vote in the named groups: call startCatalog on its host, or remove it`,
      }));
  }

  /** Empty unless this host leads the catalog. */
  #activeWitnesses() {
    return this.#catalog.status().members
      .filter(({ role, state }) => role === "witness" && state === "replicate");
  }

  /**
   * Returns true if the host cannot start the group or runs no catalog, and
   * `undefined` if it does not respond.
   */
  #ask(address: string, group: number): Promise<boolean | undefined> {
    return this.#host
      .request(address, START_FAILED, group, { timeoutMs: ASK_MS })
      .then(
        (answer) => answer === true,
        (error) => isRaftError(error, "responderFailed") || undefined,
      );
  }
}
