import { rmSync } from "node:fs";
import { join } from "node:path";
import { describe, it } from "node:test";
import { assert, assertEquals, assertStringIncludes } from "@std/assert";
import { isRaftError } from "../../../../src/contracts/errors.ts";
import { systemClock } from "../../../../src/util/clock.ts";
import type { HostEvent } from "../../../../src/contracts/status.ts";
import { RaftHost } from "../../../../src/host/raft_host.ts";
import type { WalFileSystem } from "../../../../storage/node/file_system.ts";
import { createWal } from "../../../../storage/wal/wal.ts";
import { MemoryNetwork } from "../../../../transports/memory.ts";
import { Journal } from "../../../support/host/machines.ts";
import {
  limitedDisk,
  mountSmallDisk,
  replaceOperations,
  type SmallDisk,
  systemError,
} from "../../../support/host/small_disks.ts";
import {
  addressOf,
  memberAt,
  recordEvents,
  type TestGroup,
} from "../../../support/host/world.ts";
import { sleep, until } from "../../../support/waiting.ts";
import { temporaryDirectory } from "../../../support/temporary_directory.ts";
import { requires } from "../../../support/requires.ts";

const GIVE_UP_MS = 30_000;
const LINE_BYTES = 64 << 10;
const IDS = [1, 2, 3];

/** The directory of a member, and the file system functions it uses. */
interface Place {
  readonly directory: string;
  readonly fileSystem?: WalFileSystem | undefined;
}

interface Member {
  readonly host: RaftHost;
  readonly group: TestGroup;
  readonly events: readonly HostEvent[];
}

/** Three members with separate directories on one network in memory. */
class Trio {
  readonly #network = new MemoryNetwork();
  readonly #directory = temporaryDirectory();
  readonly #members = new Map<number, Member>();
  #lineCount = 0;
  /** Lines whose proposals were acknowledged. */
  readonly acknowledged: string[] = [];

  async start(id: number, place?: Place): Promise<Member> {
    const directory = join(this.#directory, String(id));
    const events: HostEvent[] = [];
    const host = await RaftHost.start({
      log: false,
      deployment: "disks",
      address: addressOf(id),
      storage: createWal({
        segmentBytes: 1 << 20,
        directory: place?.directory ?? directory,
        fileSystem: place?.fileSystem,
      }),
      transport: this.#network.transport(),
      tuning: { tickMs: 10 },
    });
    recordEvents(host, events);
    const group = await host.startGroup({
      group: 1,
      id,
      members: IDS.map(memberAt),
      machine: new Journal(),
    });
    const member = { host, group, events };
    this.#members.set(id, member);
    return member;
  }

  async startAll(places: Readonly<Record<number, Place>>): Promise<void> {
    for (const id of IDS) await this.start(id, places[id]);
  }

  member(id: number): Member {
    const member = this.#members.get(id);
    if (member === undefined) throw new Error(`No member ${id}`);
    return member;
  }

  /** Makes a member the leader. */
  async lead(id: number): Promise<void> {
    const { group } = this.member(id);
    await until(() => group.status().leader !== null);
    while (group.status().role !== "leader") {
      const { leader } = group.status();
      const from = leader === null ? undefined : this.#members.get(leader);
      await from?.group.transferLeadership(id).catch(() => {});
      await sleep(5);
    }
  }

  /** Writes through the current leader until `enough` returns true. */
  async writeUntil(what: string, enough: () => boolean): Promise<void> {
    const giveUpAt = systemClock().now() + GIVE_UP_MS;
    while (!enough()) {
      if (systemClock().now() > giveUpAt) throw new Error(`Timeout: ${what}`);
      await this.write();
    }
  }

  async write(): Promise<void> {
    const line = `${++this.#lineCount}`.padEnd(LINE_BYTES, ".");
    const leader = [...this.#members.values()].find(({ group }) => {
      const { role, stopped } = group.status();
      return role === "leader" && stopped === null;
    });
    try {
      if (leader === undefined) return await sleep(5);
      await leader.group.propose(line);
      this.acknowledged.push(line);
    } catch (error) {
      if (!isRaftError(error)) throw error;
      await sleep(5);
    }
  }

  /** Checks that member `id` returns all acknowledged lines. */
  async check(id: number): Promise<void> {
    const { group } = this.member(id);
    const lines = new Set(await group.read(null));
    const lost = this.acknowledged.filter((line) => !lines.has(line));
    assertEquals(lost.map((line) => line.slice(0, 8)), []);
  }

