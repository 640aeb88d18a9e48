/**
 * The parts of Cloudflare Workers that members use. They are declared here, so
 * that the library does not need Cloudflare's types.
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

/**
 * The RPC methods of an object. Only code with the binding can call them,
 * whereas any part of a request may come from a stranger, through a Worker that
 * forwards it. The prefix keeps them apart from the methods of a subclass.
 */
export interface ObjectMethods {
  /** Runs an encoded `Call`, and returns its encoded result. */
  balsaCall(call: Uint8Array): Promise<Uint8Array>;
  /** Returns the registry's addresses, after adding the given one. */
  balsaRegister(address?: string): Promise<string[]>;
  /**
   * Starts the member, and returns a random ticket that admits one WebSocket.
   * RPC cannot carry the socket itself.
   */
  balsaWake(): Promise<string>;
}

/** Reaches an object. After an error, it may stay broken. */
interface Stub extends ObjectMethods {
  fetch(request: Request | string, init?: RequestInit): Promise<Response>;
}

/**
 * Only subclasses of this class receive RPC. Other runtimes get an empty class,
 * so that their tests and tools can still load a Worker's modules.
 */
export const DurableObject: new (state: ObjectState, env: unknown) => object =
  // deno-lint-ignore balsa/no-top-level-await-in-library -- Workers are always ES modules
  await import("cloudflare:workers").then(
    (workers) => workers.DurableObject,
    () => class {},
  );

interface PairedSocket extends WebSocketLike {
  accept(): void;
}

declare const WebSocketPair: new () => Record<0 | 1, PairedSocket>;

export const TICKET_HEADER = "balsa-ticket";

export function isUpgrade(request: Request): boolean {
  return request.headers.get("upgrade")?.toLowerCase() === "websocket";
}

/** Returns the open socket of the response to an upgrade request. */
export async function acceptSocket(response: Response): Promise<WebSocketLike> {
  const socket: PairedSocket | null = Reflect.get(response, "webSocket");
  if (socket === null) throw new Error(await response.text());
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
