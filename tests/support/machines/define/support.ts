/**
 * Runs defined machines, either without a host or as a group in a `World`.
 *
 * @module
 */
import process from "node:process";
import { assert, assertEquals, assertInstanceOf } from "@std/assert";
import type { GroupOf } from "../../../../mod.ts";
import { decodeOwnCbor, encodeCbor } from "../../../../src/codec/cbor.ts";
import {
  type DefinedHooks,
  type EffectHooks,
  internalsOf,
  type MachineFork,
  type MachineInternals,
  type QuotaHooks,
} from "../../../../src/contracts/machine_internals.ts";
import type { MachineVersions } from "../../../../src/contracts/state_machine.ts";
import type {
  NamedCall,
  Reply,
} from "../../../../src/contracts/named_calls.ts";
import { unwrapReply } from "../../../../src/contracts/named_calls.ts";
import type { ExtendedMachine } from "../../../../src/contracts/state_machine.ts";
import type { GroupOptions } from "../../../../src/host/options.ts";
import { TableMachine } from "../../../../src/machines/define/machine.ts";
import { copyValue } from "../../../../src/machines/define/store/values.ts";
import { joinBytes } from "../../../../src/util/bytes.ts";
import {
  memberAt,
  type TestGroup,
  withWorld,
  type World,
} from "../../host/world.ts";
import { assertMentions, type Fact } from "../../messages.ts";
import { present } from "../../present.ts";

/** A schema that accepts every value as a `T`. */
export function accepting<T>(): { parse(input: unknown): T } {
  return { parse: (input) => input as T };
}

/** Creates a machine without the types of its definition. */
export function untyped(newMachine: () => unknown): TableMachine {
  const machine = newMachine();
  assertInstanceOf(machine, TableMachine);
  return machine;
}

type AllHooks =
  & { versions(): MachineVersions }
  & DefinedHooks
  & Omit<EffectHooks, "versions">
  & QuotaHooks
  & Pick<MachineInternals, "shareBudget">;

/** Returns the hooks of a defined machine's capabilities in one object. */
export function hooksOf(machine: object): AllHooks {
  assertInstanceOf(machine, TableMachine);
  const { defined, effects, quota, shareBudget } = internalsOf(machine);
  assert(defined && effects && quota);
  const versions = () => {
    const found = effects.versions();
    assert(found);
    return found;
  };
  return { ...defined, ...effects, ...quota, shareBudget, versions };
}

/** Sets the time limit of a member with this election timeout. */
export function limitTime(machine: object, electionMs = 1_000): void {
  hooksOf(machine).attach({
    electionMs,
    groupName: () => "1",
    historyId: () => null,
    reviewProblems() {},
    requestCheck() {},
  });
}

export async function snapshotBytes(
  machine: TableMachine,
): Promise<Uint8Array> {
  const chunks: Uint8Array[] = [];
  for await (const chunk of machine.snapshot().chunks()) {
    chunks.push(chunk.slice());
  }
  return joinBytes(chunks);
}

export async function* toStream(
  ...chunks: readonly Uint8Array[]
): AsyncGenerator<Uint8Array, void> {
  yield* chunks;
}

/** A leader without a host, whose machine applies the effects on demand. */
export class Leader {
  /** Maximum size of an effect. */
  maxBytes = 1_000_000;
  term = 1;
  /** The encoded effects. The first one has the index 1. */
  readonly log: Uint8Array[] = [];
  readonly events: unknown[] = [];
  #machine: TableMachine;
  #fork: MachineFork;
  #appliedIndex = 0;

  constructor(newMachine: () => unknown) {
    this.#machine = untyped(newMachine);
    this.#fork = hooksOf(this.#machine).fork();
  }

  get machine(): TableMachine {
    return this.#machine;
  }

  /** The code and the message of each current problem. */
  get problems(): string[] {
    return hooksOf(this.#machine).problems().map(({ code, message }) =>
      `${code}: ${message}`
    );
  }

  /** Executes a request, and appends its effect to the log. */
  execute(call: NamedCall): void {
    const { log, maxBytes, term } = this;
    const place = { index: log.length + 1, term, maxBytes };
    log.push(
      encodeCbor(
        this.#fork.execute(copyValue(call, "the call", Infinity), place),
      ),
    );
  }

