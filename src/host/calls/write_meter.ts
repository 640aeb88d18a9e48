/**
 * Measures how long sampled writes take to be appended, stored and committed.
 *
 * @module
 */
import type { MeasuredWrite } from "../../contracts/host_metrics.ts";
import type { LogIndex } from "../../core/types.ts";
import type { MemberContext } from "../context/context.ts";
import type { AppendListener, ProposalProgress } from "./proposal.ts";

interface Sample {
  readonly write: MeasuredWrite;
  readonly progress: ProposalProgress;
}

/** Reports the stages of one member's writes to the host's metrics. */
export class WriteMeter {
  readonly #context: MemberContext;
  readonly #awaiting = {
    stored: new Set<Sample>(),
    committed: new Set<Sample>(),
  };

  constructor(context: MemberContext) {
    this.#context = context;
  }

  /** Calls `propose`, with a listener if the metrics sample this write. */
  measure<T>(propose: (listener?: AppendListener) => Promise<T>): Promise<T> {
    const { engine: { metrics }, group } = this.#context;
    const write = metrics?.startWrite(group) ?? null;
    if (write === null) return propose();
    const committed = propose((progress) => {
      write.reached("appended");
      this.#awaiting.stored.add({ write, progress });
      this.#awaiting.committed.add({ write, progress });
    });
    committed.then(() => write.ended(), (error) => write.ended(error));
    return committed;
  }

  /** Must run before a turn submits proposals, while retries are still queued. */
  recordProgress(): void {
    const { commitIndex, stableIndex } = this.#context.core;
    this.#record("stored", stableIndex);
    this.#record("committed", commitIndex);
  }

  #record(stage: "stored" | "committed", through: LogIndex): void {
    const samples = this.#awaiting[stage];
    for (const sample of samples) {
      const { progress, write } = sample;
      // A retry starts over when it is appended at its new index.
      if (progress.stage === "queued") samples.delete(sample);
      else if (progress.index <= through) {
        samples.delete(sample);
        write.reached(stage);
      }
    }
  }
}
