/**
 * Several hosts in one process, with a clock and a network that the test
 * controls.
 *
 * @module
 */
import { assertEquals } from "@std/assert";
import process from "node:process";
import type {
  Committed,
  GroupOptions,
  RaftHostOptions,
} from "../../../src/host/options.ts";
import type { GroupEvent, HostEvent } from "../../../src/contracts/status.ts";
import type { RaftGroup } from "../../../src/host/raft_group.ts";
import { RaftHost } from "../../../src/host/raft_host.ts";
import type { ExtendedMachine } from "../../../src/contracts/state_machine.ts";
import { GUARDED_BOOTSTRAP } from "../../../src/host/initial_members.ts";
import { RecordingLogger } from "../logger.ts";
import { FakeNetwork } from "./fake_network.ts";
import { MemoryDisk } from "./memory_disk.ts";
import { Journal, SlowJournal } from "./machines.ts";
import { ManualClock } from "./manual_clock.ts";

export type TestGroup = RaftGroup<string, number, null, string[]>;
export type TestMachine = ExtendedMachine<string, number, null, string[]>;
export type TestOptions = Partial<GroupOptions<string, number, null, string[]>>;

export const TICK_MS = 50;

/** With these options a snapshot compacts the log immediately. */
export const NOTHING_TRAILS = { snapshots: { trailing: 0 } } as const;

/** One host with its disk and its events. */
export interface Place {
  readonly address: string;
  readonly disk: MemoryDisk;
  readonly events: HostEvent[];
  host: RaftHost;
}

/** The options of a group, and the members to start. */
export interface GroupSetup extends TestOptions {
  /**
   * Number of members that keep running. The others stop right after they have
   * voted in the first election, before they get any entry. @default {all}
   */
  readonly count?: number;
  /** The machines of the members. @default {a journal for each member} */
  readonly machines?: readonly TestMachine[];
}

/** A group that has a leader. */
export interface LedGroup {
  readonly world: World;
  readonly members: TestGroup[];
  readonly leader: TestGroup;
  /** A member that is not the leader. */
  readonly follower: TestGroup;
}

/** A member whose machine applies the command "a". */
export interface BusyMember {
  readonly member: TestGroup;
  readonly machine: SlowJournal;
  /** The state of the proposal of "a". */
  readonly proposal: () => PromiseState<Committed<number>>;
}

/** The state of a promise. */
export type PromiseState<T> =
  | { readonly type: "pending" }
  | { readonly type: "resolved"; readonly value: T }
  | { readonly type: "rejected"; readonly error: unknown };

/** A promise, or the result of {@linkcode watch}. */
export type Work<T> = Promise<T> | (() => PromiseState<T>);

export class World {
  readonly clock: ManualClock = new ManualClock();
  readonly network: FakeNetwork = new FakeNetwork();
  readonly places: Place[] = [];
  /** The option `log` of hosts that start from now on. */
  log: RaftHostOptions["log"] = false;

  /** Creates a world with `count` hosts. */
  static async of(count: number): Promise<World> {
    const world = new World();
    await world.start(count);
    return world;
  }

  /** Starts this number of hosts at `host-1:1`, `host-2:1` and so on. */
  async start(count: number): Promise<void> {
    for (let id = 1; id <= count; id++) {
      const address = addressOf(id);
      const disk = new MemoryDisk();
      const events: HostEvent[] = [];
      const host = await this.startHost(address, disk, events);
      this.places.push({ address, disk, events, host });
    }
  }

  async startHost(
    address: string | undefined,
    disk: MemoryDisk,
    events: HostEvent[],
    options: Pick<RaftHostOptions, "recovery"> = {},
  ): Promise<RaftHost> {
    const host = await RaftHost.start({
      log: this.log,
      ...options,
      deployment: "tests",
      address,
      clientAddress: `client-of-${address}`,
      storage: disk.storage(),
      transport: this.network.transport(),
      clock: this.clock,
      tuning: { tickMs: TICK_MS },
    });
    recordEvents(host, events);
    return host;
  }

  place(id: number): Place {
    const place = this.places[id - 1];
    if (place === undefined) throw new Error(`No host ${id}`);
    return place;
  }

  disk(id: number): MemoryDisk {
    return this.place(id).disk;
  }

  /** Starts a member on host `id`. */
  async member(
    id: number,
    machine: TestMachine = new Journal(),
    options: TestOptions = {},
  ): Promise<TestGroup> {
    const starting = this.place(id).host.startGroup({
      group: 1,
      id,
      members: this.places.map((_, position) => memberAt(position + 1)),
      machine,
      // Lets a test grow a group of one without a restart.
      ...GUARDED_BOOTSTRAP,
      ...options,
    });
    await this.settle();
    return await starting;
  }

