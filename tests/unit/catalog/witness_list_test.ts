import { assert, assertEquals } from "@std/assert";
import { describe, it } from "node:test";
import { type KvCommand, KvMachine } from "@balsa/raft/machines/kv";
import {
  activation,
  attempt,
  deletion,
  removal,
  request,
} from "../../../src/catalog/list/changes.ts";
import type { CatalogEntry } from "../../../src/catalog/list/entries.ts";
import { Entries } from "../../../src/catalog/list/view.ts";
import {
  followList,
  toPage,
} from "../../../src/catalog/reconcile/witness_list.ts";
import { LocalHost } from "../../../src/host/local_host.ts";
import { type Hosts, withHosts } from "../../support/catalog/hosts.ts";

/** A list, and a witness that fetches it after each call of `sync`. */
async function follow(hosts: Hosts, history: number) {
  const { catalog: { member }, host } = await hosts.start(1);
  assert(host instanceof LocalHost);
  const machine = new KvMachine();
  const list = new Entries(machine);
  let index = 0;
  const apply = (command: KvCommand) =>
    machine.apply([{ index: ++index, term: 1, command }]);
  apply({ type: "setHistory", changes: history, bytes: 1 << 20 });
  const stale: Entries[] = [];
  host.request = (_address, _name, request) => {
    const old = stale.shift();
    const source = { list: old ?? list, isCurrent: !old };
    return Promise.resolve(toPage(request, member.status(), source));
  };
  const status = () => ({ ...member.status(), commitIndex: index });
  const updates = followList(
    { host, catalog: { status }, moved: [] },
    new AbortController().signal,
    (error) => {
      throw error;
    },
  );
  const copy = new Map<string, CatalogEntry>();
  return {
    stale,
    updates,
    /** Moves a name to its next stage that a witness can see. */
    advance(name: string): void {
      if (!list.all.has(name)) apply(request(name, undefined));
      const entry = list.all.get(name);
      assert(entry);
      if (entry.stage === "requested") apply(attempt(entry, []));
      else if (entry.stage === "bootstrapping") {
        apply(activation(entry, entry.group));
      } else if (entry.stage === "active") {
        apply(deletion(name, false));
      } else apply(removal(entry, undefined));
    },
    /** Checks both incremental views, and returns the number of names fetched. */
    async sync(): Promise<number> {
      const { changes } = (await updates.next()).value;
      for (const [name, entry] of changes) {
        if (entry) copy.set(name, entry);
        else copy.delete(name);
      }
      const { all } = new Entries(machine);
      for (const view of [copy, list.all]) {
        assertEquals(Object.fromEntries(view), Object.fromEntries(all));
      }
      return changes.size;
    },
  };
}

describe("a witness", () => {
  for (const history of [1, 50, 10_000]) {
    it(`follows any number of changes, with a history of ${history}`, () =>
      withHosts(1, async (hosts) => {
        const { advance, sync } = await follow(hosts, history);
        for (const count of [1, 256, 3, 257, 300, 20, 255, 1, 60, 2]) {
          for (let n = 0; n < count; n++) advance(`${(count + 7 * n) % 300}`);
          await sync();
        }
      }));
  }

  it("fetches only the names that have changed", () =>
    withHosts(1, async (hosts) => {
      const { advance, sync } = await follow(hosts, 10_000);
      for (let n = 0; n < 300; n++) advance(`${n}`);
      assertEquals(await sync(), 300);
      for (let stage = 0; stage < 4; stage++) {
        advance("new");
        assertEquals(await sync(), 1);
      }
    }));

  it("accepts a stale list only before the first current one", () =>
    withHosts(1, async (hosts) => {
      const { advance, stale, updates } = await follow(hosts, 10_000);
      const empty = new Entries(new KvMachine());
      const isCurrent = async () => (await updates.next()).value.isCurrent;
      stale.push(empty);
      assertEquals([await isCurrent(), await isCurrent()], [false, true]);
      stale.push(empty);
      advance("a");
      assertEquals(await isCurrent(), true);
    }));
});
