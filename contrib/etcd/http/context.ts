/**
 * What handlers find in Hono's context.
 *
 * @module
 */
import type { Context } from "hono";
import type { AccessTokens } from "../internal/server.ts";
import type { BodyReader } from "./body.ts";
import type { GroupStores } from "./group_stores.ts";
import type { RequestEnv } from "./listen.ts";
import type { KvStore } from "./store.ts";
import type { Watches } from "./watch.ts";

/** What all requests to a member share. */
export interface Services {
  readonly groups: GroupStores;
  readonly bodies: BodyReader;
  readonly watches: Watches;
  readonly tokens: AccessTokens;
  /** True if nobody may take backups or change the cluster. */
  readonly refusesAdmin: boolean;
  /** The names of this server. */
  readonly hostNames: readonly string[];
  /** Aborts when the server begins to close. */
  readonly closing: AbortSignal;
}

/** The bindings and variables of a request. */
export interface KvEnv {
  Bindings: RequestEnv & Services;
  Variables: {
    /** The group in the path, or the first group. */
    store: KvStore;
    /** The body of a route that declares one. */
    body: Uint8Array<ArrayBuffer>;
    /** True if the request waits for other clients. */
    isWaiting?: boolean;
  };
}

export type KvContext = Context<KvEnv>;

/**
 * Prepares a request for its handler, or throws to refuse it. Unlike
 * middleware, which creates several promises per layer, it is a plain call.
 */
export type Step = (c: KvContext) => void | Promise<void>;
