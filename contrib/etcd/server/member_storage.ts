/**
 * Rejects another member's data directory before the server starts listening.
 *
 * @module
 */
import {
  type OpenedStorage,
  RaftError,
  type StorageIdentity,
} from "@balsa/raft";
import { WalStorage, type WalStorageOptions } from "@balsa/raft/storage/wal";

/** The number of the only group of the server. */
export const GROUP = 1;

/** The write-ahead log of a server. */
export class MemberStorage extends WalStorage {
  /** True if the storage is open and contains the group. */
  hasData = false;
  readonly #id: number | null;

  /** @param id The ID that the member must have, or `null` for any ID. */
  constructor(options: WalStorageOptions, id: number | null) {
    super(options);
    this.#id = id;
  }

  /**
   * Opens the log, see {@linkcode WalStorage.open}.
   *
   * @throws {RaftError} `identityMismatch` if the data belongs to another
   * member. The server would otherwise listen at the address of that member.
   */
  override async open(identity: StorageIdentity): Promise<OpenedStorage> {
    const opened = await super.open(identity);
    const id = opened.groups.find(({ group }) => group === GROUP)?.id;
    this.hasData = id !== undefined;
    if (id === undefined || this.#id === null || id === this.#id) return opened;
    await this.close();
    throw new RaftError(
      "identityMismatch",
      `Cannot start member ${this.#id}: the data belongs to member ${id}`,
    );
  }
}
