/** Tests that all groups of the KV server get the members of the first one. */
import { assert, assertEquals, assertStringIncludes } from "@std/assert";
import { describe, it } from "node:test";
import { RaftHost, type StopReason } from "@balsa/raft";
import { KvMachine } from "@balsa/raft/machines/kv";
import { MemoryNetwork, MemoryStorage } from "@balsa/raft/testing";
import { KvApp, type KvGroup } from "../../../../examples/kv/server/app.ts";
import { GroupMembers } from "../../../../examples/kv/groups/members.ts";
import {
  Groups,
  type GroupsOptions,
  type RunningGroup,
} from "../../../../examples/kv/groups/groups.ts";
import { nextTask } from "../../../../examples/kv/util/pause.ts";
import { sleep, until } from "../../../support/waiting.ts";

const MEMBERS = [1, 2, 3].map((id) => ({ id, address: `host-${id}:1` }));
const PATIENCE_MS = 20_000;
/** What the servers have logged. */
const LOG: string[] = [];
type Bootstrap = Parameters<GroupsOptions["start"]>[1];

/** A process of the KV server without its HTTP interface. */
class Server {
  readonly first: RunningGroup;
  readonly #host: RaftHost;
  readonly #groups: Groups;
  readonly #running: Promise<void>;
  /** Resolves with group 7 when it runs on this server. */
  readonly seventh: Promise<RunningGroup>;
  /** Resolves when the member of group 7 fails on this server. */
  readonly failed: Promise<StopReason>;
  /** The groups except the first start after this promise resolves. */
  mayStart: Promise<void> = Promise.resolve();
  /** Called when a group runs on this server. */
  onStart: (running: RunningGroup, number: number) => void = () => {};
  /** Called when a group was deleted on this server. */
  onDelete: (deleted: RunningGroup) => void = () => {};

  constructor(
    host: RaftHost,
    first: RunningGroup,
    start: (group: number, bootstrap: Bootstrap) => Promise<RunningGroup>,
  ) {
    this.#host = host;
    this.first = first;
    let resolve = (_: RunningGroup) => {};
    this.seventh = new Promise((done) => {
      resolve = done;
    });
    let fail = (_: StopReason) => {};
    this.failed = new Promise((done) => {
      fail = done;
    });
    this.#groups = new Groups({
      host,
      first,
      start: async ({ raftGroup }, bootstrap) => {
        await this.mayStart;
        return await start(raftGroup, bootstrap);
      },
      onStart: (running, number) => {
        this.onStart(running, number);
        if (number === 7) resolve(running);
      },
      onDelete: (deleted) => this.onDelete(deleted),
      onCurrent: () => {},
      onFailure: fail,
      log: (line) => LOG.push(line),
    });
    this.#running = this.#groups.run();
  }

  static async start(
    id: number,
    network: MemoryNetwork,
    bootstrap: Bootstrap,
    address = `host-${id}:1`,
    storage = new MemoryStorage(),
  ): Promise<Server> {
    const host = await RaftHost.start({
      log: false,
      deployment: "groups",
      address,
      storage,
      transport: network.transport(),
      tuning: { tickMs: 10 },
    });
    const start = async (group: number, bootstrap: Bootstrap) => {
      const machine = new KvMachine();
      const options = { group, id, machine, ...bootstrap };
      return { group: await host.startGroup(options), machine };
    };
    return new Server(host, await start(1, bootstrap), start);
  }

  storedGroups(): readonly number[] {
    return this.#host.groups();
  }

  /** Waits until all groups have removed this server. */
  removed(): Promise<readonly number[]> {
    return this.#groups.removed();
  }

  async stop(): Promise<void> {
    this.#groups.close();
    await this.#running;
    await this.#host.stop();
  }
}

