/**
 * The parts of Cloudflare Workers that members use. They are declared here, so
 * that the library needs neither Cloudflare's types nor a `cloudflare:` import.
 *
 * @module
 */
import type { DurableObjectStorage } from "../../storage/kv/durable_object.ts";
import type { WebSocketLike } from "../../transports/websocket/mod.ts";

/** @internal */
export interface AlarmStorage {
  setAlarm(time: number): Promise<void>;
  deleteAlarm(): Promise<void>;
}

/**
 * The first argument of a Durable Object's constructor.
 *
 * @internal
 */
export interface ObjectState {
  readonly id: { toString(): string };
  readonly storage: DurableObjectStorage & AlarmStorage & {
    get<T>(key: string): Promise<T | undefined>;
    put(key: string, value: unknown): Promise<void>;
    getAlarm(): Promise<number | null>;
  };
}

/** The binding of a Durable Object class. */
export interface Namespace {
  idFromName(name: string): ObjectState["id"];
  get(
    id: ObjectState["id"],
    options: { locationHint?: string | undefined },
  ): Stub;
}

/** Sends requests to an object. After an error, it may stay broken. */
export interface Stub {
  fetch(url: string, init?: RequestInit): Promise<Response>;
}

interface PairedSocket extends WebSocketLike {
  accept(): void;
}

declare const WebSocketPair: new () => Record<0 | 1, PairedSocket>;

/** The URL of all requests to objects. No public request has this host. */
export const OBJECT_URL = "https://durable-object.invalid/";

export function isUpgrade(request: Request): boolean {
  return request.headers.get("upgrade")?.toLowerCase() === "websocket";
}

/** Requests a WebSocket. The response can also be passed on to another host. */
export function requestUpgrade(stub: Stub): Promise<Response> {
  return stub.fetch(OBJECT_URL, { headers: { upgrade: "websocket" } });
}

/** Returns the open socket of a response from {@linkcode requestUpgrade}. */
export async function acceptSocket(response: Response): Promise<WebSocketLike> {
  const socket: PairedSocket | null = Reflect.get(response, "webSocket");
  if (socket === null) {
    throw new Error(`Cannot connect: ${await response.text()}`);
  }
  socket.accept();
  return socket;
}

/** Responds to an upgrade request, and passes this end of the socket to `use`. */
export function upgrade(use: (socket: WebSocketLike) => void): Response {
  const { 0: webSocket, 1: own } = new WebSocketPair();
  own.accept();
  use(own);
  const init = { status: 101, webSocket };
  return new Response(null, init);
}
