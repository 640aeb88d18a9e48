/**
 * The fixture of the storage cases.
 *
 * @module
 */
import type { OpenedStorage, Storage } from "../../contracts/storage.ts";
import {
  append,
  commands,
  contents,
  createGroup,
  DEPLOYMENT,
} from "./storage_samples.ts";

/** The backing store of one test case, with methods to inject faults. */
export interface StorageUnderTest {
  /** Returns a new, unopened storage on the backing store. */
  attach(): Storage;
  /**
   * Simulates a power failure or a process crash while the last attached
   * storage is open. Flushed data must survive. The latest unflushed batches
   * may be lost, as rule 1 of {@linkcode Storage} describes. Pending calls of
   * the storage may reject or never settle.
   */
  crash(): Promise<void>;
  /** Makes the next flush fail, but not the flushes after it. */
  failNextFlush(): void;
  /**
   * Corrupts one stored entry. Called after the entry and some later data were
   * flushed, while no storage has the data open.
   */
  damage(group: number, index: number): Promise<void>;
  /** Returns a string that changes whenever the stored bytes do. */
  fingerprint(): Promise<string>;
  /** Removes the data. Called after all storages were closed or crashed. */
  dispose(): Promise<void>;
}

/** Test cases, keyed by the rule that they check. */
export type StorageCases = Readonly<
  Record<string, (fixture: StorageFixture) => Promise<void>>
>;

/** Opens, crashes and closes the storages of one case. */
export class StorageFixture {
  readonly data: StorageUnderTest;
  readonly #open: Set<Storage> = new Set();

  /** `data` must be empty. */
  constructor(data: StorageUnderTest) {
    this.data = data;
  }

  async open(
    deployment: string = DEPLOYMENT,
  ): Promise<[Storage, OpenedStorage]> {
    const storage = this.data.attach();
    const opened = await storage.open({ deployment });
    this.#open.add(storage);
    return [storage, opened];
  }

  /**
   * Opens the storage and creates group 1 with entries 1 to `last` in term 1.
   */
  async openGroup(last: number): Promise<Storage> {
    const [storage] = await this.open();
    await storage.write([createGroup(1), append(1, commands(1, 1, last))]);
    return storage;
  }

  /** Crashes and reopens the storage. */
  async reopen(deployment?: string): Promise<[Storage, OpenedStorage]> {
    this.#open.clear();
    await this.data.crash();
    return await this.open(deployment);
  }

  /** Closes and reopens the storage, and returns its contents. */
  async readBack(storage: Storage): Promise<unknown> {
    await storage.close();
    const [again, opened] = await this.open();
    const state = await contents(again, opened);
    await again.close();
    return state;
  }

  /** Closes all open storages and removes the data. */
  async dispose(): Promise<void> {
    for (const storage of this.#open) await storage.close();
    await this.data.dispose();
  }
}
