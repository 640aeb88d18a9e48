/**
 * Measures the stages of one proposal.
 *
 * @module
 */
import type { MeasuredWrite } from "../contracts/host_metrics.ts";
import { isInstance } from "../util/realm.ts";
import type { Histogram } from "./text.ts";

/** The subset of an OpenTelemetry span that Balsa uses. */
export interface WriteSpan {
  /** Records that a stage was reached now. */
  addEvent(name: string): unknown;
  /** Records the error with which the proposal failed. */
  recordException(error: Error): void;
  /** Called with code 2 (`ERROR`) if the proposal failed. */
  setStatus(status: { code: number; message?: string }): unknown;
  /** Ends the span. */
  end(): void;
}

/**
 * The subset of an OpenTelemetry tracer that Balsa uses. Get one from
 * `trace.getTracer("name")` of `@opentelemetry/api`.
 *
 * @internal
 */
export interface WriteTracer {
  /** Starts a span. Its parent is the active span of the caller. */
  startSpan(
    name: string,
    options: { attributes: Record<string, string | number> },
  ): WriteSpan;
}

/** How long each stage of the measured writes took. */
export type WriteStages = Readonly<
  Record<"queue" | "disk" | "quorum" | "apply", Histogram>
>;

/** Measures one proposal, for the histograms, for a trace, or for both. */
export class WriteTimer implements MeasuredWrite {
  readonly #stages: WriteStages | null;
  readonly #span: WriteSpan | undefined;
  readonly #startedAt: number = performance.now();
  #appendedAt = 0;
  /** 0 until a quorum has the command. */
  #committedAt = 0;
  #hasEnded = false;

  constructor(stages: WriteStages | null, span: WriteSpan | undefined) {
    this.#stages = stages;
    this.#span = span;
  }

  reached(stage: "appended" | "stored" | "committed"): void {
    const now = performance.now();
    if (!this.#hasEnded) this.#span?.addEvent(stage);
    if (stage === "appended") {
      this.#appendedAt = now;
      this.#stages?.queue.observe(now - this.#startedAt);
    } else if (stage === "stored") {
      this.#stages?.disk.observe(now - this.#appendedAt);
    } else {
      this.#committedAt = now;
      this.#stages?.quorum.observe(now - this.#appendedAt);
    }
  }

  ended(error?: unknown): void {
    this.#hasEnded = true;
    if (error === undefined) {
      if (this.#committedAt === 0) return this.#span?.end();
      this.#stages?.apply.observe(performance.now() - this.#committedAt);
    } else {
      const failure = isInstance(error, Error) ? error : new Error(`${error}`);
      this.#span?.recordException(failure);
      this.#span?.setStatus({ code: 2, message: failure.message });
    }
    this.#span?.end();
  }
}
