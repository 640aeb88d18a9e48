/** One member of a shop on replicated SQLite. README.md says how to run it. */
import process from "node:process";
import {
  escapeControls,
  isRaftError,
  parseListenAddress,
  splitList,
} from "@balsa/raft";
import { adminApp, limitBodies, refuseForeignPages } from "@balsa/raft/admin";
import { exitWithError, shutDownOnSignal } from "@balsa/raft/member";
import { connectDrizzle, openDatabase, SqlError } from "@balsa/raft/sqlite";
import { serve } from "@hono/node-server";
import { DrizzleQueryError, eq, sql } from "drizzle-orm";
import { readMigrationFiles } from "drizzle-orm/migrator";
import { drizzle } from "drizzle-orm/sqlite-proxy";
import { Hono } from "hono";
import { HTTPException } from "hono/http-exception";
import * as z from "zod";
import { items, orders, products } from "./schema.ts";

const env = z.object({
  RAFT_ADDRESS: z.string(),
  HTTP_URL: z.url({ protocol: /^http$/ }),
  MEMBERS: z.string(),
  RAFT_SECRET: z.string(),
  ADMIN_TOKEN: z.string(),
  HOST_NAMES: z.string().transform(splitList).default([]),
  DEPLOYMENT: z.string().default("shop"),
  JOIN: z.string().trim().pipe(z.stringbool()).optional(),
  DATA_DIRECTORY: z.string().default("data"),
  DRAIN_MS: z.coerce.number().optional(),
}).parse(process.env);

const db = await openDatabase({
  address: env.RAFT_ADDRESS,
  clientAddress: env.HTTP_URL,
  members: splitList(env.MEMBERS),
  secret: env.RAFT_SECRET,
  deployment: env.DEPLOYMENT,
  join: env.JOIN,
  directory: env.DATA_DIRECTORY,
}).catch(exitWithError);
const migrationsFolder = `${import.meta.dirname}/migrations`;
// Every member does this at each start, and each migration takes effect once.
await db.migrate(readMigrationFiles({ migrationsFolder })).catch(exitWithError);
const orm = connectDrizzle(db, drizzle);

const newProduct = z.strictObject({
  name: z.string().regex(/^\P{C}+$/u),
  stock: z.int().min(0),
});
const newOrder = z.strictObject({ product: z.int(), quantity: z.int().min(1) })
  .array().max(100);

const { hostname, port } = parseListenAddress(env.HTTP_URL);
const bodies = limitBodies(db.group, 16_384);
const app = new Hono();
app.route(
  "/admin",
  adminApp(db.group, { token: env.ADMIN_TOKEN, title: "Shop" }),
);
app.use(refuseForeignPages([hostname, ...env.HOST_NAMES]));
app.use((c, next) => {
  c.header("cache-control", "no-store"); // A cache would serve old stock levels.
  z.strictObject({}).parse(c.req.query()); // No route takes parameters.
  return next();
});

app.get("/products", async (c) => c.json(await orm.select().from(products)));
app.post("/products", async (c) => {
  const product = await bodies.json(c.req.raw, newProduct.parse);
  return c.json(
    await orm.insert(products).values(product).returning().get(),
    201,
  );
});

// Orders those of the items that are in stock.
app.post("/orders", async (c) => {
  const wanted = await bodies.json(c.req.raw, newOrder.parse);
  // The callback may run more than once, so it changes nothing but the database.
  const placed = await orm.transaction(async (tx) => {
    const order = await tx.insert(orders).values({}).returning().get();
    for (const item of wanted) {
      // If the stock would become negative, only this item is rolled back.
      await tx.transaction(async (tx) => {
        await tx.insert(items).values({ order: order.id, ...item });
        await tx.update(products)
          .set({ stock: sql`stock - ${item.quantity}` })
          .where(eq(products.id, item.product));
      }).catch((error) => {
        if (!isViolation(causeOf(error))) throw error;
      });
    }
    const sold = await tx.select().from(items).where(eq(items.order, order.id));
    if (sold.length > 0) return { ...order, items: sold };
    throw new HTTPException(409, { message: "None of the items is in stock" });
  });
  return c.json(placed, 201);
});

app.onError((thrown, c) => {
  const error = causeOf(thrown);
  const { message } = error;
  if (isViolation(error)) return c.json({ message }, 409);
  if (error instanceof HTTPException) return c.json({ message }, error.status);
  if (error instanceof z.ZodError) return c.json({ message }, 400);
  if (isRaftError(error)) {
    // If the outcome is "unknown", the write may still take effect.
    return c.json({ message, outcome: error.outcome }, error.httpStatus);
  }
  // The error can quote what a client has sent.
  console.error(escapeControls(`${thrown.stack}, caused by ${message}`));
  return c.body(null, 500);
});

/** Drizzle wraps the errors of the database. */
function causeOf(error: Error): Error {
  return error instanceof DrizzleQueryError ? error.cause ?? error : error;
}

function isViolation(error: Error): boolean {
  return error instanceof SqlError && error.code === "SQLITE_CONSTRAINT";
}

const server = serve(
  { fetch: app.fetch, hostname, port },
  () => console.log(`The dashboard is at ${env.HTTP_URL}/admin`),
);
shutDownOnSignal(db.group, { server, drainMs: env.DRAIN_MS });
