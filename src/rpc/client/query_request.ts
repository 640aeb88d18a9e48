/**
 * One request with queries, and its retries.
 *
 * @module
 */
import { copyError } from "../../contracts/errors.ts";
import type { Answer, Attempt, Failure } from "./failover.ts";
import {
  type ReadResponse,
  type RemoteCall,
  type RequestContext,
  SharedRequest,
  toLocalFailure,
} from "./shared_request.ts";

/** Receives the queries whose results did not fit in a response beside the others. */
export type OnResponse = (
  servedCount: number,
  returned: readonly RemoteCall[],
) => void;

export class QueryRequest extends SharedRequest {
  readonly #onResponse: OnResponse;

  constructor(
    context: RequestContext,
    calls: readonly RemoteCall[],
    onResponse: OnResponse,
  ) {
    super(context, calls);
    this.#onResponse = onResponse;
  }

  /** Settles or hands on every call. Never rejects. */
  async run(): Promise<void> {
    try {
      await this.exchange(
        "read",
        (attempt) => this.#attempt(attempt).catch(toLocalFailure),
      );
    } catch (error) {
      for (const call of this.openCalls) call.reject(error);
    }
  }

  async #attempt(attempt: Attempt): Promise<Answer<void>> {
    const last = await this.post(
      attempt,
      { type: "query", consistency: this.first.consistency },
      // The retry of a failed query must not wait for the undecided ones.
      (part) => this.#branch([...this.#settle(part).keys()]),
    );
    const failures = this.#settle(last);
    const [failure] = failures.values();
    if (failure === undefined) {
      const leader = last.body.isLeader ? attempt.address : undefined;
      return { value: undefined, leader };
    }
    // Each query must end with its own error.
    this.#branch(
      [...failures.keys()].filter((at) =>
        failures.get(at)?.error.message !== failure.error.message
      ),
    );
    return failure;
  }

  /** Returns why each remaining query needs another attempt, by position. */
  #settle({ outcomes }: ReadResponse): Map<number, Failure> {
    const failures = new Map<number, Failure>();
    const returned: RemoteCall[] = [];
    for (const [at, outcome] of outcomes) {
      if (outcome === null) returned.push(this.take(at));
      else if (!("isFinal" in outcome)) this.take(at).resolve(outcome);
      else {
        const error = copyError(outcome.error, { outcome: undefined });
        if (error.code === "groupMoving") this.context.sessions.forget();
        if (error.retryable) failures.set(at, { ...outcome, error });
        else this.take(at).reject(error);
      }
    }
    this.#onResponse(outcomes.size - failures.size - returned.length, returned);
    return failures;
  }

  /** Moves some queries to a request that retries on its own. */
  #branch(positions: readonly number[]): void {
    if (positions.length === 0) return;
    const calls = positions.map((at) => this.take(at));
    void new QueryRequest(this.context, calls, this.#onResponse).run();
  }
}
