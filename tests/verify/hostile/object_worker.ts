/** A witness in a Durable Object, which `object_member.ts` runs on workerd. */
import { startCustomMember } from "../../../src/member/start_member.ts";
import { RaftMetrics } from "../../../src/metrics/mod.ts";
import {
  type DurableObjectStorage,
  useDurableObjectKv,
} from "../../../storage/kv/durable_object.ts";
import { KvStorage } from "../../../storage/kv/kv_storage.ts";
import {
  type WebSocketLike,
  WebSocketTransport,
} from "../../../transports/websocket/mod.ts";

export { default } from "../../support/e2e/one_object.ts";

declare const WebSocketPair: new () => Record<
  0 | 1,
  WebSocketLike & { accept(): void }
>;

/** Serves WebSockets, and responds to all other requests with its metrics. */
export class Member {
  readonly #metrics = new RaftMetrics();
  readonly #transport: WebSocketTransport;
  readonly #started: Promise<unknown>;

  constructor(
    { storage }: { storage: DurableObjectStorage },
    { address, id, secret }: { address: string; id: number; secret: string },
  ) {
    this.#transport = new WebSocketTransport({ secret });
    this.#started = startCustomMember({
      address,
      id,
      deployment: "kv",
      join: true,
      log: false,
      metrics: this.#metrics,
      storage: new KvStorage({ open: () => useDurableObjectKv(storage) }),
      transport: this.#transport,
    });
  }

  async fetch(request: Request): Promise<Response> {
    await this.#started;
    if (request.headers.get("upgrade") !== "websocket") {
      return new Response(this.#metrics.text());
    }
    if (!this.#transport.isAuthorized(request.url)) {
      return new Response(null, { status: 403 });
    }
    const { 0: webSocket, 1: own } = new WebSocketPair();
    own.accept();
    this.#transport.accept(own);
    const init = { status: 101, webSocket };
    return new Response(null, init);
  }
}
