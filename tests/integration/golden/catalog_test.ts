/**
 * The formats of a catalog that no data directory covers. Most stages of an entry
 * last only a moment, and receipts expire, so their keys and fields are spelled
 * out here. Renaming them in the library then fails a test.
 */
import { createReadStream, readFileSync } from "node:fs";
import { join } from "node:path";
import { buffer } from "node:stream/consumers";
import { describe, it } from "node:test";
import {
  assertEquals,
  assertObjectMatch,
  assertStringIncludes,
} from "@std/assert";
import { defineMachine, type RaftHost } from "@balsa/raft";
import { startCatalog } from "@balsa/raft/catalog";
import { type KvCommand, KvMachine } from "@balsa/raft/machines/kv";
import * as commands from "../../../src/catalog/list/changes.ts";
import { Entries } from "../../../src/catalog/list/view.ts";
import { decodeCbor, encodeCbor } from "../../../src/codec/cbor.ts";
import { withPeer } from "../../support/golden/peer.ts";
import {
  findFrozen,
  FORMAT_1,
  MEMBER,
  toPlain,
} from "../../support/golden/sample.ts";
import { MOVES, newTables } from "../../support/golden/samples.ts";
import { present } from "../../support/present.ts";
import { until } from "../../support/waiting.ts";

const PREFIX = "\udc00groups/";
const KEYED = { key: "key", now: Date.UTC(2027, 0, 2) };
const RECEIPT = "receipts/2027-01-02/Hx5oSbAcrIFvcbuWr0PaT5";
const TERM = "terms/lhtt0+3jy47LqsvWjeBAzX";
const MOVED = "moved/lhtt0+3jy47LqsvWjeBAzX";
const { members } = MEMBER;

/** A list without the hosts that would advance its entries. */
async function startList(host: RaftHost) {
  const machine = new KvMachine();
  const group = await host.startGroup({ ...MEMBER, group: 1, machine });
  const entries = new Entries(machine);
  return {
    entries,
    entry: (name = "a") => present(entries.all.get(name)) as never,
    propose: (command: KvCommand) => group.propose(command),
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
      await step(
        commands.once(keyed, commands.request("a", undefined), []),
        { ...receipt, "names/a": { stage: "requested" } },
        { a: "requested" },
      );
      assertObjectMatch(present(entries.receiptOf(keyed)), receipt[RECEIPT]);

      const group = 1_000_001;
      const kept = receipt;
      await step(
        commands.attempt(entry(), members),
        { ...kept, "names/a": { stage: "bootstrapping", group, members } },
        { a: "bootstrapping" },
      );
      const active = { ...kept, "names/a": { stage: "active", group } };
      await step(commands.activation(entry(), group), active, { a: "active" });
      await step(
        commands.deletion("a", false),
        { ...active, "deletions/a": { isForced: false } },
        { a: "deleting" },
      );
      const ended = { ...receipt, "fates/1000001": "deleted" };
      await step(
        commands.abandonment(entry()),
        { ...active, ...ended, "deletions/a": { isForced: true } },
        { a: "abandoned" },
      );
      await step(commands.removal(entry(), undefined), ended, {});
    }));

  it("while it cancels one restore and finishes another", () =>
    withPeer(async (host) => {
      const { entries, entry, step } = await startList(host);
      const [group, firstTerm] = [1_000_002, 10_001];
      const draft = (group: number, kept: Record<string, unknown>) => {
        const stage = { stage: "restoring", builder: 1, group } as const;
        return step(
          commands.drafting("a", undefined, stage),
          { ...kept, "names/\0a": stage, "names/a": { stage: "reserved" } },
          { "\0a": "restoring", a: "reserved" },
        );
      };
      await step(commands.nextRevision([]), { serial: null }, {});
      await draft(1_000_001, { serial: null });
      const canceled = { serial: null, "fates/1000001": "abandoned" };
      await step(
        commands.cancellation(entry("\0a"), "abandoned"),
        canceled,
        {},
      );

      await draft(group, canceled);
      const kept = canceled;
      const call = 'restore ["a","a"]';
      const keyed = { ...KEYED, call };
      const receipt = { key: PREFIX + RECEIPT, call };
      await step(
        commands.acceptance(entry("\0a"), firstTerm, { keyed }),
        {
          ...kept,
          "names/\0a": { stage: "accepted", group, firstTerm, receipt },
          "names/a": { stage: "reserved" },
        },
        { "\0a": "accepted", a: "reserved" },
      );
      await step(
        commands.promotion(entry("\0a"), entry()),
        {
          ...kept,
          "names/a": { stage: "active", group, isRestored: true },
          [RECEIPT]: { call, succeeded: true },
          [TERM]: firstTerm,
        },
        { a: "active" },
      );
      assertObjectMatch(entry(), { group, isRestored: true });
      assertObjectMatch(present(entries.receiptOf(keyed)), { call });
      assertEquals(entries.restoredTerm("a"), firstTerm);
    }));

  for (const end of ["finishes", "cancels"]) {
    it(`while it ${end} a move`, () =>
      withPeer(async (host) => {
        const { entry, propose, step } = await startList(host);
        const group = 1_000_001;
        await propose(commands.request("a", undefined));
        await propose(commands.activation(entry(), group));
        const move = { id: "m", group, to: "west", clusterId: 7 };
        const moving = { stage: "active", group, isRestored: undefined, move };
        await step(
          commands.beginMove(entry(), move),
          { "moving/a": null, "names/a": moving },
          { a: "active" },
        );
        if (end === "finishes") {
          const moved = { "fates/1000001": "moved", [MOVED]: "west" };
          return await step(commands.finishMove(entry(), "west"), moved, {});
        }
        const canceled = { ...moving, isCanceled: true };
        await step(
          commands.cancelMove(entry()),
          { "names/a": canceled },
          { a: "active" },
        );
        assertObjectMatch(entry(), canceled);
      }));
  }

  it("while it decides on moves from another cluster", () =>
    withPeer(async (host) => {
      const { entries, step } = await startList(host);
      const stored: Record<string, unknown> = {};
      for (const [id, group] of [["m", 1_000_002], ["n", null]] as const) {
        const move = { id, group: 1_000_001, to: "golden", clusterId: 7 };
        stored[`arrivals/${id}`] = group;
        await step(commands.decision(move, group), stored, {});
        assertEquals(entries.arrivalOf(move), group);
      }
    }));

  it("while it keeps an unclaimed group", () =>
    withPeer(async (host) => {
      const { entries, step } = await startList(host);
      const [name, group] = ["number:1000007", 1_000_007];
      await step(
        commands.rescue(group, "a", undefined),
        { [`names/${name}`]: { stage: "unclaimed", group, owner: "a" } },
        { [name]: "unclaimed" },
      );
      assertObjectMatch(present(entries.unclaimed()[0]), { group, owner: "a" });
    }));

  it("for the end reasons of groups", () =>
    withPeer(async (host) => {
      const machine = new KvMachine();
      const group = await host.startGroup({ ...MEMBER, group: 1, machine });
      for (
        const endReason of [
          "deleted",
          "replaced",
          "moved",
          "canceled",
          "abandoned",
        ]
      ) {
        const value = encodeCbor(endReason);
        await group.propose({ type: "put", key: `${PREFIX}fates/7`, value });
        assertEquals(new Entries(machine).endReasonOf(7), endReason);
      }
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
        { call: 'restore ["b","b"]', succeeded: true },
        { call: "delete c", succeeded: false },
      ]);
    }));
});

