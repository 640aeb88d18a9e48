/**
 * Ensures that a storage backend is opened once, closed once, and used only in
 * between.
 *
 * @module
 */
import { RaftError } from "../../src/contracts/errors.ts";
import type { OpenedStorage } from "../../src/contracts/storage.ts";
import { noop } from "../../src/util/tasks.ts";
import { isInstance } from "../../src/util/realm.ts";
import { failed } from "./errors.ts";

/** The parts of an open storage, and the content that `open` returns. */
export interface OpenResult<Parts> {
  readonly parts: Parts;
  readonly opened: OpenedStorage;
}

/** Holds the resources that exist only while the storage is open. */
export class Lifecycle<Parts> {
  readonly #file: string | undefined;
  readonly #name: string;
  #parts: Parts | undefined;
  /** Set while `open` runs. Never rejects. */
  #opening: Promise<void> | undefined;
  /** Set by the first `close`. */
  #closing: Promise<void> | undefined;

  /** `file` is the location of the data, for error messages. */
  constructor(file?: string) {
    this.#file = file;
    this.#name = file === undefined ? "the storage" : `"${file}"`;
  }

  /** True between `open` and `close`. */
  get isOpen(): boolean {
    return this.#parts !== undefined;
  }

  /** @throws {RaftError} `stopped` if the storage is not open. */
  require(): Parts {
    if (this.#parts === undefined) throw this.#stopped();
    return this.#parts;
  }

  /** Opens the storage. Can be called again only after it has rejected. */
  async open(start: () => Promise<OpenResult<Parts>>): Promise<OpenedStorage> {
    if (this.#closing !== undefined) throw this.#stopped();
    if (this.isOpen || this.#opening !== undefined) {
      throw new RaftError(
        "locked",
        `Cannot open ${this.#name}: it is already open`,
        { file: this.#file },
      );
    }
    const opening = start().then(({ opened, parts }) => {
      this.#parts = parts;
      return opened;
    }).finally(() => this.#opening = undefined);
    this.#opening = opening.then(noop, noop);
    try {
      return await opening;
    } catch (error) {
      if (isInstance(error, RangeError)) throw error;
      throw failed(`open ${this.#name}`, error);
    }
  }

  /** Calls `stop` if the storage is open, or as soon as it has opened. */
  close(stop: (parts: Parts) => Promise<void>): Promise<void> {
    if (this.#opening !== undefined) {
      return this.#opening.then(() => this.close(stop));
    }
    const parts = this.#parts;
    this.#parts = undefined;
    this.#closing ??= parts === undefined ? Promise.resolve() : stop(parts);
    return this.#closing;
  }

  #stopped(): RaftError {
    const what = this.#closing ? "it was closed" : "it is not open";
    return new RaftError("stopped", `Cannot use ${this.#name}: ${what}`);
  }
}
