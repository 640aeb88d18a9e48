/**
 * Reads the remote client's requests and responses, to count the situations that
 * its callers cannot see. No check depends on it.
 *
 * @module
 */
import { decodeResponse } from "../../../../src/codec/client_cbor.ts";
import type { LogIndex } from "../../../../src/core/types.ts";
import type {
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
  /** The nonce and position of each command that a member omitted from its batch. */
  readonly #omitted = new Set<string>();
  /** Set if the client has its latest index from a query. */
  #queriedIndex: LogIndex | undefined;

  constructor(checks: RemoteChecks, marks: MarkCounter<RemoteMark>) {
    this.#checks = checks;
    this.#marks = marks;
  }

  /** Reports a request with commands or queries. */
  sent(
    { calls, once, type }: RequestBody,
    signal: Attempt["signal"],
  ): ObservedAttempt {
    const isQuery = type === "query";
    const attempt = { signal, hasEnded: false };
    let commands: RemoteCommand[] = [];
    let earlier: Attempt[] = [];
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
        if (once !== undefined) this.#countOmitted(once.nonce, results);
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

  #countOmitted(nonce: string, results: readonly (Result | null)[]): void {
    results.forEach((result, at) => {
      const key = `${nonce} ${at}`;
      if (result?.error?.code === "unreachable") this.#omitted.add(key);
      else if (result && !result.error && this.#omitted.delete(key)) {
        this.#marks.hit("remoteOmittedAndResent");
      }
    });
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