/** Waits until a group has these voters and learners. */
async function hasMembers(
  { group }: RunningGroup,
  voters: readonly number[],
  learners: readonly number[],
): Promise<void> {
  const expected = JSON.stringify([voters, learners]);
  const signal = AbortSignal.timeout(PATIENCE_MS);
  let found = "";
  for await (const event of group.events({ signal })) {
    if (event.type !== "membership") continue;
    const { learners, voters, votersOutgoing } = event.conf;
    found = JSON.stringify([voters, learners]);
    if (found === expected && votersOutgoing.length === 0) return;
  }
  const { leader, role, term } = group.status();
  throw new Error(
    `The members are ${found}, expected ${expected}. Member ${group.id} is ${role} of term ${term} with leader ${leader}. Log: ${
      LOG.slice(-10).join("; ")
    }`,
  );
}

/**
 * Starts three servers with the groups 1 and 7.
 *
 * @param entry Further fields of group 7 in the list of groups.
 * @param prepare Called before group 7 is created.
 */
async function startServers(
  network: MemoryNetwork,
  entry?: object,
  prepare?: (servers: readonly Server[]) => void,
) {
  const servers = await Promise.all(
    MEMBERS.map(({ id }) => Server.start(id, network, { members: MEMBERS })),
  );
  const [one] = servers;
  if (one === undefined) throw new Error("no server");
  const { group } = one.first;
  await group.ready;
  const { clusterId } = group.status().conf;
  prepare?.(servers);
  await group.propose({
    type: "put",
    key: "/groups/7",
    value: new TextEncoder().encode(
      JSON.stringify({ members: MEMBERS, clusterId, ...entry }),
    ),
  });
  const seventh = await one.seventh;
  // A test may stop a server next, and the bootstrap needs all three.
  const isInitial = seventh.group.status().conf.voters.length > 0;
  if (isInitial && prepare === undefined) await seventh.group.ready;
  return { servers, group, seventh };
}

