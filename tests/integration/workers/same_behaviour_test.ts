import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import {
  isRaftError,
  messageOf,
  RaftError,
} from "../../../src/contracts/errors.ts";
import { RaftHost } from "../../../src/host/raft_host.ts";
import type { RaftGroup } from "../../../src/host/raft_group.ts";
import { WorkerHost } from "../../../src/workers/mod.ts";
import { MemoryStorage } from "../../../storage/memory.ts";
import { LocalThread, SilentTransport } from "./local_thread.ts";
import { machines } from "../../support/workers/machines.ts";

type Journal = RaftGroup<string, number, null, string[]>;
type Calls = Readonly<Record<string, (group: Journal) => unknown>>;

const wrong = Object({ wrong: 1 });
const signal = AbortSignal.abort("no time");

async function all<T>(items: AsyncIterable<T>): Promise<T[]> {
  const found: T[] = [];
  for await (const item of items) found.push(item);
  return found;
}

/** Calls to make on both a running and a stopped member. */
const calls: Calls = {
  propose: (group) => group.propose("a"),
  "propose with null": (group) => group.propose("a", JSON.parse("null")),
  "propose with a wrong option": (group) => group.propose("a", wrong),
  "propose with a wrong value": (group) =>
    group.propose("a", { forward: Object(3) }),
  "propose with a wrong timeout": (group) =>
    group.propose("a", { timeoutMs: -1 }),
  "propose with a wrong function": (group) =>
    group.propose("a", { onAppended: Object("a") }),
  "propose with a function that throws": (group) =>
    group.propose("a", {
      onAppended: () => {
        throw new Error("It is mine");
      },
    }),
  "propose with a wrong signal": async (group) => {
    const options = { signal: JSON.parse("{}") };
    const call = () => group.propose("a", options);
    const results = await Promise.allSettled([call(), call()]);
    return results.map((result) =>
      result.status === "rejected" && result.reason instanceof TypeError
    );
  },
  "propose after an abort": (group) => group.propose("a", { signal }),
  "propose a wrong command": (group) => group.propose(JSON.parse("5")),
  proposeAll: (group) => group.proposeAll(["a", "b"]),
  "proposeAll without commands": (group) => group.proposeAll([]),
  "proposeAll with a wrong list": (group) => group.proposeAll(Object({})),
  read: (group) => group.read(null, { consistency: "stale" }),
  "read with a wrong option": (group) =>
    group.read(null, Object({ onAppended: () => {} })),
  "read with a wrong value": (group) =>
    group.read(null, { consistency: JSON.parse('"a"') }),
  "read with minIndex": (group) =>
    group.read(null, { consistency: "stale", minIndex: 1 }),
  "read with a wrong minIndex": (group) => group.read(null, { minIndex: -1 }),
  watch: async (group) => {
    const feed = group.watch();
    await group.propose("watched");
    for await (const { event } of feed) return event;
  },
  "watch with a wrong option": (group) => group.watch(wrong),
  "watch with a wrong cursor": (group) => group.watch({ after: "a" }),
  "watch after an abort": (group) => all(group.watch({ signal })),
  session: async (group) => {
    const [session, again] = [group.session("a"), group.session("a")];
    const first = await session.propose("a", { sequence: 4 });
    const repeated = await again.propose("a", { sequence: 4 });
    return [first.result === repeated.result, await again.propose("b")];
  },
  "session with a reused sequence": async (group) => {
    await group.session("b").propose("a", { sequence: 4 });
    await group.session("b").propose("b", { sequence: 4 });
  },
  "session with a wrong name": (group) => group.session("").propose("a"),
  "session without a name": async (group) => {
    const session = group.session();
    await Promise.all([session.propose("a"), session.propose("b")]);
    return await group.session(session.client).propose("c");
  },
  "session of a cleared client": async (group) => {
    await group.clearClient("gone");
    await group.session("gone").propose("a");
  },
  "clearClient with a wrong name": (group) => group.clearClient(""),
  transferLeadership: (group) => group.transferLeadership(),
  "transferLeadership to itself": (group) => group.transferLeadership(1),
  "transferLeadership to nobody": (group) => group.transferLeadership(9),
  "snapshot with a wrong option": (group) => group.snapshot(wrong),
  "backup with a wrong option": (group) => group.backup(wrong),
  backup: async (group) => {
    const { chunks, manifest } = await group.backup();
    return [Object.keys(manifest), (await all(chunks())).length > 0];
  },
  changeMembership: (group) => group.changeMembership({}),
  "changeMembership with a wrong part": (group) =>
    group.changeMembership(wrong),
  "changeMembership without voters": (group) =>
    group.changeMembership({ remove: [1] }),
  "changeMembership of an unknown member": (group) =>
    group.changeMembership({ demote: [7] }),
  leaveJoint: (group) => group.leaveJoint(),
  "events with a wrong option": (group) => group.events(wrong),
  "events after an abort": (group) => all(group.events({ signal })),
  "events after the reader has left": async (group) => {
    const events = group.events()[Symbol.asyncIterator]();
    await events.return?.();
    return await events.next();
  },
  "whileLeading with a wrong option": (group) =>
    group.whileLeading(() => {}, wrong),
  "whileLeading with work that uses a stopped group": (group) =>
    group.whileLeading(() => {
      throw new RaftError("stopped", "The other group has stopped");
    }),
  "whileLeading after an abort": (group) =>
    group.whileLeading(() => {}, { signal }),
  explain: (group) => group.explain(),
};

