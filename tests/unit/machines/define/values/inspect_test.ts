import { describe, it } from "node:test";
import { inspect } from "node:util";
import { assert, assertEquals, assertStringIncludes } from "@std/assert";
import { defineMachine, Table } from "../../../../../mod.ts";
import { parseDefinition } from "../../../../../src/machines/define/releases/release.ts";
import { StateView } from "../../../../../src/machines/define/state/state_view.ts";
import {
  StoreTransaction,
  type StoreTransactionOptions,
} from "../../../../../src/machines/define/state/transaction.ts";
import { Store } from "../../../../../src/machines/define/store/store.ts";
import { Leader } from "../../../../support/machines/define/support.ts";

const declared = { total: 7, rows: new Table<number, { n: number }>() };

/** Uses the formatter of the runtime's `console.log`, and drops the layout. */
function show(value: unknown): string {
  const runtime = Reflect.get(globalThis, "Bun") ??
    Reflect.get(globalThis, "Deno") ?? { inspect };
  return runtime.inspect(value).replace(/\s/g, "").replaceAll(",}", "}");
}

function setUp(rowCount: number) {
  const view = new StateView(
    parseDefinition({ state: declared, commands: {} }),
    () => [],
  );
  const state = view.state as typeof declared;
  const store = new Store(() => undefined);
  const begin = (options?: Partial<StoreTransactionOptions>) =>
    new StoreTransaction(store, {
      version: 1,
      migrations: new Map(),
      ...options,
    });
  const fill = begin();
  view.run(fill, () => {
    for (let n = 0; n < rowCount; n++) state.rows.set(n, { n });
  });
  for (const write of fill.writes()) store.write(write);
  return { begin, state, view };
}

describe("logging the state", () => {
  it("shows fields and rows, with the handler's changes so far", () => {
    const { begin, state, view } = setUp(4);
    view.run(begin(), () => {
      assertStringIncludes(show(state), "total:7");
      state.total++;
      state.rows.deleteRange({ to: 1 });
      state.rows.delete(1);
      Object(state.rows.get(2)).n = 20;
      state.rows.set(9, { n: 9 });
      assertEquals(
        show(state),
        "{total:8,rows:Table(3){2=>{n:20},3=>{n:3},9=>{n:9}}}",
      );
    });
  });

  it("shows only the first rows of a large table", () => {
    const { begin, state, view } = setUp(500);
    const text = view.run(begin(), () => show(state.rows));
    assert(text.startsWith("Table(first100of500){0=>"), text);
    assert(text.endsWith("99=>{n:99}}"), text);
  });

  it("does not throw after the handler has returned", () => {
    const { state } = setUp(1);
    assertEquals(show(state), "[stateoutsideahandler]");
    assertEquals(show(state.rows), "[state.rowsoutsideahandler]");
  });

  it("converts old rows without a write, a read, a cost or a failure", () => {
    const { begin, state, view } = setUp(2);
    const traces: unknown[] = [];
    const migrate = (_: unknown, key: unknown) =>
      key === 0 ? { m: 1 } : Symbol();
    const call = begin({
      version: 2,
      migrations: new Map([["rows", [{ version: 2, migrate }]]]),
      onRead: (table) => traces.push(table),
    });
    const text = view.run(call, () => {
      call.budget = new Proxy(Object(), {
        get: (_, name) => () => traces.push(name),
      });
      return show(state);
    });
    assertStringIncludes(text, "0=>{m:1}");
    assertStringIncludes(text, "Cannotconvertstate.rows[1]");
    assertEquals([call.writes(), traces, view.unpinned.size], [[], [], 0]);
  });

  it("leaves a state without tables plain data", () => {
    const leader = new Leader(defineMachine({
      state: { total: 7 },
      commands: { all: { run: (state) => state } },
    }));
    assertEquals(leader.call("all"), { total: 7 });
  });
});
