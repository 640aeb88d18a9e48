/**
 * Calls to objects. Cloudflare asks that an error with `overloaded` not be
 * retried, because each retry adds to the object's queue.
 *
 * @module
 */
import { isRaftError, messageOf, RaftError } from "../contracts/errors.ts";
import { isObject } from "../util/is_object.ts";
import {
  type Namespace,
  type ObjectMethods,
  type ObjectState,
  TICKET_HEADER,
} from "./platform.ts";

/** How long an overloaded object is not dialed. Links redial much sooner. */
const DIAL_PAUSE_MS = 2_000;

/** An object. Its calls reject with `overloaded` if the platform says so. */
export interface ObjectRef extends ObjectMethods {
  readonly id: ObjectState["id"];
  /** Requests a WebSocket. The response can also be passed on to another host. */
  upgrade(): Promise<Response>;
}

/** Returns a function that finds the objects of a namespace by name. */
export function objectFinder(
  namespace: Namespace,
): (name: string, locationHint: string | undefined) => ObjectRef {
  const refusals = new Map<string, { error: RaftError; at: number }>();
  return (name, locationHint) => {
    const id = namespace.idFromName(name);
    const stub = () => namespace.get(id, { locationHint });
    const call = async <T>(send: () => Promise<T>): Promise<T> => {
      try {
        return await send();
      } catch (cause) {
        if (!isObject(cause) || cause.overloaded !== true) throw cause;
        const message = `Cannot call the object "${name}": ${messageOf(cause)}`;
        throw new RaftError("overloaded", message, { cause });
      }
    };
    const dial = async () => {
      const object = stub();
      const ticket = await object.balsaWake();
      return await object.fetch("https://durable-object.invalid/", {
        headers: { upgrade: "websocket", [TICKET_HEADER]: ticket },
      });
    };
    return {
      id,
      balsaCall: (encoded) => call(() => stub().balsaCall(encoded)),
      balsaRegister: (address) => call(() => stub().balsaRegister(address)),
      balsaWake: () => call(() => stub().balsaWake()),
      async upgrade() {
        const last = refusals.get(name);
        if (last && Math.abs(Date.now() - last.at) < DIAL_PAUSE_MS) {
          throw last.error;
        }
        return await call(dial).catch((error) => {
          if (isRaftError(error)) refusals.set(name, { error, at: Date.now() });
          throw error;
        });
      },
    };
  };
}
