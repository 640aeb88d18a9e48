/** The stores of UI frameworks copy or wrap the objects that they are given. */
import { describe } from "node:test";
import { assertEquals } from "@std/assert";
import { isRecord } from "../../../src/util/is_object.ts";
import { test } from "../../support/rpc/world.ts";

/** Rebuilds the objects that `accepts` selects, from their own properties. */
function copy<T>(value: T, accepts: (prototype: unknown) => boolean): T {
  if (!isRecord(value)) return value;
  const prototype = Object.getPrototypeOf(value);
  if (!accepts(prototype)) return value;
  const entries = Reflect.ownKeys(value)
    .map((key) => [key, copy(Reflect.get(value, key), accepts)]);
  return Object.setPrototypeOf(Object.fromEntries(entries), prototype);
}

function wrap<T>(value: T): T {
  if (!isRecord(value)) return value;
  return new Proxy(value, { get: (...args) => wrap(Reflect.get(...args)) });
}

const STORES: Record<string, <T>(value: T) => T> = {
  "copies plain objects, like Svelte and MobX": (value) =>
    copy(value, (prototype) => !prototype || prototype === Object.prototype),
  "copies all objects, like a snapshot of Valtio": (value) =>
    copy(value, () => true),
  "wraps all objects, like Vue": wrap,
};

describe("A client", () => {
  for (const [name, store] of Object.entries(STORES)) {
    test(`works in a store that ${name}`, async (world) => {
      const { client } = store({ client: world.client() });
      assertEquals(await client.commands.add(2), 2);
      assertEquals(await store(client.queries).total(), 2);
      const totals = store(client.live.total())[Symbol.asyncIterator]();
      assertEquals((await totals.next()).value, 2);
      await totals.return?.();
    });
  }
});
