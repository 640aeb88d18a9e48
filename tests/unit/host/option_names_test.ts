/**
 * Every function with options rejects unknown option names and wrong option
 * values, instead of using the default.
 *
 * @module
 */
import { describe, it } from "node:test";
import {
  assert,
  assertEquals,
  assertInstanceOf,
  assertMatch,
  assertStringIncludes,
} from "@std/assert";
import { RaftHost } from "../../../mod.ts";
import { RawNode } from "../../../src/core/raw_node.ts";
import { EMPTY_CONF, INITIAL_HARD_STATE } from "../../../src/core/types.ts";
import { startCustomMember } from "../../../src/member/start_member.ts";
import { RaftMetrics } from "../../../src/metrics/mod.ts";
import { forceNewCluster } from "../../../src/recovery/force/force_new_cluster.ts";
import { fetchBackup, restore } from "../../../src/recovery/mod.ts";
import { simulate } from "../../../src/simulator/mod.ts";
import { KvStorage } from "../../../storage/kv/mod.ts";
import { openSqliteKv } from "../../../storage/kv/sqlite.ts";
import { MemoryStorage } from "../../../storage/memory.ts";
import { WalStorage } from "../../../storage/wal/mod.ts";
import { HttpTransport } from "../../../transports/http/mod.ts";
import { MemoryNetwork } from "../../../transports/memory.ts";
import { TcpTransport } from "../../../transports/tcp/mod.ts";
import { Journal } from "../../support/host/machines.ts";
import {
  type TestGroup,
  withGroup,
  withWorld,
  type World,
} from "../../support/host/world.ts";
import { MemoryKv } from "../../support/storage/kv/memory_kv.ts";
import { adding } from "../../support/simulator/adder.ts";

/**
 * A function with options. The tests call it with valid options plus the tested
 * one.
 */
interface Taker {
  readonly name: string;
  /** The options that allow only certain values. @default {none} */
  readonly lists?: Readonly<Record<string, readonly unknown[]>>;
  readonly call: (options: object, given: Given) => unknown;
}

interface Given {
  readonly world: World;
  readonly group: TestGroup;
}

const SWITCH = [true, false];
const ADDRESS = { id: 1, address: "host-1:1" };
const wait = { timeoutMs: 1_000 };

const CORE_LISTS = {
  preVote: SWITCH,
  checkQuorum: SWITCH,
  forwardProposals: SWITCH,
};
const GROUP_LISTS = { join: SWITCH };

function hostOptions() {
  return {
    deployment: "options",
    address: ADDRESS.address,
    storage: new MemoryStorage(),
    transport: new MemoryNetwork().transport(),
  };
}

function groupOptions() {
  return { group: 2, id: 1, members: [ADDRESS], machine: new Journal() };
}

