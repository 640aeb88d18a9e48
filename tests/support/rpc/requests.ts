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

/** Responds as a member does whose release reads only JSON. */
export function refuseCbor(): Response {
  const message = "Cannot read the request: it is not UTF-8";
  const error = { code: "invalidCommand", message, outcome: "notAppended" };
  return Response.json({ error }, { status: 400 });
}