it("A clone stores the history of its own tasks, and has the task keys of 0.1.0", () =>
  withPeer(async (host) => {
    const newMachine = defineMachine({
      state: {},
      tasks: { charge: {} },
      commands: { order: { run: (_, __, ctx) => ctx.after(0, "charge") } },
    });
    const catalog = await startCatalog(host, { ...MEMBER, newMachine });
    const original = await catalog.create("a");
    const inherited = await original.commands.order();
    const backup = await original.backup();
    const clone = await catalog.create("b", { backup, timers: "keep" });
    const own = await clone.commands.order();
    const history = clone.status().historyId;
    const stored = await buffer((await clone.backup()).chunks());
    assertStringIncludes(stored.toHex(), encodeCbor({ history }).toHex());

    const keys = new Set<string>();
    void clone.work({ charge: (_, { key }) => void keys.add(key) });
    await until(() => keys.size === 2);
    const first = original.status().historyId;
    assertEquals(keys, new Set([`${inherited}@${first}`, `${own}@${history}`]));
  }));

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
      "final.backup": { from: "fenced-2", timers: "keep" },
      "fenced.backup": { from: "fenced-2", timers: "keep" },
      backup: { from: "restored-2", timers: "keep" },
    } as const;
    for (const [file, options] of Object.entries(cases)) {
      // Only format 1 has a final backup, which took the place of a fenced one.
      const isFirst = version === FORMAT_1;
      if (file === (isFirst ? "fenced.backup" : "final.backup")) continue;
      it(`from the file ${file}`, () =>
        withPeer(async (host) => {
          const catalog = await startCatalog(host, {
            ...MEMBER,
            newMachine: newTables,
          });
          const backup = createReadStream(join(folder, file));
          const group = await catalog.create("copy", { ...options, backup });
          // The original was fenced before its copy got this write.
          if (options.from === "fenced-2") await group.commands.add(200);
          assertEquals(toPlain(await group.queries.rows()), rows);
          assertEquals(await group.commands.cancel(null), true, "lost timer");
        }));
    }
  });
}
