/**
 * Calls an engine in a worker thread. Nothing can interrupt SQLite, so SQL that
 * may be slow must not run in the thread that sends Raft's heartbeats.
 *
 * @module
 */
import { Worker } from "node:worker_threads";
import { messageOf, RaftError } from "../contracts/errors.ts";
import type { Engine, EngineOptions, Job, JobReply } from "./engine.ts";
import { closedError } from "./files.ts";
import { fromPlain, type PlainOutcome } from "./sql_error.ts";
import type { StatementMeter } from "./statement_meter.ts";
import { SOURCE } from "./thread_source.ts";

/** Answers the jobs of an engine in order. The simulator has its own. */
export interface EngineWorker {
  postMessage(job: Job): void;
  on(event: "message", listener: (reply: JobReply) => void): unknown;
  on(event: "error" | "exit", listener: (cause: unknown) => void): unknown;
  terminate(): unknown;
}

export type StartWorker = (options: EngineOptions) => EngineWorker;

export function startWorker(workerData: EngineOptions): EngineWorker {
  // Inherited flags would load the application's preloaded modules again.
  return new Worker(SOURCE, { eval: true, execArgv: [], workerData });
}

export class Thread {
  readonly #worker: EngineWorker;
  readonly #waiting: ((outcome: PlainOutcome) => void)[] = [];
  readonly #meter: StatementMeter | undefined;
  #ended: { readonly error: unknown } | undefined;

  constructor(worker: EngineWorker, meter?: StatementMeter) {
    this.#worker = worker;
    this.#meter = meter;
    worker.on("message", (reply) => {
      for (const call of reply.calls ?? []) meter?.stats?.add(...call);
      this.#waiting.shift()?.(reply);
    });
    const die = (cause: unknown) => {
      const message = `A thread of the database has died: ${messageOf(cause)}`;
      this.stop(new RaftError("storageFailed", message, { cause }));
    };
    worker.on("error", die);
    worker.on("exit", (code) => die(`exit code ${code}`));
  }

  get hasEnded(): boolean {
    return this.#ended !== undefined;
  }

  async call<Method extends keyof Engine>(
    method: Method,
    ...values: Parameters<Engine[Method]>
  ): Promise<Awaited<ReturnType<Engine[Method]>>> {
    if (this.#ended !== undefined) throw this.#ended.error;
    this.#meter?.start();
    this.#worker.postMessage([method, ...values]);
    const outcome = fromPlain(
      await new Promise((resolve) => this.#waiting.push(resolve)),
    );
    if ("error" in outcome) throw outcome.error;
    return outcome.value as Awaited<ReturnType<Engine[Method]>>;
  }

  /** Fails all jobs. A running statement continues until it ends by itself. */
  stop(error: unknown = closedError()): void {
    if (!this.hasEnded) this.#meter?.abandon();
    this.#ended ??= { error };
    for (const resolve of this.#waiting.splice(0)) resolve(this.#ended);
    this.#worker.terminate();
  }
}