const takers: readonly Taker[] = [
  {
    name: "RaftHost.start()",
    call: (options) => RaftHost.start({ ...hostOptions(), ...options }),
  },
  {
    name: "RaftHost.start() for recovery",
    lists: { moved: SWITCH },
    call: (recovery) => RaftHost.start({ ...hostOptions(), recovery }),
  },
  { name: "new RaftMetrics()", call: (options) => new RaftMetrics(options) },
  {
    name: "startGroup()",
    lists: GROUP_LISTS,
    call: (options, { world }) =>
      world.place(1).host.startGroup({ ...groupOptions(), ...options }),
  },
  {
    name: "startGroup() for a member",
    call: (options, { world }) => {
      const members = [{ ...ADDRESS, ...options }];
      return world.place(1).host.startGroup({ ...groupOptions(), members });
    },
  },
  {
    name: "startGroup() for tuning",
    lists: { preVote: SWITCH, checkQuorum: SWITCH, leaseReads: SWITCH },
    call: (tuning, { world }) =>
      world.place(1).host.startGroup({ ...groupOptions(), tuning }),
  },
  {
    name: "startGroup() for sessions",
    call: (sessions, { world }) =>
      world.place(1).host.startGroup({ ...groupOptions(), sessions }),
  },
  {
    name: "destroyGroup()",
    lists: { wholeGroup: SWITCH },
    call: (options, { world }) => world.place(1).host.destroyGroup(9, options),
  },
  {
    name: "startCustomMember()",
    lists: GROUP_LISTS,
    call: (options) =>
      startCustomMember({ ...hostOptions(), ...groupOptions(), ...options }),
  },
  {
    name: "propose()",
    lists: { forward: SWITCH },
    call: (options, { group }) => group.propose("a", options),
  },
  {
    name: "proposeAll()",
    lists: { forward: SWITCH },
    call: (options, { group }) => group.proposeAll(["a"], options),
  },
  {
    name: "a session's propose()",
    lists: { forward: SWITCH },
    call: (options, { group }) => group.session("c").propose("a", options),
  },
  {
    name: "clearClient()",
    lists: { forward: SWITCH },
    call: (options, { group }) => group.clearClient("c", options),
  },
  {
    name: "read()",
    lists: {
      forward: SWITCH,
      consistency: ["linearizable", "lease", "stale"],
    },
    call: (options, { group }) => group.read(null, options),
  },
  {
    name: "backup()",
    lists: { consistency: ["linearizable", "stale"] },
    call: (options, { group }) => group.backup(options),
  },
  { name: "snapshot()", call: (options, { group }) => group.snapshot(options) },
  { name: "events()", call: (options, { group }) => group.events(options) },
  {
    name: "transferLeadership()",
    call: (options, { group }) => group.transferLeadership(1, options),
  },
  {
    name: "leaveJoint()",
    call: (options, { group }) => group.leaveJoint(options),
  },
  {
    name: "changeMembership()",
    lists: { force: SWITCH, leave: ["auto", "explicit"] },
    call: (options, { group }) => group.changeMembership({}, options),
  },
  {
    name: "changeMembership() for the change",
    call: (change, { group }) => group.changeMembership(change, wait),
  },
  {
    name: "changeMembership() for a new member",
    lists: { role: ["voter", "learner", "staging", "witness"] },
    call: (options, { group }) =>
      group.changeMembership({
        add: [{ id: 2, address: "host-2:1", ...options }],
      }, wait),
  },
  {
    name: "changeMembership() for a new address",
    call: (options, { group }) =>
      group.changeMembership({ update: [{ ...ADDRESS, ...options }] }, wait),
  },
  {
    name: "the core",
    lists: {
      ...CORE_LISTS,
      asyncStorageWrites: SWITCH,
      guardEmptyLog: SWITCH,
    },
    call: (options) =>
      new RawNode({
        id: 1,
        random: () => 0,
        config: options,
        restored: {
          hardState: INITIAL_HARD_STATE,
          snapshot: { index: 0, term: 0, conf: EMPTY_CONF },
          firstIndex: 1,
          lastIndex: 0,
          prevTerm: 0,
          termRuns: [],
          tail: [],
          appliedIndex: 0,
        },
      }),
  },
  {
    name: "WalStorage",
    lists: { flush: ["fdatasync", "none"] },
    call: (options) => new WalStorage({ directory: "none", ...options }),
  },
  { name: "MemoryStorage", call: (options) => new MemoryStorage(options) },
  {
    name: "MemoryStorage.crash()",
    call: (options) => new MemoryStorage().crash(options),
  },
  {
    name: "KvStorage",
    call: (options) =>
      new KvStorage({ open: () => new MemoryKv().open(), ...options }),
  },
  {
    name: "openSqliteKv()",
    call: (options) => openSqliteKv({ path: "none/at/all", ...options }),
  },
  {
    name: "TcpTransport",
    lists: { insecure: SWITCH },
    call: (options) => new TcpTransport(options),
  },
  {
    name: "HttpTransport",
    lists: { insecure: SWITCH, mounted: SWITCH },
    call: (options) => new HttpTransport(options),
  },
  {
    name: "MemoryNetwork",
    lists: { wire: SWITCH },
    call: (options) => new MemoryNetwork(options),
  },
  {
    name: "MemoryNetwork.transport()",
    call: (options) => new MemoryNetwork().transport(options),
  },
  {
    name: "fetchBackup()",
    call: (options) =>
      fetchBackup({ url: "http://127.0.0.1:1", file: "none", ...options }),
  },
  {
    name: "forceNewCluster()",
    call: (options) =>
      forceNewCluster({
        directory: "none",
        id: 4,
        deployment: "next",
        ...options,
      }),
  },
  {
    name: "restore()",
    lists: { sameDeployment: SWITCH },
    call: (options) =>
      restore({
        file: "none",
        directory: "none",
        deployment: "next",
        id: 1,
        members: [ADDRESS],
        ...options,
      }),
  },
  {
    name: "simulate()",
    call: (overrides) => simulate({ ...adding(), seed: 1, overrides }),
  },
];

/** Returns the error of a call that throws or rejects. */
async function catchError({ call }: Taker, options: object): Promise<Error> {
  const errors: unknown[] = [];
  await withGroup(1, async ({ world, leader: group }) => {
    const called = async () => await call(options, { world, group });
    errors.push(await world.error(called()));
  });
  const [error] = errors;
  assertInstanceOf(error, Error);
  return error;
}

describe("options", () => {
  for (const taker of takers) {
    it(`of ${taker.name} are rejected if a name is unknown`, async () => {
      const error = await catchError(taker, { consistancy: 1 });
      assertInstanceOf(error, TypeError);
      assertMatch(error.message, /there is no option "(.+\.)?consistancy"/);
    });

    for (const [name, values] of Object.entries(taker.lists ?? {})) {
      it(`of ${taker.name} are rejected if ${name} has an unknown value`, async () => {
        const error = await catchError(taker, { [name]: "Stale" });
        assert(error instanceof TypeError || error instanceof RangeError);
        assertStringIncludes(error.message, `${name} is "Stale"`);
        for (const value of values) {
          assertStringIncludes(error.message, JSON.stringify(value));
        }
      });
    }
  }
});

it("an invalid inherited option is refused before the command is queued", () =>
  withWorld(1, async (world) => {
    const { leader } = await world.ledGroup();
    for (const name of ["signal", "onAppended", "timeoutMs"]) {
      // Like the getter of a class, this property is not enumerable.
      const defaults = Object.defineProperty({}, name, { get: () => "5" });
      const call = leader.propose("a", Object.create(defaults));
      assertInstanceOf(await world.error(call), TypeError);
    }
    assertEquals(await world.value(leader.read(null)), []);
  }));