  /**
   * Starts a group on all hosts, or on the hosts of the option `members`. Host 1
   * has the member with the id 1, and so on.
   */
  async group(
    { count, machines = [], ...options }: GroupSetup = {},
  ): Promise<TestGroup[]> {
    const hosts = Array.isArray(options.members)
      ? options.members
      : this.places;
    const ids = hosts.map((_, at) => at + 1);
    const members: TestGroup[] = [];
    for (const id of ids) {
      members.push(await this.member(id, machines[id - 1], options));
    }
    const absent = count === undefined ? [] : members.splice(count);
    if (absent.length > 0) await this.#stopAfterVote(absent, members);
    return members;
  }

  async #stopAfterVote(
    absent: readonly TestGroup[],
    others: readonly TestGroup[],
  ): Promise<void> {
    const isAbsent = (id: number) => absent.some((member) => member.id === id);
    this.network.drop = ({ envelopes }) =>
      envelopes.some(({ message: { from, to, type } }) =>
        isAbsent(from) && !type.endsWith("VoteResponse") ||
        isAbsent(to) && !type.endsWith("Vote")
      );
    await this.until(
      "the group has a leader",
      () => others.some((member) => member.status().role === "leader"),
    );
    for (const member of absent) await this.value(member.stop());
    this.network.drop = () => false;
  }

  /** Starts a group like {@linkcode group}, and waits for a leader. */
  async ledGroup(setup: GroupSetup = {}): Promise<LedGroup> {
    const members = await this.group(setup);
    const leader = await this.leader(members);
    return {
      ...{ world: this, members, leader },
      get follower() {
        return followerOf(members, leader);
      },
    };
  }

  /**
   * Starts the only member of a group, and proposes "a". The machine does not
   * finish apply() before a call of `machine.pass()`.
   */
  async busyMember(options: TestOptions = {}): Promise<BusyMember> {
    const machine = new SlowJournal();
    const member = await this.member(1, machine, options);
    await this.leader([member]);
    const proposal = watch(member.propose("a"));
    await this.until("an apply started", () => machine.applyCount === 1);
    return { member, machine, proposal };
  }

  /** Stops a host and starts it again. */
  async restartHost(id: number): Promise<void> {
    const place = this.place(id);
    await this.value(place.host.stop());
    place.host = await this.startHost(place.address, place.disk, place.events);
  }

  /** Restarts a host and its member. */
  async restart(
    id: number,
    machine: TestMachine = new Journal(),
    options: TestOptions = {},
  ): Promise<TestGroup> {
    await this.restartHost(id);
    return await this.member(id, machine, options);
  }

  /** Simulates the crash of a host. Data that was not flushed is lost. */
  async crash(id: number): Promise<void> {
    const { address, disk, host } = this.place(id);
    this.network.unplug(address);
    disk.crash();
    await this.value(host.stop());
  }

  /** Simulates the crash of a host, and restarts its member with a new disk. */
  async replaceDisk(id: number, options: TestOptions = {}): Promise<TestGroup> {
    await this.crash(id);
    const place = this.place(id);
    const disk = new MemoryDisk();
    place.host = await this.startHost(place.address, disk, place.events);
    return await this.member(id, new Journal(), options);
  }

  /** Runs everything that can run at the current time. */
  async settle(): Promise<void> {
    for (let quiet = 0; quiet < 3;) {
      await microtasks();
      const delivered = this.network.deliver();
      const ran = this.clock.runScheduled();
      quiet = delivered || ran ? 0 : quiet + 1;
    }
  }

  /** Advances the time and runs everything that becomes due. */
  async advance(ms: number): Promise<void> {
    const end = this.clock.now() + ms;
    await this.settle();
    while (this.clock.fireNext(end)) await this.settle();
  }

  /** Advances the time until a condition is met. */
  async until(what: string, holds: () => boolean): Promise<void> {
    for (let count = 0; count < 400; count++) {
      await this.settle();
      if (holds()) return;
      await this.advance(TICK_MS / 2);
    }
    throw new Error(`Timeout: ${what}`);
  }

  /** Waits until one member leads and all others follow it. */
  async leader(members: readonly TestGroup[]): Promise<TestGroup> {
    let leader: TestGroup | undefined;
    await this.until("all members follow one leader", () => {
      leader = members.find((member) => member.status().role === "leader");
      return leader !== undefined &&
        members.every((member) =>
          member.status().leader === leader?.id &&
          member.status().term === leader.status().term &&
          member.status().ready
        );
    });
    if (leader === undefined) throw new Error("No leader");
    return leader;
  }

  /**
   * Waits until a promise settles. Advances the clock by at most 10 s. Instead of
   * the promise, a test can pass the result of {@linkcode watch}.
   */
  async outcome<T>(work: Work<T>): Promise<PromiseState<T>> {
    const state = work instanceof Promise ? watch(work) : work;
    await this.until(
      "the promise is settled",
      () => state().type !== "pending",
    );
    return state();
  }

  /** Runs the clock until the promise settles, and returns its value. */
  async value<T>(promise: Work<T>): Promise<T> {
    const state = await this.outcome(promise);
    if (state.type === "resolved") return state.value;
    throw state.type === "rejected" ? state.error : new Error("Still pending");
  }

  /** Runs the clock until the promise rejects, and returns the error. */
  async error(promise: Work<unknown>): Promise<unknown> {
    const state = await this.outcome(promise);
    if (state.type === "rejected") return state.error;
    throw new Error("The promise did not reject");
  }

  /** Stops all hosts. The clock runs until they have stopped. */
  async stop(): Promise<void> {
    this.network.heal();
    this.network.bulk.release();
    for (const { disk } of this.places) {
      disk.release();
      disk.releaseChunks();
    }
    await this.value(
      Promise.all(this.places.map(({ host }) => host.stop())),
    );
  }
}

