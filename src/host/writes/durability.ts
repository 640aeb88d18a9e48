/**
 * Makes the Readys of one member durable.
 *
 * @module
 */
import type { GroupWrite } from "../../contracts/storage.ts";
import type { Message } from "../../core/message.ts";
import type { Ready } from "../../core/ready.ts";
import type { AppliedConf, HardState, LogIndex } from "../../core/types.ts";
import type { WriteOwner } from "../engine/write_pipeline.ts";
import type { MemberContext } from "../context/context.ts";

/** A Ready that has not been reported to the core as durable yet. */
interface Outstanding {
  readonly number: number;
  /**
   * True if the Ready has a write. A Ready without a write is durable as soon
   * as all earlier Readys are durable.
   */
  readonly written: boolean;
  readonly messages: readonly Message[];
  /** Called when the Ready is durable, within a turn of the host. */
  readonly onDurable: (() => void) | undefined;
}

/**
 * Writes the Readys of one member. Messages that depend on the written data are
 * held back until the data is durable (thesis §3.8).
 */
export class Durability implements WriteOwner {
  readonly #context: MemberContext;
  /** Only configurations with a higher index than this must be stored. */
  readonly #confIndex: LogIndex;
  /** Readys that have not been reported as durable yet, oldest first. */
  #outstanding: Outstanding[] = [];
  /** `number` of the last Ready passed to {@linkcode persist}. */
  #lastNumber = 0;
  /** The writes of all Readys up to this number are durable. */
  #durableNumber = 0;
  /**
   * A commit index that is not written yet. No message depends on it, so it
   * waits for the next write.
   */
  #unwritten: HardState | undefined;
  /** True if `#unwritten` has been waiting since the last tick. */
  #hasWaited = false;

  constructor(context: MemberContext, confIndex: LogIndex) {
    this.#context = context;
    this.#confIndex = confIndex;
  }

  /** Adds the write of a Ready to the pipeline. */
  persist(ready: Ready, onDurable?: () => void): void {
    this.#lastNumber = ready.number;
    if (ready.hardState !== undefined) this.#unwritten = ready.hardState;
    const written = ready.mustSync;
    if (written) {
      this.#context.engine.pipeline.add(
        this,
        ready.number,
        {
          group: this.#context.group,
          create: this.#bootstrapWrite(ready),
          hardState: this.#unwritten,
          snapshot: ready.snapshot,
          entries: ready.entries,
        },
        { sync: true },
      );
      this.#unwritten = undefined;
      this.#hasWaited = false;
    }
    const messages = ready.messagesAfterPersist;
    const { number } = ready;
    this.#outstanding.push({ number, written, messages, onDurable });
    if (!written) this.acknowledgeDurable();
  }

  /**
   * Returns the data that creates the group in the storage, if this member has
   * just received the bootstrap configuration.
   */
  #bootstrapWrite({ bootstrapConf: conf }: Ready): GroupWrite["create"] {
    if (conf === undefined) return undefined;
    const snapshot = { index: 0, term: 0, conf };
    return { id: this.#context.core.id, snapshot };
  }

  /**
   * Stores a configuration that was applied. The log contains it too, but the
   * next start needs this host's address before it replays the log. A replay
   * does not replace the stored configuration with an older one.
   */
  storeConf(conf: AppliedConf): void {
    const { engine: { pipeline }, group } = this.#context;
    if (conf.index <= this.#confIndex) return;
    pipeline.add(
      this,
      this.#lastNumber,
      { group, entries: [], conf },
      { sync: true },
    );
  }

  /** Flushes a commit index that has been unwritten for a whole tick. */
  tick(): void {
    if (this.#hasWaited) this.flush();
    this.#hasWaited = this.#unwritten !== undefined;
  }

  /** Writes the commit index if it is not written yet. */
  flush(): void {
    if (this.#unwritten === undefined) return;
    const { engine: { pipeline }, group } = this.#context;
    const hardState = this.#unwritten;
    this.#unwritten = undefined;
    pipeline.add(
      this,
      this.#lastNumber,
      { group, hardState, entries: [] },
      { sync: false },
    );
  }

  /**
   * Called when Ready `number` is durable. The pipeline makes this call outside
   * of turns.
   */
  written(number: number): void {
    if (number <= this.#durableNumber) return;
    this.#durableNumber = number;
    this.#context.wakeAfterWrite();
  }

  /** For the simulator. */
  get hasUnacknowledged(): boolean {
    return (this.#outstanding[0]?.number ?? Infinity) <= this.#durableNumber;
  }

  /** Sends the messages of durable Readys. Called within a turn. */
  acknowledgeDurable(): void {
    let released = 0;
    for (const ready of this.#outstanding) {
      const { number, written } = ready;
      if (written && number > this.#durableNumber) break;
      for (const message of ready.messages) this.#context.send(message);
      this.#context.core.persisted(number);
      ready.onDurable?.();
      released++;
    }
    if (released > 0) this.#outstanding = this.#outstanding.slice(released);
  }
}
