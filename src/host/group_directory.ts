/**
 * What a host knows about its groups from its catalog. The catalog is built on
 * the host, so this is the only way for the host to ask it.
 *
 * @module
 */
import type { GroupId } from "../core/types.ts";
import { formatSelector } from "../util/group_selector.ts";
import type { Words } from "../util/phrase.ts";

/** A host of the catalog, and its role in the catalog's groups. */
interface ListedHost {
  readonly id: number;
  readonly role: string;
}

/** The questions that only a running catalog can answer. */
export interface GroupListing {
  /** Returns the group to which a name refers now. */
  findGroup(name: string): GroupId | undefined;
  /** Describes the operation that is under way for a name. */
  describePending(name: string): Words | undefined;
  isReserved(group: GroupId): boolean;
  listHosts(group: GroupId): readonly ListedHost[];
}

/** On a host without a catalog, no group is named, hidden or reserved. */
export class GroupDirectory {
  /** A group keeps its name here until this host deletes its data. */
  readonly #names = new Map<GroupId, string>();
  #hasCatalog = false;
  #listing: GroupListing | undefined;
  #started: object | undefined;
  readonly #firstStart = Promise.withResolvers<object>();

  /** If true, operators write a group's number as "number:7". */
  get hasCatalog(): boolean {
    return this.#hasCatalog;
  }

  /**
   * The `HostCatalog`, once it accepts calls. The host only passes it on, to the
   * layers that can name its type.
   */
  get started(): object | undefined {
    return this.#started;
  }

  /** Called before the catalog's own group starts, whose label depends on it. */
  expectCatalog(): void {
    this.#hasCatalog = true;
  }

  /** Called once the catalog runs. */
  attach(listing: GroupListing): void {
    this.#listing = listing;
  }

  /** Called once the catalog accepts calls. */
  publish(started: object): void {
    this.#started = started;
    this.#firstStart.resolve(started);
  }

  /** Never settles if the host starts no catalog. */
  async untilStarted(): Promise<object> {
    return this.#started ?? await this.#firstStart.promise;
  }

  setName(group: GroupId, name: string): void {
    this.#names.set(group, name);
  }

  deleteName(group: GroupId): void {
    this.#names.delete(group);
  }

  /** Returns the name under which the catalog started a group. */
  nameOf(group: GroupId): string | undefined {
    return this.#names.get(group);
  }

  /** Returns a group's name or number, in the form that `--group` accepts. */
  selectorOf(group: GroupId): string {
    return formatSelector(this.nameOf(group) ?? group, this.#hasCatalog);
  }

  /**
   * Returns true if a group's name does not refer to that group now, because
   * the group is still being restored, is unclaimed, or was replaced or deleted.
   */
  isHidden(group: GroupId): boolean {
    const name = this.nameOf(group);
    return name !== undefined && this.#listing?.findGroup(name) !== group;
  }

  /** Returns true if only the catalog may start this group. */
  isReserved(group: GroupId): boolean {
    return this.#listing?.isReserved(group) ?? false;
  }

  /** Returns where a group is moving, and how to end that move. */
  describeMove(group: GroupId): Words | undefined {
    return this.#listing?.describePending(this.nameOf(group) ?? "");
  }

  /** Returns the members that the catalog wants a group to have. */
  listHosts(group: GroupId): readonly ListedHost[] {
    return this.#listing?.listHosts(group) ?? [];
  }
}