const endings: Calls = {
  "whileLeading with work that throws": (group) =>
    group.whileLeading(() => {
      throw new Error("It is mine");
    }),
  "propose a command that fails": (group) => group.propose("throw"),
  closed: (group) => group.closed,
  ready: (group) => group.ready,
  "events after the stop": async (group) =>
    (await all(group.events())).map(({ type }) => type),
  stop: (group) => group.stop(),
};

/** Describes a result or an error as text, without log positions. */
async function describeOutcome(call: () => unknown): Promise<string> {
  const describe = (_name: string, value: unknown): unknown => {
    if (!(value instanceof Error)) return value;
    const { message } = value;
    const type = value instanceof TypeError || value instanceof RangeError
      ? value.name
      : "Error";
    if (!isRaftError(value)) return { type, message };
    const { cause, code, leader, outcome } = value;
    return { message, code, leader, outcome, cause: cause && messageOf(cause) };
  };
  const settled = await Promise.resolve().then(call)
    .then((result) => ({ result }), (error) => ({ error }));
  return JSON.stringify(settled, describe)
    .replaceAll(/"index":\d+|entry \d+/g, "a position");
}

describe("RaftGroup in a worker", () => {
  it("behaves like a group without workers", async () => {
    const address = "127.0.0.1:1";
    const shared = {
      deployment: "workers",
      address,
      tuning: { tickMs: 10 },
    };
    const members = [{ id: 1, address }];
    const options = { group: 1, id: 1, members };
    const plainHost = await RaftHost.start({
      log: false,
      ...shared,
      storage: new MemoryStorage(),
      transport: new SilentTransport(),
    });
    const storage = () => new MemoryStorage();
    const transport = () => new SilentTransport();
    const host = await WorkerHost.start<typeof machines>({
      log: false,
      ...shared,
      workers: 1,
      transport: transport(),
      newWorker: () => new LocalThread({ machines, storage, transport }),
    });
    const machine = machines.journal();
    const groups = [
      await plainHost.startGroup({ ...options, machine }),
      await host.startGroup({ ...options, machine: "journal" }),
    ];
    await Promise.all(groups.map(({ ready }) => ready));
    for (const table of [calls, endings, calls]) {
      for (const [name, call] of Object.entries(table)) {
        const [expected, found] = await Promise.all(
          groups.map((group) => describeOutcome(() => call(group))),
        );
        assertEquals(`${name}: ${found}`, `${name}: ${expected}`);
      }
    }
    await Promise.all([host.stop(), plainHost.stop()]);
  });
});
