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

export class RemoteTraffic {
  readonly #checks: RemoteChecks;
  readonly #marks: MarkCounter<RemoteMark>;
  /** The attempts of each write by its nonce, oldest first. */
  readonly #attempts = new Map<string, Attempt[]>();
  /** The nonces of the writes that have reached a member. */
  readonly #arrived = new Set<string>();
  /** The nonces of the writes that a later one has canceled. */
  readonly #canceled = new Set<string>();
  /** Set if the client has its latest index from a query. */
  #queriedIndex: LogIndex | undefined;

  constructor(checks: RemoteChecks, marks: MarkCounter<RemoteMark>) {
    this.#checks = checks;
    this.#marks = marks;
  }

  /** Reports a request with commands or queries. */
  sent(
    { calls, hints, once, type }: RequestBody<unknown>,
    signal: Attempt["signal"],
  ): ObservedAttempt {
    const isQuery = type === "query";
    const attempt = { signal, hasEnded: false };
    let commands: RemoteCommand[] = [];
    let earlier: Attempt[] = [];
    const order: Partial<Order> = hints?.order ?? {};
    /** True if it has reached a member before its predecessor did. */
    let isEarly = false;
    if (typeof once === "object") {
      commands = calls.flatMap((it) => this.#checks.find(it?.input) ?? []);
      earlier = this.#attempts.get(once.nonce) ?? [];
      this.#attempts.set(once.nonce, [...earlier, attempt]);
      for (const command of commands) this.#sendUnder(once.nonce, command);
      if (commands.length < calls.length) {
        this.#marks.hit("remotePlaceholderSent");
      }
      if (earlier.length === 0 && once.afterIndex === this.#queriedIndex) {
        this.#marks.hit("remotePreparedByQuery");
      }
    }
    return {
      arrived: () => {
        if (typeof once !== "object") return;
        this.#arrived.add(once.nonce);
        isEarly = order.after !== undefined && !this.#arrived.has(order.after);
        const isCanceled = this.#canceled.has(once.nonce) &&
          !commands.some((it) => it.isDecided);
        if (isCanceled) this.#marks.hit("remoteLateCopyCanceled");
        if (commands.some((it) => it.tagged.idempotencyKey && it.hasMetBug)) {
          this.#marks.hit("remoteKeyArrivedAfterBug");
        }
      },
      ended: (cbor) => {
        if (!isOpen(attempt)) return;
        attempt.hasEnded = true;
        if (cbor === undefined) return;
        const { index, results = [] } = decodeResponse(cbor) as ResponseBody;
        if (index === undefined) return;
        this.#queriedIndex = isQuery ? index : undefined;
        this.#countRefusals(results);
        if (once === "prepare") return;
        if (once !== undefined) this.#countOrder(order, results, isEarly);
        if (earlier.some(isOpen)) this.#marks.hit("remoteHedgeWon");
        const identities = new Set(
          commands.flatMap((it) => it.tagged.caller ?? []),
        );
        if (identities.size > 1) this.#marks.hit("remoteIdentitiesMixed");
        if (results.filter((it) => it && !it.error).length < 2) return;
        this.#marks.hit(
          isQuery ? "remoteQueriesShared" : "remoteCommandsShared",
        );
      },
    };
  }

  #sendUnder(nonce: string, command: RemoteCommand): void {
    if (command.nonce === nonce) {
      if (command.tagged.idempotencyKey) this.#marks.hit("remoteKeyResent");
      return;
    }
    if (command.wasCut) this.#marks.hit("remoteCutAndResent");
    command.nonce = nonce;
    command.wasCut = false;
  }

  /** For a response with the outcome of a write's batch. */
  #countOrder(
    { after, cancels = [] }: Partial<Order>,
    results: readonly (Result | null)[],
    isEarly: boolean,
  ): void {
    const marks = this.#marks;
    for (const { nonce } of cancels) this.#canceled.add(nonce);
    const hasRun = results.some((it) => it && !it.error);
    if (hasRun && results.some((it) => it?.error?.code === "unreachable")) {
      marks.hit("remoteTruncated");
    }
    if (after === undefined) return;
    if (hasRun) marks.hit(isEarly ? "remoteHeld" : "remoteChained");
    if (results.every((it) => it === null)) {
      marks.hit("remoteReturnedAfterBrokenChain");
    }
  }

  /** For a response that has served at least one call. */
  #countRefusals(results: readonly (Result | null)[]): void {
    const marks = this.#marks;
    const codes = results.map((it) => it?.error?.code);
    if (codes.includes("forbidden")) marks.hit("remoteDeniedBesideAdmitted");
    if (codes.includes("unreachable")) {
      marks.hit("remoteAuthorizeFailedBesideAdmitted");
    }
  }
}

function isOpen({ hasEnded, signal }: Attempt): boolean {
  return !hasEnded && !signal?.aborted;
}