  /** Applies the log except for its last `lag` effects. */
  apply(lag = 0): Reply[] {
    const replies: Reply[] = [];
    while (this.#appliedIndex < this.log.length - lag) {
      const command = decodeOwnCbor(present(this.log[this.#appliedIndex]));
      const index = ++this.#appliedIndex;
      this.events.push(...this.#machine.eventsOf(command));
      // Without a host's budget, `apply` never pauses.
      const applied = this.#machine.apply([{ index, term: 1, command }]);
      replies.push(...applied as Reply[]);
    }
    return replies;
  }

  /** Executes and applies a command. Returns or throws like `member.commands`. */
  call(name: string, input?: unknown): unknown {
    this.execute({ name, input });
    return unwrapReply(present(this.apply().at(-1)));
  }

  /** Returns or throws like `member.queries`. */
  ask(name: string, input?: unknown): unknown {
    return unwrapReply(this.#machine.query({ name, input }));
  }

  /** Completes the check of the release, and returns its problem, if any. */
  check(): string | undefined {
    for (let slice = 0; slice < 10_000; slice++) {
      hooksOf(this.#machine).checkRelease(this.maxBytes);
      const { isScanning, versions } = hooksOf(this.#machine);
      if (!isScanning()) return versions().problem;
    }
    throw new Error("The check does not end");
  }

  /** Runs the commands that are due now, and returns their number. */
  runDue(): number {
    const commands = this.#machine.dueCommands(0)?.commands ?? [];
    for (const command of commands) this.execute(command);
    this.apply();
    return commands.length;
  }

  /** Runs commands until none is due. */
  runAllDue(): void {
    for (let round = 0; round < 1_000; round++) {
      if (this.runDue() === 0) return;
    }
    throw new Error("The machine does not stop proposing commands");
  }

  /** Begins a new term, without the effects that are not applied. */
  failOver(): void {
    this.log.length = this.#appliedIndex;
    this.#fork = hooksOf(this.#machine).fork();
    this.#machine.dueCommands(0, ++this.term);
  }

  /** Continues with another machine, which restores a snapshot. */
  async restart(newMachine: () => unknown): Promise<void> {
    this.apply();
    const bytes = await snapshotBytes(this.#machine);
    this.#machine = untyped(newMachine);
    await this.#machine.restore(toStream(bytes));
    this.#fork = hooksOf(this.#machine).fork();
  }
}

/** Asserts the code of a `RaftError` or `HandlerError`, and its message. */
export function assertCode(
  error: unknown,
  code: string | number,
  ...facts: readonly Fact[]
): void {
  assertInstanceOf(error, Error);
  assertEquals(Reflect.get(error, "code"), code, error.message);
  assertMentions(error.message, ...facts);
}

/** Runs a test during which both clocks and the CPU time follow `now`. */
export async function withNow(
  now: () => number,
  test: () => void | Promise<void>,
): Promise<void> {
  const originals = [Date.now, performance.now] as const;
  const { cpuUsage, threadCpuUsage } = process;
  Date.now = performance.now = now;
  process.cpuUsage = process.threadCpuUsage = () => ({
    system: 0,
    user: 1_000 * now(),
  });
  try {
    await test();
  } finally {
    [Date.now, performance.now] = originals;
    Object.assign(process, { cpuUsage, threadCpuUsage });
  }
}

/** Runs a test that sets the wall clock. */
export function withWallClock(
  test: (clock: { now: number }) => void | Promise<void>,
): Promise<void> {
  const clock = { now: 1_000_000 };
  return withNow(() => clock.now, () => test(clock));
}

type Options = Pick<
  GroupOptions<unknown, unknown, unknown, unknown>,
  "limits" | "sessions" | "snapshots" | "tuning"
>;

/** Three members of a defined machine. */
export class Trio<NewMachine extends () => unknown> {
  readonly world: World;
  /** The running members, by id. */
  readonly #members = new Map<number, unknown>();
  readonly #machines = new Map<number, TableMachine>();
  readonly #options: Options;

  constructor(world: World, options: Options) {
    this.world = world;
    this.#options = options;
  }

  get members(): GroupOf<NewMachine>[] {
    return [...this.#members.values()] as GroupOf<NewMachine>[];
  }

  async start<Other extends () => unknown>(
    id: number,
    newMachine: Other,
  ): Promise<GroupOf<Other>> {
    const machine = untyped(newMachine);
    const member: unknown = await this.world.value(
      this.world.place(id).host.startGroup({
        ...this.#options,
        group: 1,
        id,
        members: [1, 2, 3].map(memberAt),
        machine: machine as ExtendedMachine<unknown, unknown, unknown, unknown>,
      }),
    );
    this.#members.set(id, member);
    this.#machines.set(id, machine);
    return member as GroupOf<Other>;
  }

  /** Restarts a member on its disk, possibly with another release. */
  async restart<Other extends () => unknown>(
    id: number,
    newMachine: Other,
  ): Promise<GroupOf<Other>> {
    await this.world.restartHost(id);
    return await this.start(id, newMachine);
  }

  async crash(id: number): Promise<void> {
    await this.world.crash(id);
    this.#members.delete(id);
    this.#machines.delete(id);
  }

  storeOf(id: number): TableMachine["store"] {
    return present(this.#machines.get(id)).store;
  }

  /** Waits for a leader, and returns it with one of its followers. */
  async roles(): Promise<Record<"leader" | "follower", GroupOf<NewMachine>>> {
    const members = [...this.#members.values()] as TestGroup[];
    const leader: unknown = await this.world.leader(members);
    const follower: unknown = members.find((member) => member !== leader);
    return { leader, follower } as Record<string, GroupOf<NewMachine>>;
  }

  /** Asserts that all running members converge on the same snapshot. */
  async assertEqualStates(): Promise<void> {
    await this.world.advance(500);
    const [first, ...others] = await Promise.all(
      Array.from(this.#machines.values(), snapshotBytes),
    );
    for (const other of others) assertEquals(other, first);
  }
}

/** Runs a test with three members, whose handlers read the world's clock. */
export function withTrio<NewMachine extends () => unknown>(
  newMachine: NewMachine,
  test: (
    group: Record<"leader" | "follower", GroupOf<NewMachine>> & {
      trio: Trio<NewMachine>;
      world: World;
    },
  ) => Promise<void>,
  options: Options = {},
): Promise<void> {
  return withWorld(
    3,
    (world) =>
      withNow(() => Math.floor(world.clock.wallNow()), async () => {
        const trio = new Trio<NewMachine>(world, options);
        for (const id of [1, 2, 3]) await trio.start(id, newMachine);
        await test({ ...await trio.roles(), trio, world });
      }),
  );
}
