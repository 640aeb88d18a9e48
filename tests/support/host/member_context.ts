/**
 * Builds the context of a member for tests of its parts.
 *
 * @module
 */
import type { Message } from "../../../src/core/message.ts";
import { RawNode } from "../../../src/core/raw_node.ts";
import { HostEngine } from "../../../src/host/engine/host_engine.ts";
import { StateMemory } from "../../../src/host/limits/state_memory.ts";
import { Log } from "../../../src/util/log.ts";
import { firstState } from "../../../src/host/startup/first_start.ts";
import type { MemberContext } from "../../../src/host/context/context.ts";
import { Member } from "../../../src/host/member/member.ts";
import { ReceivedRequests } from "../../../src/host/peers/received_requests.ts";
import type { GroupSettings } from "../../../src/host/options.ts";
import {
  groupSettings,
  parseGroupOptions,
} from "../../../src/host/settings.ts";
import { LogSize } from "../../../src/host/context/log_size.ts";
import { MachineRunner } from "../../../src/rsm/machine_runner.ts";
import { noop } from "../../../src/util/tasks.ts";
import { FakeNetwork } from "./fake_network.ts";
import { Journal } from "./machines.ts";
import { ManualClock } from "./manual_clock.ts";
import { MemoryDisk } from "./memory_disk.ts";

/** The context of a member whose machine is a {@linkcode Journal}. */
export type TestContext = MemberContext<string, number, null, string[]>;

/** The parts of a context that a test replaces. */
export interface ContextFakes {
  readonly clock?: ManualClock;
  readonly core?: Partial<RawNode>;
  readonly runner?: Partial<TestContext["runner"]>;
  readonly peers?: Partial<TestContext["peers"]>;
  readonly announcer?: Partial<TestContext["announcer"]>;
  readonly storage?: Partial<HostEngine["storage"]>;
  readonly pipeline?: Partial<HostEngine["pipeline"]>;
  readonly bulk?: HostEngine["limits"]["bulk"];
  readonly settings?: Partial<Omit<GroupSettings, "core">>;
  readonly coreSettings?: Partial<GroupSettings["core"]>;
  readonly electionMs?: number;
  readonly isAlive?: (id: number) => boolean;
  readonly send?: (message: Message) => void;
  readonly fail?: (error: unknown) => void;
}

/**
 * Returns the context of member 1, which is alone in its group. The member takes
 * no turns: `inTurn` runs its work immediately. The test may change the fakes
 * later.
 */
export function memberContext(fakes: ContextFakes = {}): TestContext {
  const {
    announcer,
    bulk,
    clock,
    core,
    coreSettings,
    peers,
    pipeline,
    runner,
    settings,
    storage,
    ...rest
  } = fakes;
  const { context } = newMember(clock ?? new ManualClock());
  const { engine } = context;
  return overlay(context, {
    announcer: overlay(context.announcer, announcer),
    core: overlay(context.core, core),
    engine: overlay(engine, {
      limits: overlay(engine.limits, { bulk: bulk ?? engine.limits.bulk }),
      pipeline: overlay(engine.pipeline, pipeline),
      storage: overlay(engine.storage, storage),
    }),
    peers: overlay(context.peers, peers),
    runner: overlay(context.runner, runner),
    settings: {
      ...context.settings,
      ...settings,
      core: { ...context.settings.core, ...coreSettings },
    },
    inTurn: (work) => work(),
    wake: noop,
    ...rest,
  });
}

/** Returns a proxy that prefers the properties of `fake` to those of `real`. */
function overlay<T extends object>(real: T, fake: Partial<T> = {}): T {
  return new Proxy(real, {
    get(_, name) {
      const owner = name in fake ? fake : real;
      const value: unknown = Reflect.get(owner, name);
      return typeof value === "function" ? value.bind(owner) : value;
    },
    set: (_, name, value) =>
      Reflect.set(name in fake ? fake : real, name, value),
  });
}

function newMember(clock: ManualClock): Member<string, number, null, string[]> {
  const [address, tickMs] = ["host-1:1", 50];
  const machine = new Journal();
  const options = { group: 1, id: 1, members: [{ id: 1, address }], machine };
  const host = { transport: new FakeNetwork().transport(), tuning: { tickMs } };
  const settings = {
    ...groupSettings(parseGroupOptions(options), host),
    id: 1,
  };
  const stored = firstState(settings, {
    deployment: "tests",
    group: 1,
    serial: 1,
  });
  return new Member({
    hasMachine: true,
    engine: new HostEngine({
      memory: new StateMemory(),
      log: new Log(undefined, "host"),
      address,
      clientAddress: null,
      clock,
      storage: new MemoryDisk().storage(),
      storageId: "disk-1",
      tickMs,
      transport: new FakeNetwork().transport(),
    }),
    settings,
    core: new RawNode({
      id: 1,
      config: settings.core,
      restored: { ...stored, appliedIndex: 0 },
      random: () => clock.random(),
    }),
    runner: new MachineRunner(machine),
    restored: {
      snapshot: stored.snapshot,
      snapshotBytes: 0,
      logSize: new LogSize({ ...stored, known: [] }),
    },
    memberLocations: { index: 0, members: [] },
    receivedRequests: new ReceivedRequests(),
    divergence: {
      stored: { index: 0, message: null },
      save: () => Promise.resolve(),
    },
  });
}
