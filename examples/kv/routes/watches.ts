/**
 * Streams changes as server-sent events. All members apply the same changes in
 * the same order, so a client can resume on any of them with `Last-Event-ID`.
 */
import type { KvChange, KvMachine } from "@balsa/raft/machines/kv";
import { Hono } from "hono";
import { streamSSE } from "hono/streaming";
import * as z from "zod";
import { Refusal } from "../errors.ts";
import { decimal, parseQuery, toJson, urlKey } from "../schemas.ts";
import type { Store } from "../store.ts";

const watchQuery = z.strictObject({
  key: urlKey.optional(),
  prefix: z.string().optional(),
  from: decimal.optional(),
});

export function watchRoutes(
  store: Store,
  machine: KvMachine,
  closing: AbortSignal,
): Hono {
  return new Hono().get("/watch", async (c) => {
    const { from, ...filter } = parseQuery(c, watchQuery);
    const lastId = decimal.optional().parse(c.req.header("last-event-id"));
    // Catch up, so that the local machine has every write that came before.
    await store.barrier();
    const after = lastId ?? from ?? machine.revision;
    if (after > machine.revision) {
      throw new Refusal(400, "future", `Revision ${after} does not exist yet`);
    }
    // Nobody would read the stream, or ever end it.
    if (c.req.method === "HEAD") return c.body(null);

    const signal = AbortSignal.any([c.req.raw.signal, closing]);
    return streamSSE(c, async (stream) => {
      const send = (event: string, id: number, data: object) =>
        stream.writeSSE({ event, id: `${id}`, data: JSON.stringify(data) });

      await send("ready", after, { revision: after });
      // Awaiting each event is the backpressure. Nothing queues up for a slow
      // client: it falls behind until the history no longer reaches it.
      for await (const next of machine.watch({ ...filter, after, signal })) {
        if ("compacted" in next) {
          const data = JSON.stringify({ oldest: next.compacted });
          return await stream.writeSSE({ event: "compacted", data });
        }
        const { changes, revision } = next;
        const data = { revision, changes: changes.map(changeToJson) };
        await send("change", revision, data);
      }
    });
  });
}

function changeToJson(change: KvChange): object {
  return change.type === "put"
    ? { type: "put", ...toJson(change.item) }
    : { type: "delete", key: change.key };
}
