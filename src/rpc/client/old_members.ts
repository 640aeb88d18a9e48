/**
 * Posts the client's requests as CBOR, or as JSON to an *old* member, whose release
 * reads nothing else. Such a member refuses CBOR before it runs anything.
 *
 * @module
 */
import { decodeResponse, encodeRequest } from "../../codec/client_cbor.ts";
import { toExactJson } from "../../codec/json.ts";
import { RaftError } from "../../contracts/errors.ts";
import type { Clock } from "../../util/clock.ts";
import { parseBody } from "./http.ts";
import {
  MAX_JSON_BYTES,
  type RequestBody,
  type SentCall,
} from "../protocol.ts";

export type SendBody = (body: string | Uint8Array) => Promise<Response>;

/** After this long, the member may have been upgraded. */
const REMEMBER_MS = 60_000;

export class OldMembers {
  readonly #clock: Clock;
  /** When each address last refused CBOR. */
  readonly #refusedAt = new Map<string, number>();
  #lastRefusedAt = -Infinity;

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  /** True if a request may reach a member that ignores its `Order`. */
  get isAnyKnown(): boolean {
    return this.#isRecent(this.#lastRefusedAt);
  }

  /**
   * Resolves with an error if the member is old and cannot take the request.
   *
   * @param untilFirst Resolves when the requests before this one have ended.
   */
  async post(
    address: string,
    body: RequestBody,
    send: SendBody,
    untilFirst?: Promise<void>,
  ): Promise<Response | RaftError> {
    // A request that is too large for JSON is sent as CBOR anyway, because a load
    // balancer may pass it to a new member.
    let json = this.#isRecent(this.#refusedAt.get(address))
      ? toJsonRequest(body)
      : undefined;
    if (json === undefined) {
      const response = await send(encodeRequest(body));
      const mayBeOld = response.status === 400 || response.status === 413;
      if (!mayBeOld || !await isFromOldMember(response)) return response;
      this.#refusedAt.set(address, this.#lastRefusedAt = this.#clock.now());
      json = toJsonRequest(body);
    }
    if (json === undefined) {
      return new RaftError(
        "unsupportedProtocol",
        `Cannot call the member at ${address}: its release reads at most 1 MiB of JSON. Upgrade the members`,
        { outcome: "notAppended" },
      );
    }
    await untilFirst;
    return await send(json);
  }

  #isRecent(time = -Infinity): boolean {
    return this.#clock.now() < time + REMEMBER_MS;
  }
}

async function isFromOldMember(response: Response): Promise<boolean> {
  const { error, readsCbor } = parseBody(await response.clone().text());
  return error?.outcome === "notAppended" && !readsCbor;
}

/** Returns `undefined` if the request is too large for an old member. */
function toJsonRequest(body: RequestBody): string | undefined {
  const toJsonCall = (call: SentCall | null) =>
    call?.input === undefined
      ? call
      : { ...call, input: toExactJson(decodeResponse(call.input)) };
  if (body.calls.some((call) => (call?.input?.length ?? 0) > MAX_JSON_BYTES)) {
    return undefined;
  }
  const json = JSON.stringify({
    ...body,
    calls: body.calls.map(toJsonCall),
    hints: toJsonHints(body),
  });
  const { length } = new TextEncoder().encode(json);
  return length > MAX_JSON_BYTES ? undefined : json;
}

/**
 * Keeps the commands of one request in order. An old member would run each part as
 * soon as it is authorized, and a load balancer may still pick a new member. The
 * request is not chained, because its predecessors have ended.
 */
function toJsonHints({ calls, hints }: RequestBody): RequestBody["hints"] {
  if (!hints?.order || calls.length === 1) {
    return { ...hints, order: undefined };
  }
  const { lane, sequence } = hints.order;
  return { ...hints, acceptsParts: false, order: { lane, sequence } };
}
