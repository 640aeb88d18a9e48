/** Uses the tools for operators on the data of a defined machine. */
import { inspect } from "../../../src/recovery/inspect/inspect.ts";
import { describe, it } from "node:test";
import { assert, assertEquals, assertRejects } from "@std/assert";
import {
  defineMachine,
  type ExtendedMachine,
  RaftError,
  Table,
} from "../../../mod.ts";
import { KvMachine } from "../../../src/machines/kv/mod.ts";
import { startMember } from "../../../src/member/mod.ts";
import { balsa } from "../../support/cli/run.ts";
import { IDS, startCluster } from "../../support/e2e/machines/cluster.ts";
import { Load } from "../../support/e2e/machines/load.ts";
import { newQueue } from "../../support/e2e/machines/queue.ts";
import { freeAddress } from "../../support/ports.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";
import { until } from "../../support/waiting.ts";

/** Runs a command that must succeed, and returns its output. */
async function run(...args: string[]): Promise<string> {
  const { code, err, out } = await balsa(...args);
  assertEquals(code, 0, err + out);
  return out;
}

/** Returns the options of a group with one member. */
async function alone() {
  const members = [await freeAddress()];
  const limits = { timeoutMs: 60_000 };
  return { id: 1, members, directory: temporaryDirectory(), limits };
}

describe("the data of a defined machine", () => {
  it("is backed up under load, and restored into a cluster with a later version", async () => {
    const file = `${temporaryDirectory()}/backup`;
    await using old = await startCluster("first");
    await old.member(1).call("fill", 2_000);
    const filled = await old.member(1).call("ledger");
    await using oldLoad = new Load(old, ["pay"]);
    await oldLoad.progress();
    const promised = [...oldLoad.acknowledged];
    // Each runtime writes the file in its own way.
    for (const id of IDS) {
      await old.member(id).call("backup", file);
      await run("verify-backup", file);
    }
    await oldLoad.assertLedger(filled);
    await old.stop(IDS);

    await using cluster = await startCluster("migrating", {
      deployment: "restored",
      recovery: { restore: { file } },
    });
    const restored = await cluster.member(1).call("ledger");
    const all = [...filled, ...oldLoad.acknowledged].sort((a, b) =>
      a.id - b.id
    );
    assertEquals(restored, all.slice(0, restored.length));
    assert(promised.every(({ ref }) => restored.some((it) => it.ref === ref)));
    await using load = new Load(cluster, ["pay"]);
    await load.progress("migrating");
    await load.assertLedger(restored);
  });

  it("keeps its rows and timers when one survivor becomes a new cluster", async () => {
    await using cluster = await startCluster("queue");
    await cluster.lead(1);
    const id = await cluster.member(1).call("add", ["red"]);
    const claim = await cluster.member(1).call("claim", 1_000);
    // The followers alone may have committed the claim.
    await until(async () => {
      const { commitIndex, stableIndex } = await cluster.member(1).call(
        "status",
      );
      return stableIndex >= commitIndex;
    });
    await cluster.kill(IDS);
    const directory = cluster.memberDirectory(1);
    await run("verify", directory);
    await run(
      ...["force-new-cluster", directory, "--id", "4"],
      ...["--storage-id", (await inspect(directory)).storageId],
      ...["--deployment", "rescued", "--yes"],
    );

    const members = [{ id: 4, address: cluster.address(1) }];
    const options = { directory, deployment: "rescued", members };
    await cluster.start([4], "queue", options);
    const again = await until(async () =>
      await cluster.member(4).call("claim", 3_600_000) ?? undefined
    );
    assertEquals([claim?.id, again.id], [id, id]);
    assertEquals(await cluster.member(4).call("claim", 0), null);
  });

  it("appears in a dump with readable keys and rows", async () => {
    const options = await alone();
    const newMachine = defineMachine({
      state: { pets: new Table<[string, number], { tags: Set<string> }>() },
      commands: {
        set: {
          run: ({ pets }) => pets.set(["cat", 1], { tags: new Set("a") }),
        },
        change: {
          run({ pets }) {
            for (const id of [2, 3, 4]) {
              pets.set(["dog", id], { tags: new Set() });
            }
            pets.deleteRange({ prefix: [], from: ["dog", 4] });
            pets.deleteRange({ prefix: [], after: ["dog", 2], to: ["eel"] });
            pets.delete(["dog", 2]);
            return pets.size;
          },
        },
      },
    });
    await using member = await startMember({
      ...options,
      machine: newMachine(),
    });
    await member.commands.set();
    await member.commands.change();
    const out = await run("dump", options.directory, "--group", "1");
    const [set, change] = out.split("\n")
      .flatMap((line) => JSON.parse(line).effect ?? []);
    const table = "pets";
    assertEquals(set.writes.at(-1), {
      type: "set",
      table,
      key: ["cat", 1],
      version: 1,
      row: { tags: ["a"] },
    });
    const afterDog2 = { sortKey: "tsdog\0n\f\0\0\0\0\0\0\0\0\0\0" };
    assertEquals(change, {
      result: [{ value: 1 }],
      writes: [
        { type: "deleteRange", table, from: ["dog", 4] },
        { type: "deleteRange", table, from: afterDog2, to: ["eel"] },
        { type: "delete", table, key: ["dog", 2] },
      ],
      events: [],
    });
  });
});

describe("a data directory written by a different kind of machine", () => {
  type AnyMachine = ExtendedMachine<
    unknown,
    unknown,
    unknown,
    unknown,
    unknown
  >;
  const kinds: Record<string, [() => AnyMachine, unknown]> = {
    "a class": [() => new KvMachine(), { type: "delete", key: "a" }],
    "defineMachine": [newQueue, { name: "touch" }],
  };
  for (const [writer, [newWriter, command]] of Object.entries(kinds)) {
    for (const [reader, [newReader]] of Object.entries(kinds)) {
      for (const place of reader === writer ? [] : ["log", "snapshot"]) {
        it(`is refused by ${reader} if ${writer} wrote its ${place}`, async () => {
          const options = await alone();
          const start = (machine: AnyMachine) =>
            startMember({ ...options, machine });
          {
            await using member = await start(newWriter());
            await member.propose(command);
            if (place === "snapshot") await member.snapshot();
          }
          const error = await assertRejects(
            async () => {
              await using member = await start(newReader());
              await member.ready;
            },
            RaftError,
            "Start the member with the machine that wrote its data",
          );
          assertEquals(error.code, "unsupportedFormat");
          await using member = await start(newWriter());
          await member.propose(command);
        });
      }
    }
  }
});