  async stop(): Promise<void> {
    const hosts = [...this.#members.values()].map(({ host }) => host.stop());
    await Promise.all(hosts);
    rmSync(this.#directory, { recursive: true });
  }
}

function isStopped({ group }: Member): boolean {
  return group.status().stopped !== null;
}

async function fillUp(disk: SmallDisk, role: "leader" | "follower") {
  const trio = new Trio();
  try {
    await trio.startAll({ 2: disk });
    await trio.lead(role === "leader" ? 2 : 1);
    const full = trio.member(2);
    await trio.writeUntil("the disk is full", () => isStopped(full));
    const reason = full.group.status().stopped;
    assertEquals(reason?.code, "storageFailed");
    assertStringIncludes(
      reason?.message ?? "",
      "the disk is full (ENOSPC)",
    );
    assert(full.events.some((event) => event.type === "stopped"));
    const before = trio.acknowledged.length;
    await trio.writeUntil(
      "the other members continue",
      () => trio.acknowledged.length > before + 5,
    );
    await trio.check(full.group.status().leader === 3 ? 3 : 1);
    await full.host.stop();
    disk.grow();
    const again = await trio.start(2, disk);
    const { commitIndex } = trio.member(3).group.status();
    await until(() => again.group.status().appliedIndex >= commitIndex);
    await trio.check(2);
  } finally {
    await trio.stop();
  }
}

const disks = [
  {
    name: "a full file system",
    make: mountSmallDisk,
    options: requires("mounts"),
  },
  { name: "an exhausted quota", make: limitedDisk, options: {} },
];

describe("a full disk", () => {
  for (const { make, name, options } of disks) {
    for (const role of ["follower", "leader"] as const) {
      it(
        `(${name}) stops the ${role}, which recovers completely when there is space again (H56)`,
        options,
        async () => {
          const disk = make();
          try {
            await fillUp(disk, role);
          } finally {
            disk.remove();
          }
        },
      );
    }
  }
});

/** A fault that occurs while `isOn` is true. */
interface Fault {
  isOn: boolean;
}

type Faulty = (real: WalFileSystem, fault: Fault) => Partial<WalFileSystem>;

function failWrites(code: string): Faulty {
  return (real, fault) => ({
    write: (file, bytes, position) => {
      if (fault.isOn) throw systemError(code, "write");
      return real.write(file, bytes, position);
    },
  });
}

const stopping: Readonly<Record<string, Faulty>> = {
  "EIO on write": failWrites("EIO"),
  "EROFS on write": failWrites("EROFS"),
  "EIO on fdatasync": (real, fault) => ({
    sync: async (file) => {
      if (fault.isOn) throw systemError("EIO", "fdatasync");
      await real.sync(file);
    },
  }),
};

async function withFault(
  make: Faulty,
  test: (trio: Trio, fault: Fault, place: Place) => Promise<void>,
): Promise<void> {
  const directory = temporaryDirectory();
  const fault: Fault = { isOn: false };
  const fileSystem = replaceOperations((real) => make(real, fault));
  const place = { directory, fileSystem };
  const trio = new Trio();
  try {
    await trio.startAll({ 2: place });
    await trio.lead(2);
    for (let i = 0; i < 20; i++) await trio.write();
    // A slow flush may have moved the leadership.
    await trio.lead(2);
    await test(trio, fault, place);
  } finally {
    fault.isOn = false;
    await trio.stop();
  }
}

async function writeMore(trio: Trio): Promise<void> {
  const before = trio.acknowledged.length;
  await trio.writeUntil(
    "the other members continue",
    () => trio.acknowledged.length > before + 5,
  );
}

describe("a disk that cannot be written at the start", () => {
  for (const code of ["EROFS", "EACCES", "ENOSPC"]) {
    it(`(${code}) prevents the start with an error that contains the cause, and leaves no file open`, async () => {
      const directory = temporaryDirectory();
      const fileSystem = replaceOperations((real) => ({
        open: (path, mode) => {
          if (mode !== "read") throw systemError(code, "open");
          return real.open(path, mode);
        },
        lock: () => Promise.reject(systemError(code, "lock")),
      }));
      const trio = new Trio();
      try {
        const error = await trio.start(1, { directory, fileSystem })
          .then(() => undefined, (error: unknown) => error);
        assert(isRaftError(error, "storageFailed"));
        assertStringIncludes(error.message, `(${code})`);
        // Without the fault, the same directory can be used.
        await trio.start(1, { directory });
      } finally {
        await trio.stop();
      }
    });
  }
});

describe("a failing disk of a leader", () => {
  for (const [name, make] of Object.entries(stopping)) {
    it(`(${name}) stops the leader until a restart, and the leader's status contains the cause (H44)`, () =>
      withFault(make, async (trio, fault, place) => {
        const sick = trio.member(2);
        fault.isOn = true;
        await trio.writeUntil("the leader stopped", () => isStopped(sick));
        const reason = sick.group.status().stopped;
        assertEquals(reason?.code, "storageFailed");
        assertStringIncludes(reason?.message ?? "", name.slice(0, 3));
        await until(() =>
          trio.member(1).events.some((event) =>
            event.type === "peer" && event.address === addressOf(2) &&
            event.state.type === "unreachable"
          )
        );
        // The fault is over, but the member cannot know which writes were lost,
        // so it must stay stopped (H44).
        fault.isOn = false;
        await writeMore(trio);
        assert(isStopped(sick));
        await sick.host.stop();
        const again = await trio.start(2, place);
        const { commitIndex } = trio.member(3).group.status();
        await until(() => again.group.status().appliedIndex >= commitIndex);
        await trio.check(2);
      }));
  }

  it("(hanging fdatasync) makes the leader step down, and the member catches up when the disk works again (H20)", () => {
    const waiting: (() => void)[] = [];
    const hang: Faulty = (real, fault) => ({
      sync: async (file) => {
        if (fault.isOn) await new Promise<void>((go) => waiting.push(go));
        await real.sync(file);
      },
    });
    return withFault(hang, async (trio, fault) => {
      const { group } = trio.member(2);
      fault.isOn = true;
      const lost = group.propose("hung".padEnd(LINE_BYTES, "."));
      // On a slow disk, the deadline can pass before the test awaits the outcome.
      lost.catch(() => {});
      await until(() => group.status().role !== "leader");
      await writeMore(trio);
      fault.isOn = false;
      for (const go of waiting.splice(0)) go();
      // The other members may or may not have committed the proposed line. The
      // reported outcome must not contradict their logs.
      const outcome = await lost.then(() => "written", (error) => {
        assert(isRaftError(error));
        return error.outcome;
      });
      const lines = await trio.member(1).group.read(null);
      const isThere = lines.some((line) => line.startsWith("hung"));
      assert(outcome === "unknown" || (outcome === "written") === isThere);
      const { commitIndex } = trio.member(1).group.status();
      await until(() => group.status().appliedIndex >= commitIndex);
      await trio.check(2);
      assertEquals(group.status().stopped, null);
    });
  });
});
