/** A host never takes a catalog record of a later release for a missing one. */
import { assert, assertEquals, assertMatch, assertRejects } from "@std/assert";
import { describe, it } from "node:test";
import { type GroupWrite, RaftError } from "@balsa/raft";
import { forceNewClusterFrom } from "@balsa/raft/recovery";
import { MemoryStorage } from "@balsa/raft/testing";
import {
  hostRecordEntry,
  TOMBSTONE_GROUP,
} from "../../../src/codec/host_records.ts";
import { encodeCbor } from "../../../src/codec/cbor.ts";
import { MINOR_RELEASE } from "../../../src/codec/minor_release.ts";
import { EMPTY_CONF } from "../../../src/core/types.ts";
import { present } from "../../support/present.ts";
import { reservedKey } from "../../../src/machines/kv/key_order.ts";
import { put, WITH_WITNESS, withHosts } from "../../support/catalog/hosts.ts";

const MOVE = { id: "m", group: 1, to: "west", clusterId: 1 };

/** What a later release might store for the group "a", by key. */
const CHANGES: Record<string, (group: number) => Record<string, unknown>> = {
  "a stage": (group) => ({ "names/a": { stage: "archived", group } }),
  "a field": (group) => ({ "names/a": { stage: "active", group, hold: 1 } }),
  "a field of a move": (group) => ({
    "names/a": { stage: "active", group, move: { ...MOVE, hold: 1 } },
  }),
  "a kind of deletion": () => ({
    "deletions/a": { isForced: false, keepsData: true },
  }),
  "an end reason": (group) => ({
    "names/a": null,
    [`fates/${group}`]: "archived",
  }),
};

describe("a catalog record that a host does not understand", () => {
  for (const [what, change] of Object.entries(CHANGES)) {
    it(`stops the catalog, and keeps the group's data: ${what}`, () =>
      withHosts(3, async (hosts) => {
        const all = await hosts.startAll();
        const created = await all[0].catalog.create("a");
        await put(created, "key");
        const then = Object.entries(change(created.group)).map(
          ([name, value]) => {
            const key = reservedKey(`groups/${name}`);
            return value === null
              ? { type: "delete", key } as const
              : { type: "put", key, value: encodeCbor(value) } as const;
          },
        );
        // The leader may stop before it has told the others of the commit.
        void all[0].catalog.member.propose({ type: "txn", then }).catch(
          () => {},
        );
        const first = await Promise.race(all.map(async (one) => {
          assertEquals(
            (await one.catalog.member.closed).code,
            "unsupportedFormat",
          );
          return one;
        }));
        const error = await assertRejects(
          () => first.catalog.open("a"),
          RaftError,
        );
        assertEquals(error.code, "unsupportedFormat");

        await hosts.stop();
        const again = await hosts.startAll();
        const { code } = await Promise.race(
          again.map(({ catalog }) => catalog.member.closed),
        );
        assertEquals(code, "unsupportedFormat");
        for (const { host } of again) {
          assert(host.groups().includes(created.group));
        }
      }));
  }
});

it("a witness stops if its list has an entry that it does not understand", () =>
  withHosts(3, async (hosts) => {
    const all = await hosts.startAll(() => WITH_WITNESS);
    const { group } = await all[0].catalog.create("a");
    const witness = present(all[2]);
    const request = witness.host.request.bind(witness.host);
    witness.host.request = async (...args) => {
      const page = await request(...args) as object;
      return { ...page, entries: [{ name: "a", group, stage: "archived" }] };
    };
    await put(all[0].catalog.member, "key");
    const { code } = await witness.catalog.member.closed;
    assertEquals(code, "unsupportedFormat");
    assert(witness.host.groups().includes(group));
  }));

describe("a recovery refuses data that it does not understand", () => {
  const entry = (content: unknown) => (term: number): GroupWrite => ({
    group: 1,
    entries: [{ type: "command", term, index: 2, data: encodeCbor(content) }],
  });
  const WRITES = {
    // Without its entries, the catalog would seem to have lost its groups.
    "a kind of log entry": entry([99, null]),
    "a value in a log entry": entry([9, "archival"]),
    "a command of the catalog": entry([{ type: "archive" }]),
    "an entry that it cannot decode": entry([]),
    "a release that it would skip": (): GroupWrite => ({
      group: TOMBSTONE_GROUP,
      create: { id: 1, snapshot: { index: 0, term: 0, conf: EMPTY_CONF } },
      entries: [hostRecordEntry(1, { release: MINOR_RELEASE + 2 })],
    }),
  };
  for (const [what, toWrite] of Object.entries(WRITES)) {
    it(what, () =>
      withHosts(3, async (hosts) => {
        const [{ catalog }] = await hosts.startAll();
        await put(await catalog.create("a"), "key");
        await hosts.stop();
        const disk = present(hosts.disks.get(1)).attach();
        const { groups, storageId } = await disk.open({
          deployment: "catalog",
        });
        const { hardState } = present(groups.find(({ group }) => group === 1));
        const write = toWrite(hardState.term);
        const rewound = write.group === 1 &&
          { hardState: { ...hardState, commit: 1 } };
        await disk.write([{ ...write, ...rewound }]);
        await disk.close();
        const forced = forceNewClusterFrom({
          from: { storage: disk.attach(), deployment: "catalog", storageId },
          storage: new MemoryStorage(),
          deployment: "new",
          id: 9,
        });
        const { message } = await assertRejects(() => forced, Error);
        assertMatch(
          message,
          /version of Balsa|unknown command|catalog is unreadable/,
        );
      }));
  }
});
