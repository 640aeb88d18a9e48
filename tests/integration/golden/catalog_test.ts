/**
 * The formats of a catalog that no data directory covers. Most stages of an entry
 * last only a moment, and receipts expire, so their keys and fields are spelled
 * out here. Renaming them in the library then fails a test.
 */
import { createReadStream, readFileSync } from "node:fs";
import { join } from "node:path";
import { describe, it } from "node:test";
import { assertEquals, assertObjectMatch } from "@std/assert";
import type { RaftHost } from "@balsa/raft";
import { startCatalog } from "@balsa/raft/catalog";
import { type KvCommand, KvMachine } from "@balsa/raft/machines/kv";
import * as commands from "../../../src/catalog/entries.ts";
import { decodeCbor } from "../../../src/codec/cbor.ts";
import { withPeer } from "../../support/golden/peer.ts";
import { findFrozen, MEMBER, toPlain } from "../../support/golden/sample.ts";
import { MOVES, newTables } from "../../support/golden/samples.ts";
import { present } from "../../support/present.ts";

const PREFIX = "\udc00groups/";
const KEYED = { key: "key", now: Date.UTC(2027, 0, 2) };
const RECEIPT = "receipts/2027-01-02/Hx5oSbAcrIFvcbuWr0PaT5";
const TERM = "terms/lhtt0+3jy47LqsvWjeBAzX";
const { members } = MEMBER;

/** A list without the hosts that would advance its entries. */
async function startList(host: RaftHost) {
  const machine = new KvMachine();
  const group = await host.startGroup({ ...MEMBER, group: 1, machine });
  const entries = new commands.Entries(machine, "golden");
  return {
    entries,
    entry: (name = "a") => present(entries.all.get(name)) as never,
    /** Checks all stored values, and the stage that is read from them. */
    async step(
      command: KvCommand,
      stored: Record<string, unknown>,
      stages: Record<string, string>,
    ) {
      await group.propose(command);
      const items = machine.entries({ key: PREFIX, end: `${PREFIX}~` });
      const found = [...items].map(({ key, value }) => [
        key.slice(PREFIX.length),
        value.length === 0 ? null : decodeCbor(value),
      ]);
      assertEquals(Object.fromEntries(found), stored);
      const read = [...entries.all].map(([name, { stage }]) => [name, stage]);
      assertEquals(Object.fromEntries(read), stages);
    },
  };
}