describe("the groups of a KV server", () => {
  it("get new members with their roles, and follow changes of the roles", async () => {
    const network = new MemoryNetwork();
    const { group, servers, seventh } = await startServers(network);
    servers.push(await Server.start(4, network, { join: true }));
    const added = { id: 4, address: "host-4:1", role: "learner" } as const;
    await group.changeMembership({ add: [added] });
    await group.changeMembership({ demote: [3] });
    await hasMembers(seventh, [1, 2], [3, 4]);
    await group.changeMembership({ promote: [4], remove: [3] });
    await hasMembers(seventh, [1, 2, 4], []);
    await Promise.all(servers.map((server) => server.stop()));
  });

  it("get a new member at the address of a removed one", async () => {
    const network = new MemoryNetwork();
    const { group, servers, seventh } = await startServers(network);
    await servers.pop()?.stop();
    await group.changeMembership({ remove: [3] });
    const address = "host-3:1";
    servers.push(await Server.start(4, network, { join: true }, address));
    await group.changeMembership({ add: [{ id: 4, address }] });
    await hasMembers(seventh, [1, 2, 4], []);
    await Promise.all(servers.map((server) => server.stop()));
  });

  it("do not get witnesses", async () => {
    const network = new MemoryNetwork();
    const { group, servers, seventh } = await startServers(network);
    const added = { id: 4, address: "host-4:1", role: "witness" } as const;
    servers.push(await Server.start(4, network, { join: true }));
    await group.changeMembership({ add: [added] });
    await group.changeMembership({ demote: [3] });
    await hasMembers(seventh, [1, 2], [3]);
    await Promise.all(servers.map((server) => server.stop()));
  });

  it("report only once that files of a deleted group cannot be removed", async () => {
    const storage = new MemoryStorage();
    const open = storage.open.bind(storage);
    storage.open = async (identity) => ({
      ...await open(identity),
      remaining: [2],
    });
    let calls = 0;
    let called = () => {};
    storage.destroyGroup = () => {
      calls++;
      called();
      return Promise.reject(new Error("the files are read-only"));
    };
    const members = MEMBERS.slice(0, 1);
    const [{ address } = { address: "" }] = members;
    const network = new MemoryNetwork();
    const server = await Server.start(
      1,
      network,
      { members },
      address,
      storage,
    );
    const tombstone = { key: "/groups/tombstones/2", value: new Uint8Array() };
    await server.first.group.propose({ type: "put", ...tombstone });
    for (let change = 1; change <= 3; change++) {
      const key = `/groups/change-${change}`;
      const value = new Uint8Array();
      await server.first.group.propose({ type: "put", key, value });
      while (calls < change) {
        await new Promise<void>((resolve) => called = resolve);
      }
    }
    await server.stop();
    const reports = LOG.filter((line) => line.includes("read-only"));
    assertEquals(reports, [
      "cannot delete group from an earlier run: the files are read-only",
    ]);
  });

  it("are logged once if they cannot start", async () => {
    const members = MEMBERS.slice(0, 1);
    const server = await Server.start(1, new MemoryNetwork(), { members });
    let tries = 0;
    Object.defineProperty(server, "mayStart", {
      get: () =>
        Promise.reject(new Error(`no memory${tries++ < 3 ? "" : "!"}`)),
    });
    await server.first.group.ready;
    const { clusterId } = server.first.group.status().conf;
    const value = new TextEncoder().encode(
      JSON.stringify({ members, clusterId }),
    );
    for (let number = 7; tries < 5; number++) {
      const key = `/groups/${number === 7 ? 7 : `change-${number}`}`;
      await server.first.group.propose({ type: "put", key, value });
      await sleep(10);
    }
    await server.stop();
    assertEquals(LOG.filter((line) => line.includes("no memory")), [
      "cannot start group 7: no memory",
      "cannot start group 7: no memory!",
    ]);
  });

  it("are found until their data is deleted", async () => {
    const storage = new MemoryStorage();
    const members = MEMBERS.slice(0, 1);
    const address = "host-1:1";
    const network = new MemoryNetwork();
    const server = await Server.start(
      1,
      network,
      { members },
      address,
      storage,
    );
    const { group, machine } = server.first;
    const app = new KvApp({ timeoutMs: PATIENCE_MS });
    app.attach(group, machine);
    app.trustGroups();
    server.onStart = (running, number) =>
      app.attach(running.group, running.machine, number);
    const get = async (path: string) => {
      const url = `http://127.0.0.1/groups/7${path}`;
      return (await app.fetch(new Request(url))).status;
    };
    const statuses: number[] = [];
    const destroyGroup = storage.destroyGroup.bind(storage);
    storage.destroyGroup = async (id) => {
      statuses.push(await get("/status"), await get("/kv/a"));
      // The first attempt fails.
      if (statuses.length === 2) throw new Error("the disk is busy");
      await destroyGroup(id);
    };
    const deleted = new Promise<void>((resolve) => {
      server.onDelete = (deleted) => {
        app.detach(deleted);
        resolve();
      };
    });
    const key = "/groups/7";
    await group.ready;
    const { clusterId } = group.status().conf;
    const value = new TextEncoder().encode(
      JSON.stringify({ members, clusterId }),
    );
    await group.propose({ type: "put", key, value });
    await server.seventh;
    assertEquals(await get("/kv"), 200);
    await group.propose({ type: "delete", key });
    await deleted;
    assertEquals(statuses, [200, 503, 200, 503]);
    assertEquals([await get("/status"), await get("/kv/a")], [404, 404]);
    app.close();
    await server.stop();
  });

  it("do not start again without their data after a restore of the first group", async () => {
    const { group, servers } = await startServers(new MemoryNetwork());
    const { clusterId } = group.status().conf;
    await Promise.all(servers.map((server) => server.stop()));
    const cases = [
      { from: clusterId, voters: [1, 2, 3] },
      { from: clusterId + 1, voters: [] },
    ];
    for (const { from, voters } of cases) {
      const { servers, seventh } = await startServers(
        new MemoryNetwork(),
        { clusterId: from },
      );
      assertEquals(seventh.group.status().conf.voters, voters);
      await Promise.all(servers.map((server) => server.stop()));
    }
  });

  it("follow other changes although a new server never starts", async () => {
    const { group, servers, seventh } = await startServers(new MemoryNetwork());
    const machine = { address: "host-4:1", role: "staging" } as const;
    await group.changeMembership({ add: [{ id: 4, ...machine }], remove: [3] });
    // The server of a removed member exits. Until then it may lead group 7, and
    // it does not know the new members.
    await servers.pop()?.stop();
    await hasMembers(seventh, [1, 2], [4]);
    await group.changeMembership({ add: [{ id: 5, ...machine }], remove: [4] });
    await hasMembers(seventh, [1, 2], [5]);
    await Promise.all(servers.map((server) => server.stop()));
  });

  it("are created although other groups wait for a new voter", async () => {
    const network = new MemoryNetwork();
    const members = MEMBERS.slice(0, 1);
    const server = await Server.start(1, network, { members });
    const waiting = new Promise<RunningGroup>((resolve) => {
      server.onStart = (running) => resolve(running);
    });
    // This server runs only the first group.
    const fourth = await Server.start(4, network, { join: true });
    let release = () => {};
    fourth.mayStart = new Promise((resolve) => release = resolve);
    const { group } = server.first;
    await group.changeMembership({ add: [{ id: 4, address: "host-4:1" }] });
    const { clusterId } = group.status().conf;
    const value = new TextEncoder().encode(
      JSON.stringify({ members, clusterId }),
    );
    const create = (number: number) =>
      group.propose({ type: "put", key: `/groups/${number}`, value });
    for (let number = 10; number < 30; number++) await create(number);
    await hasMembers(await waiting, [1], [4]);
    const { length } = LOG;
    await create(7);
    const seventh = await server.seventh;
    assertEquals(LOG.slice(length), [], "group 7 started too late");
    release();
    await hasMembers(seventh, [1, 4], []);
    await Promise.all([server.stop(), fourth.stop()]);
  });

  it("change their members in turn, at most 16 groups at the same time", async () => {
    const members = MEMBERS.slice(0, 1);
    const network = new MemoryNetwork();
    const server = await Server.start(1, network, { members });
    const { group: first } = server.first;
    const address = "host-4:1";
    await first.changeMembership({
      add: [{ id: 4, address, role: "learner" }],
    });
    const status = first.status();
    const old = {
      ...status,
      members: status.members.filter(({ id }) => id !== 4),
    };
    /** The groups whose members were changed, in this order. */
    const turns: number[] = [];
    /** Each function makes a running change fail. */
    let running: (() => void)[] = [];
    const groups = Array.from({ length: 40 }, (_, number) => {
      const changeMembership = () => {
        turns.push(number);
        return new Promise((_, reject) => running.push(() => reject()));
      };
      const group: KvGroup = new Proxy(first, {
        get(target, name) {
          if (name === "status") return () => old;
          if (name === "changeMembership") return changeMembership;
          return Reflect.get(target, name, target);
        },
      });
      return { group, number };
    });
    const changes = new GroupMembers({
      host: { address: status.members[0]?.address ?? "" },
      first,
      attempt: (_, work) => work().then(() => true, () => false),
    });
    for (let round = 0; round < 3; round++) {
      for (const one of groups) changes.correct(one);
      assertEquals(running.length, 16);
      const failing = running;
      running = [];
      for (const fail of failing) fail();
      await nextTask();
    }
    const numbers = groups.map(({ number }) => number);
    assertEquals(turns.slice(0, groups.length), numbers);
    await server.stop();
  });

  it("keep their members while the server does not know the newest members of the first group", async () => {
    const members = MEMBERS.slice(0, 1);
    const server = await Server.start(1, new MemoryNetwork(), { members });
    const { group } = server.first;
    await group.ready;
    const status = group.status();
    const old = status.members.map((one) => ({
      ...one,
      role: "learner" as const,
    }));
    const behind = { ...status, members: old, ready: false };
    // A removed server never catches up, but the other groups may still need it.
    const reason = { code: "removed", message: "It was removed" } as const;
    const stopped = { ...behind, stopped: reason };
    const conf = { ...status.conf, removed: [1] };
    const removed = { ...behind, conf, members: [] };
    const cases = [
      { known: behind, isChanged: false },
      // The server has not applied its own addition yet.
      {
        known: {
          ...behind,
          members: old.map((one) => ({ ...one, id: 2, address: "host-2:1" })),
        },
        isChanged: false,
      },
      { known: { ...behind, ready: true }, isChanged: true },
      { known: stopped, isChanged: true },
      { known: removed, isChanged: true },
    ];
    for (const { isChanged, known } of cases) {
      let hasTried = false;
      const groupMembers = new GroupMembers({
        host: { address: "host-1:1" },
        first: { status: () => known },
        attempt() {
          hasTried = true;
          return Promise.resolve(false);
        },
      });
      assertEquals(groupMembers.correct({ group, number: 7 }), false);
      assertEquals(hasTried, isChanged);
    }
    await server.stop();
  });

  it("keep their quorum if removed servers wait for them before they stop", async () => {
    const { group, servers, seventh } = await startServers(new MemoryNetwork());
    for (const remove of [[3], [2]]) {
      const last = servers.pop();
      await group.changeMembership({ remove });
      assertEquals(await last?.removed(), []);
      await last?.stop();
    }
    await hasMembers(seventh, [1], []);
    await Promise.all(servers.map((server) => server.stop()));
  });

  it("start on a removed server before it stops, because a new group needs its vote", async () => {
    let release = () => {};
    const { group, servers } = await startServers(
      new MemoryNetwork(),
      {},
      ([, , third]) => {
        if (third === undefined) throw new Error("no third server");
        third.mayStart = new Promise((resolve) => release = resolve);
      },
    );
    const third = servers[2];
    let hasStarted = false;
    void third?.seventh.then(() => hasStarted = true);
    await group.changeMembership({ remove: [3] });
    const removed = third?.removed();
    release();
    assertEquals(await removed, []);
    assert(hasStarted);
    await Promise.all(servers.map((server) => server.stop()));
  });

  it("bootstrap without a server that fails during the creation, and add it later", async () => {
    const network = new MemoryNetwork();
    let release = () => {};
    const { servers, seventh } = await startServers(
      network,
      {},
      ([, , third]) => {
        if (third === undefined) throw new Error("no third server");
        third.mayStart = new Promise((resolve) => release = resolve);
      },
    );
    const [first, , third] = servers;
    assert(first !== undefined && third !== undefined);
    const restarted = new Promise<RunningGroup>((resolve) =>
      first.onStart = resolve
    );
    network.partition(["host-1:1", "host-2:1"], ["host-3:1"]);
    const shortened = await restarted;
    await shortened.group.ready;
    assertEquals(seventh.group.status().stopped?.code, "stopped");
    assertEquals(shortened.group.status().conf.voters, [1, 2]);
    network.heal();
    release();
    await hasMembers(shortened, [1, 2, 3], []);
    await Promise.all(servers.map((server) => server.stop()));
  });

  it("keep their data if the list has lost their entry without a deletion", async () => {
    const storage = new MemoryStorage();
    const members = MEMBERS.slice(0, 1);
    const options = { deployment: "groups", address: "host-1:1", storage };
    const transport = new MemoryNetwork().transport();
    const host = await RaftHost.start({ ...options, transport });
    for (const group of [2, 3]) {
      await host.startGroup({
        group,
        id: 1,
        members,
        machine: new KvMachine(),
      });
    }
    await host.stop();
    const network = new MemoryNetwork();
    const server = await Server.start(
      1,
      network,
      { members },
      undefined,
      storage,
    );
    // A repair skips revisions, so the revision proves nothing about a group.
    for (const key of ["a", "b", "c", "/groups/tombstones/3"]) {
      const value = new Uint8Array();
      await server.first.group.propose({ type: "put", key, value });
    }
    await until(() => !server.storedGroups().includes(3));
    assertEquals(server.storedGroups(), [1, 2]);
    assert(LOG.some((line) => line.includes("internal number 2")));
    await server.stop();
  });

  it("report a member that fails", async () => {
    const { servers, seventh } = await startServers(new MemoryNetwork());
    seventh.machine.apply = () => {
      throw new Error("the machine is broken");
    };
    const put = { type: "put", key: "a", value: new Uint8Array() } as const;
    await Promise.allSettled([seventh.group.propose(put)]);
    const { code, message } = await servers[0]?.failed ?? {};
    assertEquals(code, "machineFailed");
    assertStringIncludes(message ?? "", "group 7: ");
    await Promise.all(servers.map((server) => server.stop()));
  });
});
