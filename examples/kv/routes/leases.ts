/**
 * A lease deletes its keys unless it is renewed. Clocks differ, so the leader
 * alone tracks expiry, and records it in the log like any other command.
 */
import type { LimitedBodies } from "@balsa/raft/admin";
import { Hono } from "hono";
import * as z from "zod";
import { decimal } from "../schemas.ts";
import { type Store, write } from "../store.ts";

const grantBody = z.strictObject({ ttlMs: z.int() });
/** A renewal cannot change `ttlMs`. */
const renewBody = z.strictObject({});

export function leaseRoutes(store: Store, bodies: LimitedBodies): Hono {
  const app = new Hono();

  app.post("/leases", async (c) => {
    const { ttlMs } = await bodies.json(c.req.raw, grantBody.parse);
    const { lease } = await write(c, store, { type: "grant", ttlMs }, "lease");
    return c.json({ lease, ttlMs }, 201);
  });

  app.post("/leases/:id/keepalive", async (c) => {
    const lease = decimal.parse(c.req.param("id"));
    await bodies.json(c.req.raw, renewBody.parse);
    const { ttlMs } = await write(c, store, { type: "renew", lease }, "lease");
    return c.json({ lease, ttlMs });
  });

  app.delete("/leases/:id", async (c) => {
    const lease = decimal.parse(c.req.param("id"));
    const result = await write(c, store, { type: "revoke", lease }, "revoke");
    return c.json({ revision: result.revision, deleted: result.deleted });
  });

  return app;
}
