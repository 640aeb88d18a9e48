import { decodeOwnCbor } from "../../../src/codec/cbor.ts";
import { fromOwnJson } from "../../../src/codec/json.ts";
import type { RequestBody } from "../../../src/rpc/protocol.ts";

/** Returns the body that a client has sent in either format, with decoded inputs. */
export function bodyOf({ body }: RequestInit): RequestBody<unknown> {
  const sent: RequestBody<unknown> = body instanceof Uint8Array
    ? decodeOwnCbor(body)
    : JSON.parse(`${body}`);
  const calls = sent.calls.map((call) =>
    call &&
    {
      ...call,
      input: call.input instanceof Uint8Array
        ? decodeOwnCbor(call.input)
        : fromOwnJson(call.input),
    }
  );
  return { ...sent, calls };
}

/** Tells what a client asks for. Only the request for a feed has no body. */
export function typeOf(init: RequestInit): RequestBody["type"] | "watch" {
  return init.body ? bodyOf(init).type : "watch";
}

/** Returns true for a request that can run commands, unlike `prepare`. */
export function isWrite(init: RequestInit): boolean {
  return !!init.body && typeof bodyOf(init).once === "object";
}

export function bytesOf({ body }: RequestInit): Uint8Array {
  return body instanceof Uint8Array
    ? body
    : new TextEncoder().encode(`${body}`);
}

/** The fields that put a handwritten request with commands at a place in a session. */
export function inSession(
  first = 1,
  afterIndex = 1,
  historyId: string | undefined = undefined,
): Pick<RequestBody, "once" | "order" | "type"> {
  const order = { first, after: 0, afterMs: 0, historyId };
  return { type: "command", once: { nonce: "n", afterIndex }, order };
}