export function addressOf(id: number): string {
  return `host-${id}:1`;
}

/** Returns the id of a member on host `id`, and the address of that host. */
export function memberAt(id: number): { id: number; address: string } {
  return { id, address: addressOf(id) };
}

/** The initial members of a group in a world with more than three hosts. */
export const INITIAL_MEMBERS: readonly { id: number; address: string }[] = [
  1,
  2,
  3,
]
  .map(memberAt);

/** Runs a test in a world, and stops the world afterwards. */
export async function withWorld(
  count: number,
  test: (world: World) => Promise<void>,
): Promise<void> {
  const world = await World.of(count);
  try {
    await test(world);
  } finally {
    await world.stop();
  }
}

/** Like {@linkcode withWorld}, with a log. No timer may remain afterwards. */
export async function withLoggedWorld(
  count: number,
  test: (world: World, logger: RecordingLogger) => Promise<void>,
): Promise<void> {
  const world = new World();
  const logger = world.log = new RecordingLogger();
  await world.start(count);
  try {
    await test(world, logger);
  } finally {
    await world.stop();
  }
  await world.settle();
  assertEquals(world.clock.timerCount, 0);
}

/**
 * Runs a test with a group that has a leader and one member on each of `count`
 * hosts. Stops the hosts afterwards.
 */
export function withGroup(
  count: number,
  test: (group: LedGroup) => void | Promise<void>,
): Promise<void> {
  return withWorld(count, async (world) => {
    await test(await world.ledGroup());
  });
}

/** Proposes all `lines` and waits for their results. */
export async function write(
  world: World,
  member: TestGroup,
  lines: readonly string[],
): Promise<void> {
  await world.value(Promise.all(lines.map((line) => member.propose(line))));
}

/** Returns `count` lines of `length` characters. */
export function lines(prefix: string, count: number, length = 8): string[] {
  return Array.from(
    { length: count },
    (_, at) => `${prefix}${at}`.padEnd(length, "."),
  );
}

/** Returns the first member that is not the leader. */
export function followerOf(
  members: readonly TestGroup[],
  leader: TestGroup,
): TestGroup {
  const follower = members.find((member) => member !== leader);
  if (follower === undefined) throw new Error("The group has no follower");
  return follower;
}

/** Lets a test inspect the state of a promise synchronously. */
export function watch<T>(promise: Promise<T>): () => PromiseState<T> {
  let state: PromiseState<T> = { type: "pending" };
  promise.then(
    (value) => {
      state = { type: "resolved", value };
    },
    (error) => {
      state = { type: "rejected", error };
    },
  );
  return () => state;
}

export async function recordEvents(
  host: RaftHost,
  events: HostEvent[],
): Promise<void> {
  for await (const event of host.events()) events.push(event);
}

/** Collects the events of a group until `stop` is called. */
export function collectEvents(group: TestGroup): {
  readonly events: GroupEvent[];
  readonly ended: Promise<void>;
  readonly stop: () => void;
} {
  const controller = new AbortController();
  const events: GroupEvent[] = [];
  const run = async () => {
    for await (const event of group.events({ signal: controller.signal })) {
      events.push(event);
    }
  };
  return { events, ended: run(), stop: () => controller.abort() };
}

/** Runs all pending microtasks. */
export async function microtasks(): Promise<void> {
  // If a microtask calls nextTick, the callback runs once no microtask is left.
  await Promise.resolve();
  await new Promise((resolve) => process.nextTick(resolve));
}
