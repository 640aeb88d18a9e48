/**
 * Links the copy of a named query to its original. A member copies the input as
 * plain data, so the machine cannot write `readAt` into the caller's object.
 *
 * @module
 */
import type { LogIndex } from "../../core/types.ts";

/** A query, and the applied index at which the machine answered it. */
export interface TrackedQuery {
  readonly query: unknown;
  readAt: LogIndex;
  /** Set in a copy. */
  readonly originalId?: number;
  /** Set by a remote client, which gets this object in place of the answer. */
  readonly isRemote?: boolean;
}

export class CopiedQueries {
  readonly #originals = new Map<number | undefined, TrackedQuery>();
  #count = 0;

  /** Calls `send` with an input whose copies report to `original`. */
  async send<T>(
    original: TrackedQuery,
    send: (input: TrackedQuery) => Promise<T>,
  ): Promise<T> {
    const originalId = ++this.#count;
    this.#originals.set(originalId, original);
    try {
      return await send({ ...original, originalId });
    } finally {
      this.#originals.delete(originalId);
    }
  }

  /** Records the index at which a machine has answered a query or its copy. */
  recordRead(query: TrackedQuery, index: LogIndex): void {
    (this.#originals.get(query.originalId) ?? query).readAt = index;
  }
}