describe("A catalog has the keys and values of 0.1.0", () => {
  it("while it creates and deletes a group", () =>
    withPeer(async (host) => {
      const { entries, entry, step } = await startList(host);
      const keyed = { ...KEYED, call: "create a" };
      const receipt = { [RECEIPT]: { call: "create a", succeeded: true } };
      await step(commands.once(keyed, commands.request("a"), []), {
        ...receipt,
        "names/a": { stage: "requested" },
      }, { a: "requested" });
      assertObjectMatch(present(entries.receiptOf(keyed)), receipt[RECEIPT]);

      const group = 1_000_001;
      const kept = { ...receipt, "issued/1000001": null };
      await step(commands.attempt(entry(), members), {
        ...kept,
        "names/a": { stage: "bootstrapping", group, members },
      }, { a: "bootstrapping" });
      const active = { ...kept, "names/a": { stage: "active", group } };
      await step(commands.activation(entry(), group), active, { a: "active" });
      await step(commands.deletion("a", "golden", false), {
        ...active,
        "deletions/a": { deployment: "golden", isForced: false },
      }, { a: "deleting" });
      await step(commands.abandonment(entry(), "golden"), {
        ...active,
        "deletions/a": { deployment: "golden", isForced: true },
      }, { a: "abandoned" });
      await step(commands.removal(entry()), kept, {});
    }));

  it("while it cancels one restore and finishes another", () =>
    withPeer(async (host) => {
      const { entries, entry, step } = await startList(host);
      const [deployment, group, firstTerm] = ["golden", 1_000_002, 10_001];
      const draft = (group: number, kept: Record<string, unknown>) => {
        const stage = {
          stage: "restoring",
          builder: 1,
          deployment,
          group,
        } as const;
        return step(commands.drafting("a", undefined, stage), {
          ...kept,
          [`issued/${group}`]: null,
          "names/\0a": stage,
          "names/a": { stage: "reserved" },
        }, { "\0a": "restoring", a: "reserved" });
      };
      await step(commands.nextRevision([]), { serial: null }, {});
      await draft(1_000_001, { serial: null });
      const canceled = { serial: null, "issued/1000001": "abandoned" };
      await step(commands.cancellation(entry("\0a")), canceled, {});

      await draft(group, canceled);
      const kept = { ...canceled, "issued/1000002": null };
      const [call, source] = ['restore ["a","a"]', "7@other"];
      const keyed = { ...KEYED, call };
      const receipt = { key: PREFIX + RECEIPT, call, source };
      await step(
        commands.acceptance(entry("\0a"), { firstTerm, source }, keyed),
        {
          ...kept,
          "names/\0a": {
            stage: "accepted",
            group,
            deployment,
            firstTerm,
            receipt,
          },
          "names/a": { stage: "reserved" },
        },
        { "\0a": "accepted", a: "reserved" },
      );
      await step(commands.promotion(entry("\0a")), {
        ...kept,
        "names/a": { stage: "active", group, isRestored: true },
        [RECEIPT]: { call, source, succeeded: true },
        [TERM]: firstTerm,
      }, { a: "active" });
      assertObjectMatch(entry(), { group, isRestored: true });
      assertObjectMatch(present(entries.receiptOf(keyed)), { call, source });
      assertEquals(entries.restoredTerm("a"), firstTerm);
    }));

  it("in the receipts of its calls", () =>
    withPeer(async (host) => {
      const machine = new KvMachine();
      const newMachine = () => new KvMachine();
      const catalog = await startCatalog(host, {
        ...MEMBER,
        machine,
        newMachine,
      });
      const member = await catalog.create("a", { idempotencyKey: "1" });
      const backup = await member.backup();
      await catalog.create("b", { backup, idempotencyKey: "2" });
      await catalog.delete("c", { idempotencyKey: "3" });
      const range = { key: `${PREFIX}receipts/`, end: `${PREFIX}receipts0` };
      const receipts = [...machine.entries(range)]
        .sort((a, b) => a.revision - b.revision)
        .map(({ value }) => decodeCbor(value));
      assertEquals(receipts, [
        { call: "create a", succeeded: true },
        {
          call: 'restore ["b","b"]',
          source: "1000001@golden",
          succeeded: true,
        },
        { call: "delete c", succeeded: false },
      ]);
    }));
});

for (const { folder, version } of findFrozen(MOVES.name)) {
  describe(`A running catalog restores a group of ${version}`, () => {
    const { state } = JSON.parse(
      readFileSync(join(folder, "expected.json"), "utf8"),
    );
    const { rows } = state.find(({ name }: { name: string }) =>
      name === "restored-2"
    );
    const cases = {
      "group.backup": { from: "restored-2", timers: "keep" },
      // Only a backup that is recognized as final needs no `timers`.
      "final.backup": { from: "fenced-2" },
      backup: { from: "restored-2", timers: "keep" },
    } as const;
    for (const [file, options] of Object.entries(cases)) {
      it(`from the file ${file}`, () =>
        withPeer(async (host) => {
          const catalog = await startCatalog(host, {
            ...MEMBER,
            newMachine: newTables,
          });
          const backup = createReadStream(join(folder, file));
          const group = await catalog.create("copy", { ...options, backup });
          // The original was fenced before its copy got this write.
          if (file === "final.backup") await group.commands.add(200);
          assertEquals(toPlain(await group.queries.rows()), rows);
          assertEquals(await group.commands.cancel(null), true, "lost timer");
        }));
    }
  });
}
