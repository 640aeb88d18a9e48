/**
 * Connects the server to the admin app of the library, which has the routes of
 * operators.
 *
 * @module
 */
import type { GroupHost } from "@balsa/raft";
import { adminApp, Traffic } from "@balsa/raft/admin";
import type { AccessTokens } from "@balsa/raft/internal";
import type { Hono } from "hono";
import { withoutReceiver } from "./receiver.ts";
import { SAFE_METHODS } from "./replies.ts";
import { headerOf, refuseTags } from "./request.ts";
import type { Call, KvStore } from "./store.ts";

/** The routes of the admin app that respond even while a member starts. */
export const STATE_ROUTES: readonly string[] = [
  "/",
  "/dashboard/stream",
  "/openapi.json",
  "/status",
  "/readyz",
  "/explain",
];
/** The routes of the admin app that wait for their group. */
export const GROUP_ROUTES: readonly string[] = [
  "/members",
  "/leader",
  "/snapshot",
  "/backup",
  "/record",
  "/restart-plan",
  "/clients/*",
];

/** The headers that the admin app reads. */
const HEADERS = [
  "accept-encoding",
  "authorization",
  "host",
  "origin",
  "sec-fetch-site",
];
/** Requests for keys, as opposed to those of operators. */
const DATA_PATH = /^\/(?:kv|txn|batch)(?![^/])/;
/** A batch of reads. A batch of writes has no parameter `consistency`. */
const READ_BATCH = /\/batch\?.*\bconsistency=/;
/** Status of a response if the store is full. */
const STORE_FULL = 507;

/** Settings of {@linkcode KvAdmin}. */
export interface KvAdminOptions {
  readonly stores: ReadonlyMap<number, KvStore>;
  readonly tokens: AccessTokens;
  readonly hostNames: readonly string[] | undefined;
  readonly timeoutMs: number;
}

/** The admin app of a host. */
export class KvAdmin {
  readonly #app: Hono;
  /** The host would count a batch of many requests only once. */
  readonly #traffic = new Traffic();

  constructor(host: GroupHost, { stores, tokens, ...others }: KvAdminOptions) {
    const { admin, client } = tokens;
    const token = admin ?? client;
    this.#app = adminApp(host, {
      ...others,
      ...token && { token },
      ...admin && client && { readToken: client },
      // Without tokens, the keys are open too, and the server warns about it.
      anonymous: client ? "none" : admin ? "read" : "all",
      title: "Key-value cluster",
      namesAreNumbers: true,
      traffic: this.#traffic,
      problemOf(group) {
        const machine = stores.get(group)?.machine;
        return machine?.isFull !== true ? undefined : {
          summary: `group ${group} is full`,
          advice:
            `The store refuses new data: it has ${machine.bytes} bytes, and --max-store-bytes is ${machine.maxBytes}. Delete keys that nobody needs.`,
        };
      },
    });
  }

  /** Passes a request on. The server has already read its body. */
  async respond(
    { env, request, target }: Call,
    body: Uint8Array | null = null,
  ): Promise<Response> {
    const { method } = request;
    if (method === "POST" || method === "DELETE") refuseTags(request, env);
    const headers = new Headers();
    for (const name of HEADERS) {
      const value = headerOf(request, env, name);
      if (value !== undefined) headers.set(name, value);
    }
    const url = `http://localhost${withoutReceiver(target)}`;
    const init = { method, headers, body: body && new Uint8Array(body) };
    return await this.#app.fetch(new Request(url, init));
  }

  /** Counts a request for the charts of the dashboard, if it is for a key. */
  count({ path, request, target }: Call, status: number, ms: number): void {
    // A full store is not a failure of the cluster. The page shows it separately.
    if (status === STORE_FULL || !DATA_PATH.test(path)) return;
    const isRead = SAFE_METHODS.has(request.method) || READ_BATCH.test(target);
    const kind = isRead ? "read" : "write";
    if (status >= 500) this.#traffic.failed(kind);
    else this.#traffic.succeeded(kind, ms);
  }
}
