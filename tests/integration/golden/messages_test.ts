/**
 * The requests and records of 0.1.0 that no data directory covers. Names and
 * fields are spelled out here, so that renaming them in the library fails a test.
 */
import { Buffer } from "node:buffer";
import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import { startCatalog } from "@balsa/raft/catalog";
import { KvMachine } from "@balsa/raft/machines/kv";
import {
  hostRecordEntry,
  parseHostRecord,
} from "../../../src/codec/host_records.ts";
import { GUARDED_BOOTSTRAP } from "../../../src/host/initial_members.ts";
import { withPeer } from "../../support/golden/peer.ts";
import { MEMBER } from "../../support/golden/sample.ts";

describe("A host responds to the requests of 0.1.0", () => {
  it("for a bootstrap", () =>
    withPeer(async (host, ask) => {
      assertEquals(await ask("balsa.probe", 1), { type: "absent" });
      const members = [{ id: 1, address: "a:1" }, { id: 2, address: "b:1" }];
      await host.startGroup({
        group: 1,
        id: 1,
        members,
        machine: new KvMachine(),
      });
      assertEquals(await ask("balsa.probe", 1), { type: "empty", members });
    }));

  it("for a join", () =>
    withPeer(async (host, ask) => {
      const machine = new KvMachine();
      const options = { ...MEMBER, ...GUARDED_BOOTSTRAP, group: 1, machine };
      const group = await host.startGroup(options);
      await group.propose({ type: "delete", key: "a" });
      const { clusterId, version } = group.status().conf;
      assertEquals(await ask("balsa.probe", 1), {
        type: "member",
        clusterId,
        term: group.term,
        isLeader: true,
        hasCommitted: true,
        version,
        members: [{ id: 1, address: "a:1" }],
        removed: [],
      });
      const request = { group: 1, version, storageId: "ab".repeat(16) };
      assertEquals(await ask("balsa.join", request), { id: 2 });
    }));

  it("for a catalog", () =>
    withPeer(async (host, ask) => {
      const newMachine = () => new KvMachine();
      const catalog = await startCatalog(host, { ...MEMBER, newMachine });
      const { group } = await catalog.create("orders");
      await catalog.untilRemoved();
      assertEquals(await ask("balsa.catalog.overview"), {
        clusterId: catalog.member.status().conf.clusterId,
        groups: [{ name: "orders", group, mayNeedRemovedHost: false }],
        members: [{ id: 1, address: "a:1", role: "voter" }],
        removed: [],
      });
      assertEquals(typeof await ask("balsa.catalog.followed"), "number");
      assertEquals(await ask("balsa.catalog.followed", "orders"), 3);
      assertEquals(await ask("balsa.catalog.startFailed", group), false);
      assertEquals(await ask("balsa.catalog.building", group), false);
      assertEquals(await ask("balsa.catalog.release", "orders"), 1);
    }));

  it("for the list of groups that a witness follows", () =>
    withPeer(async (host, ask) => {
      const newMachine = () => new KvMachine();
      const catalog = await startCatalog(host, { ...MEMBER, newMachine });
      for (const name of ["a", "b"]) await catalog.create(name);
      const { clusterId } = catalog.member.status().conf;
      const page = { id: 1, clusterId, isCurrent: true, revision: 6 };
      const stage = "active";
      const a = { name: "a", stage, group: 1_000_001, created: 1, revision: 3 };
      const b = { name: "b", stage, group: 1_000_004, created: 4, revision: 6 };
      const list = (request: unknown) => ask("balsa.catalog.list", request);
      assertEquals(await list({}), { ...page, entries: [a, b] });
      assertEquals(await list({ from: "b" }), { ...page, entries: [b] });
      assertEquals(await list({ known: 3 }), {
        ...page,
        entries: [b],
        changed: ["b"],
      });
    }));
});

it("encodes the records of a host as the golden bytes, and decodes them", () => {
  const member = { group: 7, id: 2 };
  const divergence = { index: 9, message: "m" };
  const set = { own: "a", all: ["a", "b"] };
  const lease = { group: 7, leaseMs: 360 };
  const records = [
    ["820702", member],
    ["830709616d", { group: 7, divergence }],
    ["83656c6561736507190168", lease],
    ["826772656c6561736502", { release: 2 }],
    ["836873746f726167657361618261616162", set],
    ["83687265636f766572796161f5", { source: "a", isFinished: true }],
    ["8369737563636573736f7261616162", { successor: "a", storageId: "b" }],
  ] as const;
  for (const [golden, record] of records) {
    const entry = hostRecordEntry(1, record);
    assertEquals(entry.type === "command" && entry.data.toHex(), golden);
    assertEquals(parseHostRecord(entry), record);
  }
});

it("decodes the set of a host's storages in format 1", () => {
  const data = Buffer.from("8261618261616162", "hex");
  const entry = { type: "command", term: 1, index: 1, data } as const;
  assertEquals(parseHostRecord(entry), { own: "a", all: ["a", "b"] });
});
