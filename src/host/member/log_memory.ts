/**
 * Keeps the entries that a member has in memory within the host's limits, and
 * reads the others from the storage when the core needs them.
 *
 * @module
 */
import type { Message } from "../../core/message.ts";
import type { Load, Ready } from "../../core/ready.ts";
import { entryBytes, type LogIndex } from "../../core/types.ts";
import type { MemberContext } from "../context/context.ts";
import type { Share } from "../limits/shared_limits.ts";

export class LogMemory {
  readonly #context: MemberContext;
  readonly #unwritten: Share;
  readonly #loads: Share;
  /** Upper bound on the bytes that pending storage reads will return. */
  #loadingBytes = 0;
  /** The last entry that was passed to the applier. */
  #applyingIndex: LogIndex = 0;

  constructor(context: MemberContext) {
    const { core, logSize: size, settings: { core: config } } = context;
    this.#context = context;
    const pinnedBytes = () =>
      size.bytesAfter(Math.min(core.commitIndex, core.stableIndex));
    context.share("tails", {
      ownLimit: config.maxTailBytes,
      measure: () => Math.max(0, core.tailBytes - pinnedBytes()),
      // The entries of an append share a buffer, which a short tail would retain.
      shrink: (bytes) =>
        core.trimTail(
          bytes < config.maxAppendBytes ? 0 : bytes + pinnedBytes(),
        ),
    });
    this.#unwritten = context.share("unwritten", {
      ownLimit: config.maxInflightBytes,
      measure: () => size.bytesAfter(core.stableIndex),
    });
    this.#loads = context.share("loads", {
      measure: () =>
        this.#loadingBytes +
        Math.max(
          0,
          size.bytesAfter(core.appliedIndex) -
            size.bytesAfter(this.#applyingIndex),
        ),
    });
  }

  /**
   * Returns false for an append that has to be dropped because the disk is behind.
   * Each leader limits only its own appends in flight, and resends lost ones.
   */
  admits(message: Message): boolean {
    if (message.type !== "appendEntries") return true;
    let bytes = 0;
    for (const entry of message.entries) bytes += entryBytes(entry);
    return bytes === 0 || this.#unwritten.admits(bytes);
  }

  /** Starts reading the entries that the core has requested. */
  dispatch(
    { committedEntries, loads }: Pick<Ready, "committedEntries" | "loads">,
  ): void {
    this.#applyingIndex = committedEntries.at(-1)?.index ?? this.#applyingIndex;
    for (const load of loads) {
      this.#context.tasks.start(
        this.#read(load),
        (error) =>
          this.#context.inTurn(() => loadFailed(this.#context, load, error)),
      );
    }
  }

  async #read(load: Load): Promise<void> {
    const { core, engine: { storage }, group } = this.#context;
    const maxBytes = this.#loads.admits(load.maxBytes)
      ? load.maxBytes
      : Math.min(load.maxBytes, this.#loads.guaranteed);
    this.#loadingBytes += maxBytes;
    this.#loads.update();
    try {
      const entries = await storage.read({ group, ...load, maxBytes });
      this.#context.inTurn(() => core.entriesLoaded(load, entries));
    } finally {
      this.#loadingBytes -= maxBytes;
    }
  }
}

/** A failed read is fatal only if the entries had to be applied. */
function loadFailed(context: MemberContext, load: Load, error: unknown): void {
  const { core } = context;
  if (load.purpose !== "apply") core.loadFailed(load);
  // If a snapshot has replaced the entries, they are no longer needed.
  else if (load.through > core.appliedIndex) context.fail(error);
}
