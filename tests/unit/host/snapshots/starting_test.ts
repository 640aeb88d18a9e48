import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import type { ConfState, Entry, MemberId } from "../../../../src/core/types.ts";
import { EMPTY_CONF } from "../../../../src/core/types.ts";
import { RaftHost } from "../../../../src/host/raft_host.ts";
import { restoreMachine } from "../../../../src/host/snapshots/snapshots.ts";
import { MachineRunner } from "../../../../src/rsm/machine_runner.ts";
import type { Storage } from "../../../../src/contracts/storage.ts";
import { systemClock } from "../../../../src/util/clock.ts";
import { MemoryStorage } from "../../../../storage/memory.ts";
import { Journal } from "../../../support/host/machines.ts";
import { codeAndOutcome } from "../../../support/host/outcomes.ts";
import {
  type TestGroup,
  withWorld,
  type World,
} from "../../../support/host/world.ts";

const HOME = "home:1";

function confAt(address: string, removed: readonly MemberId[] = []): ConfState {
  return {
    ...EMPTY_CONF,
    voters: [1],
    addresses: [{ id: 1, address }],
    removed,
  };
}

/** Stores a snapshot at index 10 and a log with ten entries. */
async function prepare(
  storage: Storage,
  conf: ConfState,
  storedConf?: { readonly index: number; readonly conf: ConfState },
  padding = "",
): Promise<void> {
  const runner = new MachineRunner(new Journal());
  const entries: Entry[] = Array.from({ length: 10 }, (_, at) => ({
    type: "command",
    term: 1,
    index: at + 1,
    data: runner.codec.encode(`line ${at}${padding}`),
  }));
  await runner.apply(entries);
  await storage.open({ deployment: "tests" });
  const snapshot = { index: 0, term: 0, conf: confAt(HOME) };
  await storage.write([{
    group: 1,
    create: { id: 1, snapshot },
    hardState: { term: 1, vote: 1, commit: 0 },
    entries,
    conf: storedConf,
  }]);
  const writer = await storage.snapshotWriter(1, { index: 10, term: 1, conf });
  for await (const chunk of runner.snapshot().chunks()) {
    await writer.write(chunk);
  }
  await writer.commit();
  await storage.close();
}

/** Starts a member with the stored data. */
async function start(world: World, storage: Storage): Promise<TestGroup> {
  const host = await RaftHost.start({
    log: false,
    deployment: "tests",
    address: HOME,
    storage,
    transport: world.network.transport(),
    clock: world.clock,
  });
  try {
    const group = await host.startGroup({
      group: 1,
      id: 1,
      members: [{ id: 1, address: HOME }],
      machine: new Journal(),
    });
    world.places.push({
      address: HOME,
      disk: world.place(1).disk,
      events: [],
      host,
    });
    return group;
  } catch (error) {
    await host.stop();
    throw error;
  }
}

const LINES = Array.from({ length: 10 }, (_, at) => `line ${at}`);

describe("a member with a stored snapshot", () => {
  it("restores the snapshot and uses the snapshot's configuration instead of an older one (H69)", () =>
    withWorld(1, async (world) => {
      const storage = new MemoryStorage();
      const old = { index: 3, conf: confAt("elsewhere:1") };
      const conf = confAt(HOME, [7]);
      await prepare(storage, conf, old);
      const member = await start(world, storage.attach());
      const { appliedIndex, snapshotIndex } = member.status();
      assertEquals([appliedIndex, snapshotIndex], [10, 10]);
      assertEquals(member.status().conf, conf);
      assertEquals(world.places.at(-1)?.host.address, HOME);
      await world.leader([member]);
      assertEquals(await world.value(member.read(null)), LINES);
    }));

  it("starts at the address in its configuration (H88)", () =>
    withWorld(1, async (world) => {
      const storage = new MemoryStorage();
      await prepare(storage, confAt("elsewhere:1"));
      await start(world, storage.attach());
      assertEquals(world.places.at(-1)?.host.address, "elsewhere:1");
    }));

  it("refuses to start if the snapshot's data is missing or has another index (H54)", () =>
    withWorld(1, async (world) => {
      for (const index of [undefined, 9]) {
        const storage = new MemoryStorage();
        await prepare(storage, confAt(HOME));
        const broken = storage.attach();
        const read = broken.snapshotReader.bind(broken);
        broken.snapshotReader = async (group) => {
          const reader = await read(group);
          if (reader === undefined || index === undefined) return undefined;
          const meta = { ...reader.meta, index };
          return { ...reader, meta };
        };
        const error = await world.error(start(world, broken));
        assertEquals(codeAndOutcome(error)[0], "corrupt");
      }
    }));
});

describe("restoreMachine()", () => {
  it("lets other work run while it restores a large snapshot", async () => {
    const storage = new MemoryStorage();
    await prepare(storage, confAt(HOME), undefined, "x".repeat(50_000));
    const [stored] = (await storage.open({ deployment: "tests" })).groups;
    assert(stored !== undefined);
    const clock = systemClock();
    let hasRun = false;
    clock.schedule(() => hasRun = true);
    await restoreMachine(
      new MachineRunner(new Journal()),
      storage,
      stored,
      clock,
    );
    assert(hasRun);
    await storage.close();
  });
});
