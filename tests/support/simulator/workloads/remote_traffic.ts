/**
 * Reads the remote client's requests and responses, to count the situations that
 * its callers cannot see. No check depends on it.
 *
 * @module
 */
import { decodeResponse } from "../../../../src/codec/client_cbor.ts";
import type { LogIndex } from "../../../../src/core/types.ts";
import type {
  Order,
  RequestBody,
  ResponseBody,
  Result,
} from "../../../../src/rpc/protocol.ts";
import type { MarkCounter } from "../../../../src/simulator/base/marks.ts";
import { getOrAdd } from "../../../../src/util/maps.ts";
import type { RemoteMark } from "../marks.ts";
import type { RemoteChecks, RemoteCommand } from "./remote_checks.ts";

/** One call of `fetch`, which the network may duplicate. */
interface ObservedAttempt {
  /** Reports that a copy has reached a member. */
  arrived(): void;
  /** Reports a reset or a response, with its body if that is CBOR. */
  ended(cbor?: Uint8Array): void;
}

interface Attempt {
  readonly signal: AbortSignal | null | undefined;
  hasEnded: boolean;
}

/** An attempt that can run commands. */
interface Write extends Attempt {
  readonly order: Order;
  readonly last: number;
  readonly commands: readonly RemoteCommand[];
  arrivalCount: number;
  /** True if it has reached a member before its predecessor did. */
  isEarly: boolean;
  /** True if all its commands had run when it last arrived. */
  isRepeated: boolean;
}

export class RemoteTraffic {
  readonly #checks: RemoteChecks;
  readonly #marks: MarkCounter<RemoteMark>;
  /** The writes of each session by its nonce, oldest first. */
  readonly #sessions = new Map<string, Write[]>();
  /** Set if the client has its latest index from a query. */
  #queriedIndex: LogIndex | undefined;

  constructor(checks: RemoteChecks, marks: MarkCounter<RemoteMark>) {
    this.#checks = checks;
    this.#marks = marks;
  }

  /** Reports a request with commands or queries. */
  sent(body: RequestBody<unknown>, signal: Attempt["signal"]): ObservedAttempt {
    const { calls, once, order, type } = body;
    if (typeof once !== "object" || order === undefined) {
      const attempt = { signal, hasEnded: false };
      const ended = (cbor?: Uint8Array) => {
        const { results = [] } = this.#end(attempt, cbor, type) ?? {};
        if (type === "query" && countServed(results) > 1) {
          this.#marks.hit("remoteQueriesShared");
        }
      };
      return { arrived: () => {}, ended };
    }
    const session = getOrAdd(this.#sessions, once.nonce, () => []);
    const write: Write = {
      signal,
      order,
      last: order.first + calls.length - 1,
      commands: calls.flatMap((it) => this.#checks.find(it?.input) ?? []),
      hasEnded: false,
      arrivalCount: 0,
      isEarly: false,
      isRepeated: false,
    };
    const earlier = session.filter(({ last }) => last === write.last);
    session.push(write);
    if (calls.includes(null)) this.#marks.hit("remotePlaceholderSent");
    if (earlier.length > 0) this.#countResend(write, earlier);
    else if (once.afterIndex === this.#queriedIndex) {
      this.#marks.hit("remotePreparedByQuery");
    }
    return {
      arrived: () => this.#countArrival(write, session),
      ended: (cbor) => {
        const response = this.#end(write, cbor, type);
        if (response) this.#countResponse(write, earlier, response);
      },
    };
  }

  /** Returns the response if the client reads it, and it has served a call. */
  #end(
    attempt: Attempt,
    cbor: Uint8Array | undefined,
    type: RequestBody["type"],
  ): ResponseBody | undefined {
    if (!isOpen(attempt)) return;
    attempt.hasEnded = true;
    const response = cbor && decodeResponse(cbor) as ResponseBody;
    if (response?.index === undefined) return;
    this.#queriedIndex = type === "query" ? response.index : undefined;
    const errors = response.results?.map((it) => it?.error) ?? [];
    if (errors.some((it) => it?.code === "forbidden")) {
      this.#marks.hit("remoteDeniedBesideAdmitted");
    }
    if (errors.some((it) => it?.hasThrown)) {
      this.#marks.hit("remoteAuthorizeFailedBesideAdmitted");
    }
    return response;
  }

  #countResend({ commands, order }: Write, earlier: readonly Write[]): void {
    if (commands.some((it) => it.tagged.idempotencyKey)) {
      this.#marks.hit("remoteKeyResent");
    }
    const previous = earlier.at(-1) as Write;
    if (previous.order.after > order.after) {
      this.#marks.hit("remoteResentWithoutPredecessor");
    }
  }

  #countArrival(write: Write, session: readonly Write[]): void {
    const { commands, order: { after } } = write;
    const isDecided = (command: RemoteCommand) => command.isDecided;
    write.arrivalCount++;
    write.isRepeated = commands.every(isDecided);
    write.isEarly = after > 0 &&
      !session.some((it) => it.last === after && it.arrivalCount > 0);
    const isOvertaken = !commands.some(isDecided) &&
      session.some((it) => it.last > write.last && it.commands.some(isDecided));
    if (isOvertaken) this.#marks.hit("remoteLateCopyOvertaken");
    if (commands.some((it) => it.tagged.idempotencyKey && it.hasMetBug)) {
      this.#marks.hit("remoteKeyArrivedAfterBug");
    }
  }

  #countResponse(
    write: Write,
    earlier: readonly Write[],
    { results = [] }: ResponseBody,
  ): void {
    const { commands, isEarly, isRepeated, order } = write;
    const marks = this.#marks;
    const servedCount = countServed(results);
    if (earlier.some(isOpen)) marks.hit("remoteHedgeWon");
    if (servedCount > 1) marks.hit("remoteCommandsShared");
    if (new Set(commands.flatMap((it) => it.tagged.caller ?? [])).size > 1) {
      marks.hit("remoteIdentitiesMixed");
    }
    if (results.filter((it) => it !== null).length < commands.length) {
      marks.hit("remoteHandedBack");
    }
    if (
      results.some((it) => it?.error?.code === "timeout" && it.error.isFinal)
    ) {
      marks.hit("remoteOvertaken");
    }
    if (servedCount === 0) return;
    if (isRepeated) return marks.hit("remoteAnsweredFromTable");
    if (order.after > 0) marks.hit(isEarly ? "remoteHeld" : "remotePipelined");
  }
}

function countServed(results: readonly (Result | null)[]): number {
  return results.filter((it) => it && !it.error).length;
}

function isOpen({ hasEnded, signal }: Attempt): boolean {
  return !hasEnded && !signal?.aborted;
}
