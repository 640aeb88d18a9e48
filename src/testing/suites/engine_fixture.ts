/**
 * Injects the faults of the storage cases into any key-value engine, so that
 * its author need not know how `KvStorage` lays out its rows.
 *
 * @module
 */
import {
  FIRST_KEY,
  LAST_KEY,
  numberedKey,
  PART,
} from "../../../storage/kv/keys.ts";
import { KvStorage } from "../../../storage/kv/kv_storage.ts";
import type {
  KvRow,
  OrderedKv,
  RowRange,
} from "../../../storage/kv/ordered_kv.ts";
import type { StorageUnderTest } from "./storage_fixture.ts";
import { check } from "./storage_samples.ts";

/**
 * The database of one test case.
 *
 * @internal
 */
export interface EngineUnderTest {
  /** Opens the database. Every call must open the same data. */
  open(): Promise<OrderedKv> | OrderedKv;
  /**
   * Makes later calls of `open` find only what would survive a crash at this
   * moment. The open engines are closed afterward. Without this method, they
   * are only closed, which cannot reveal a commit that is not durable or atomic.
   */
  crash?(): Promise<void> | void;
  /** Removes the database. Called after all engines were closed. */
  dispose?(): Promise<void> | void;
}

/** Opens, crashes and closes the engines of one case. */
export class EngineFixture implements StorageUnderTest {
  readonly #database: EngineUnderTest;
  readonly #open = new Set<OrderedKv>();
  #isFailing = false;

  constructor(database: EngineUnderTest) {
    this.#database = database;
  }

  async open(): Promise<OrderedKv> {
    const kv = await this.#database.open();
    this.#open.add(kv);
    return {
      name: kv.name,
      limits: kv.limits,
      isExclusive: kv.isExclusive,
      ...kv.purge && { purge: kv.purge.bind(kv) },
      ...kv.shrink && { shrink: kv.shrink.bind(kv) },
      get: (key) => kv.get(key),
      list: (range) => kv.list(range),
      commit: (operations, guard) => {
        if (!this.#isFailing) return kv.commit(operations, guard);
        this.#isFailing = false;
        return Promise.reject(new Error("The engine is broken"));
      },
      close: () => {
        this.#open.delete(kv);
        return kv.close();
      },
    };
  }

  attach(): KvStorage {
    return new KvStorage({ open: () => this.open() });
  }

  async crash(): Promise<void> {
    await this.#database.crash?.();
    await this.#closeAll();
  }

  failNextFlush(): void {
    this.#isFailing = true;
  }

  async damage(group: number, index: number): Promise<void> {
    const kv = await this.open();
    const key = numberedKey(group, PART.entries, index, 0);
    const old = await kv.get(key);
    check(old !== undefined, "get does not find a committed row");
    const value = old.map((byte, at) =>
      at === old.length - 1 ? byte ^ 4 : byte
    );
    await kv.commit([{ type: "set", key, value }]);
    await kv.close();
  }

  async fingerprint(): Promise<string> {
    // An open engine may hold a lock.
    const [held] = this.#open;
    const kv = held ?? await this.open();
    const rows = await listRows(kv, { start: FIRST_KEY, end: LAST_KEY });
    if (held === undefined) await kv.close();
    return rows.flat().map((bytes) => bytes.toHex()).join();
  }

  async dispose(): Promise<void> {
    await this.#closeAll();
    await this.#database.dispose?.();
  }

  async #closeAll(): Promise<void> {
    // A crashed engine may fail to close.
    await Promise.allSettled([...this.#open].map((kv) => kv.close()));
    this.#open.clear();
  }
}

export async function listRows(
  kv: OrderedKv,
  range: RowRange,
): Promise<KvRow[]> {
  return await Array.fromAsync(kv.list(range));
}
