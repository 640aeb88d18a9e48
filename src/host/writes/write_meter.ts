/**
 * Measures how long sampled writes take to be appended, stored and committed.
 *
 * @module
 */
import type { MeasuredWrite } from "../../contracts/host_metrics.ts";
import type { MemberContext } from "../context/context.ts";
import type { AppendListener, ProposalProgress } from "./proposal.ts";

/** A stage that a sampled write has yet to reach. */
interface Sample {
  readonly stage: "stored" | "committed";
  readonly write: MeasuredWrite;
  readonly progress: ProposalProgress;
}

/** Reports the stages of one member's writes to the host's metrics. */
export class WriteMeter {
  readonly #context: MemberContext;
  readonly #samples = new Set<Sample>();

  constructor(context: MemberContext) {
    this.#context = context;
  }

  /** Calls `propose`, with a listener if the metrics sample this write. */
  measure<T>(
    propose: (listener?: AppendListener) => Promise<T>,
    name?: string,
  ): Promise<T> {
    const { engine: { metrics }, group } = this.#context;
    const write = metrics?.startWrite(group, name) ?? null;
    if (write === null) return propose();
    const committed = propose((progress) => {
      write.reached("appended");
      this.#samples.add({ stage: "stored", write, progress });
      this.#samples.add({ stage: "committed", write, progress });
    });
    committed.then(() => write.ended(), (error) => write.ended(error));
    return committed;
  }

  /** Must run before a turn submits proposals, while retries are still queued. */
  recordProgress(): void {
    if (this.#samples.size === 0) return;
    const { core } = this.#context;
    for (const sample of this.#samples) {
      const { progress, stage, write } = sample;
      const through = stage === "stored" ? core.stableIndex : core.commitIndex;
      // A retry starts over when it is appended at its new index.
      if (progress.stage === "queued") this.#samples.delete(sample);
      else if (progress.index <= through) {
        this.#samples.delete(sample);
        write.reached(stage);
      }
    }
  }
}
