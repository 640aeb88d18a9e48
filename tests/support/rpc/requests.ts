import type { RequestBody } from "../../../src/rpc/protocol.ts";

/** Tells what a client asks for. Only the request for a feed has no body. */
export function typeOf({ body }: RequestInit): RequestBody["type"] | "watch" {
  return body ? JSON.parse(`${body}`).type : "watch";
}
