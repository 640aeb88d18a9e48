/**
 * Replaces the damaged state of a running member. A second machine restores the
 * stored snapshot and replays the log up to the applied index. The member's own
 * machine then restores a snapshot of it, so its state never goes back.
 *
 * @module
 */
import type { CacheHooks } from "../../contracts/machine_internals.ts";
import { MachineRunner } from "../../rsm/machine_runner.ts";
import { sleep } from "../../util/timers.ts";
import type { MemberContext } from "../context/context.ts";
import { paced, SLICE_BYTES } from "./chunk_streams.ts";
import { restoreStored, type Snapshots } from "./snapshots.ts";

/** Minimum time between two rebuilds. */
const REST_MS = 1_000;
/**
 * The member stops after this many failures. One or two can be harmless: a newer
 * snapshot may replace the stored one, or the log, during an attempt.
 */
const MAX_FAILURES = 3;

export class Rebuilder {
  readonly #context: MemberContext;
  readonly #snapshots: Snapshots;
  readonly #cache: CacheHooks;
  #isReady = true;
  #failures = 0;

  constructor(context: MemberContext, snapshots: Snapshots, cache: CacheHooks) {
    this.#context = context;
    this.#snapshots = snapshots;
    this.#cache = cache;
    cache.scrub(snapshots.signal, ({ file = "", message, offset = 0 }) => {
      const damage = { group: context.group, file, offset, reason: message };
      context.engine.events.stream.emit({ type: "damaged", damage });
      this.#failures = 0;
      context.wake();
    });
  }

  get isDue(): boolean {
    return this.#isReady && this.#context.applier.isFree &&
      this.#cache.isDamaged();
  }

  async run(): Promise<void> {
    const { applier, clock, core, runner } = this.#context;
    const { signal } = this.#snapshots;
    // The log stays as it is, so nothing reads the term.
    const meta = { index: runner.appliedIndex, term: 0, conf: core.conf };
    const chunks = paced(this.#replay(meta.index), { clock, signal });
    const restored = runner.restore(meta, chunks);
    this.#isReady = false;
    // Counts as an apply, so that a leader hands over if it takes long.
    applier.pauseFor(restored, 1);
    await restored.catch((error) => {
      if (++this.#failures === MAX_FAILURES) throw error;
    });
    this.#context.inTurn(() => applier.finished());
    await sleep(REST_MS, { clock, signal });
    this.#context.inTurn(() => this.#isReady = true);
  }

  /** Yields a snapshot of the state at `through`. */
  async *#replay(through: number): AsyncGenerator<Uint8Array> {
    const { clock, engine: { pipeline, storage }, group } = this.#context;
    const { index, signal } = this.#snapshots;
    const pace = { clock, signal };
    const twin = new MachineRunner(this.#cache.createTwin());
    try {
      await twin.open();
      // An applied entry may still be on its way to this member's storage.
      await pipeline.barrier();
      if (index > 0) await restoreStored(twin, storage, { group, index }, pace);
      while (twin.appliedIndex < through) {
        const range = { group, from: twin.appliedIndex + 1, through };
        const entries = await storage.read({ ...range, maxBytes: SLICE_BYTES });
        await twin.apply(entries);
        await sleep(0, pace);
        signal.throwIfAborted();
      }
      twin.computedBy = this.#context.runner.computedBy;
      yield* twin.snapshot().chunks();
    } finally {
      await twin.close();
    }
  }
}
