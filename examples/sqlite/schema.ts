/** After a change, generate a migration as README.md describes. */
import { sql } from "drizzle-orm";
import {
  check,
  index,
  integer,
  sqliteTable,
  text,
} from "drizzle-orm/sqlite-core";

export const products = sqliteTable("products", {
  id: integer().primaryKey(),
  name: text().notNull().unique(),
  stock: integer().notNull(),
}, () => [check("in_stock", sql`stock >= 0`)]);

export const orders = sqliteTable("orders", {
  id: integer().primaryKey(),
  placed: text().notNull().default(sql`CURRENT_TIMESTAMP`),
});

export const items = sqliteTable("items", {
  order: integer().notNull().references(() => orders.id),
  product: integer().notNull().references(() => products.id),
  quantity: integer().notNull(),
}, ({ order }) => [index("items_of_order").on(order)]);
