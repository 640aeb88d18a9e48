import { describe, it } from "node:test";
import { assertEquals, assertRejects } from "@std/assert";
import { RaftError } from "../../../../src/contracts/errors.ts";
import type {
  CommittedCommand,
  SnapshotSource,
} from "../../../../src/contracts/state_machine.ts";
import { startMember } from "../../../../src/member/mod.ts";
import { MemoryNetwork } from "../../../../transports/memory.ts";
import { Journal } from "../../../support/host/machines.ts";
import { codeAndOutcome } from "../../../support/host/outcomes.ts";
import { watch, withWorld, write } from "../../../support/host/world.ts";
import { temporaryDirectory } from "../../../support/temporary_directory.ts";

const NEVER = new Promise<never>(() => {});

type Hooks = Partial<
  Record<"apply" | "close" | "open" | "restore", () => Promise<unknown>>
>;

/** A journal that records its calls. A hook runs inside its method. */
class Opened extends Journal {
  readonly calls: string[] = [];
  appliedIndex: number | undefined;
  readonly #hooks: Hooks;

  constructor(hooks: Hooks = {}) {
    super();
    this.#hooks = hooks;
  }

  async open(): Promise<void> {
    await this.#hooks.open?.();
    this.calls.push("open");
  }

  async close(): Promise<void> {
    await this.#hooks.close?.();
    this.calls.push("close");
  }

  override async apply(
    entries: readonly CommittedCommand<string>[],
  ): Promise<number[]> {
    this.calls.push("apply");
    await this.#hooks.apply?.();
    return super.apply(entries);
  }

  override async restore(chunks: AsyncIterable<Uint8Array>): Promise<void> {
    this.calls.push("restore");
    await this.#hooks.restore?.();
    await super.restore(chunks);
  }
}

function broken(): Promise<never> {
  return Promise.reject(new Error("the file is broken"));
}

describe("DiskMachine.open() and close()", () => {
  it("run while the directory is locked, and not in a second process", async () => {
    const directory = temporaryDirectory();
    const start = (machine: Opened) =>
      startMember({
        log: false,
        id: 1,
        members: ["open:1"],
        directory,
        machine,
        transport: new MemoryNetwork().transport(),
      });
    const second = new Opened();
    const startSecond = async () => {
      const error = await assertRejects(() => start(second), RaftError);
      assertEquals(error.code, "locked");
    };
    const first = new Opened({ open: startSecond, close: startSecond });
    const group = await start(first);
    await group.propose("a").finally(() => group.stop());
    assertEquals(first.calls, ["open", "apply", "close"]);
    assertEquals(second.calls, []);
  });

  it("are the first and last calls, and stop() waits for close()", () =>
    withWorld(1, async (world) => {
      const { leader } = await world.ledGroup();
      await write(world, leader, ["a"]);
      await world.value(leader.snapshot());
      const pause = () =>
        new Promise<void>((done) => world.clock.setTimer(done, 500));
      const machine = new Opened({ apply: pause, close: pause });
      const member = await world.restart(1, machine);
      await write(world, member, ["b"]);
      await world.value(member.stop());
      assertEquals(machine.calls, ["open", "restore", "apply", "close"]);
      await world.value(world.place(1).host.destroyGroup(1));
      assertEquals(machine.calls.length, 4);
    }));

  it("release a snapshot in progress before close()", () =>
    withWorld(1, async (world) => {
      const machine = new Opened();
      machine.snapshot = (): SnapshotSource => ({
        chunks: () => ({
          [Symbol.asyncIterator]: () => ({ next: () => NEVER }),
        }),
        release: () => machine.calls.push("release"),
      });
      const { leader } = await world.ledGroup({ machines: [machine] });
      watch(leader.snapshot());
      await world.advance(100);
      await world.value(leader.stop());
      assertEquals(machine.calls, ["open", "release", "close"]);
    }));

  it("close the machine of a member that fails, before `closed` resolves", () =>
    withWorld(1, async (world) => {
      const machine = new Opened({
        close: () => new Promise<void>((go) => world.clock.setTimer(go, 500)),
      });
      const { leader } = await world.ledGroup({ machines: [machine] });
      watch(leader.propose("throw"));
      assertEquals((await world.value(leader.closed)).code, "machineFailed");
      assertEquals(machine.calls, ["open", "apply", "close"]);
    }));
});

describe("a start that fails", () => {
  it("does not close a machine whose open() has failed, and creates no group", () =>
    withWorld(1, async (world) => {
      const machine = new Opened({ open: broken });
      const { address, host } = world.place(1);
      const members = [{ id: 1, address }];
      const start = host.startGroup({ group: 1, id: 1, members, machine });
      assertEquals(
        codeAndOutcome(await world.error(start))[0],
        "machineFailed",
      );
      assertEquals([machine.calls, host.groups()], [[], []]);
    }));

  it("closes the machine if open() finds entries that are not in the log", () =>
    withWorld(1, async (world) => {
      const machine: Opened = new Opened({
        open: () => Promise.resolve(machine.appliedIndex = 7),
      });
      const { address, host } = world.place(1);
      const members = [{ id: 1, address }];
      const start = host.startGroup({ group: 1, id: 1, members, machine });
      assertEquals(
        codeAndOutcome(await world.error(start))[0],
        "identityMismatch",
      );
      assertEquals(machine.calls, ["open", "close"]);
    }));

  it("closes the machine if its host stops while restore() hangs", () =>
    withWorld(1, async (world) => {
      const { leader } = await world.ledGroup();
      await world.value(leader.snapshot());
      await world.restartHost(1);
      const machine = new Opened({ restore: () => NEVER });
      const { host } = world.place(1);
      watch(host.startGroup({ group: 1, id: 1, machine }));
      await world.settle();
      await world.value(host.stop());
      assertEquals(machine.calls, ["open", "restore", "close"]);
    }));
});

describe("a stop", () => {
  it("closes a machine whose apply() hangs", () =>
    withWorld(1, async (world) => {
      const machine = new Opened({ apply: () => NEVER });
      const { leader } = await world.ledGroup({ machines: [machine] });
      watch(leader.propose("a"));
      await world.settle();
      await world.value(world.place(1).host.stop());
      assertEquals(machine.calls, ["open", "apply", "close"]);
    }));

  it("reports a close() that fails or hangs, and still closes the storage", async () => {
    for (const close of [broken, () => NEVER]) {
      await withWorld(1, async (world) => {
        await world.ledGroup({ machines: [new Opened({ close })] });
        const place = world.place(1);
        const stop = watch(place.host.stop());
        await world.advance(10_000);
        assertEquals(
          codeAndOutcome(await world.error(stop))[0],
          "machineFailed",
        );
        place.host = await world.startHost(place.address, place.disk, []);
        await world.leader([await world.member(1)]);
      });
    }
  });
});
