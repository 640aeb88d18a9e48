/** Tests indexes, live queries and tasks in named groups, which quiesce. */
import { assert, assertEquals } from "@std/assert";
import { describe, it } from "node:test";
import * as z from "zod";
import { defineMachine, Table, type TaskContext } from "@balsa/raft";
import { startCatalog } from "@balsa/raft/catalog";
import {
  addressOf,
  type Hosts,
  WITH_WITNESS,
  withHosts,
} from "../../support/catalog/hosts.ts";
import { present } from "../../support/present.ts";
import { sleep, until } from "../../support/waiting.ts";

const HOUR_MS = 3_600_000;
const IDS = [1, 2, 3];

const newMailer = defineMachine({
  state: {
    mails: new Table({
      key: z.int(),
      row: z.object({ to: z.string() }),
      indexes: { byTo: { on: ["to"] } },
    }),
  },
  tasks: { send: { report: "sent", timeoutMs: HOUR_MS } },
  commands: {
    mail: { input: z.int(), run: (_, ms, ctx) => ctx.after(ms, "send") },
    sent: {
      input: z.string(),
      run: ({ mails }, to) => void mails.set(mails.size, { to }),
    },
  },
  queries: {
    count: {
      input: z.string(),
      run: ({ mails }, to) => mails.index("byTo").count({ prefix: [to] }),
    },
  },
});

/** A call of the task's function, which the test settles. */
interface Attempt extends TaskContext {
  readonly host: number;
  readonly resolve: (to: string) => void;
  readonly reject: (error: Error) => void;
}

/** Starts a group on three hosts. Their transport sends no pings. */
async function startMailer(hosts: Hosts) {
  const attempts: Attempt[] = [];
  const workers = new Map<number, Promise<void>>();
  const catalogs = await Promise.all(IDS.map(async (id) => {
    return await startCatalog(await hosts.startHost(id), {
      id,
      members: IDS.map(addressOf),
      newMachine: newMailer,
      groupOptions: () => ({ tuning: { quiesceTicks: 20 } }),
      onStart({ member }) {
        const send = (_: unknown, task: TaskContext) =>
          new Promise<string>((resolve, reject) => {
            attempts.push({ ...task, host: id, reject, resolve });
          });
        workers.set(id, member.work({ send }));
      },
    });
  }));
  const catalog = present(catalogs[0]);
  const member = await catalog.create("mails");
  const members = await Promise.all(
    catalogs.map(async (it) => present(await it.open("mails"))),
  );
  return {
    ...{ attempts, catalog, member, members, workers },
    untilAttempt: (count: number) =>
      until(() => attempts[count - 1], { limitMs: 3_000 }),
    untilQuiesced: () =>
      until(() => members.every((it) => it.status().quiesced)),
  };
}

describe("a task in a named group", () => {
  it("wakes the quiesced group when it is due, for its retry and for its result", () =>
    withHosts(3, async (hosts) => {
      const { attempts, member, untilAttempt, untilQuiesced } =
        await startMailer(hosts);
      await member.commands.mail(1_000);
      await untilQuiesced();
      assertEquals(attempts, []);
      (await untilAttempt(1)).reject(new Error("The server is busy"));
      await untilQuiesced();
      const second = await untilAttempt(2);
      await untilQuiesced();
      assertEquals(second.signal.aborted, false);
      second.resolve("ada");
      await until(() => member.queries.count("ada").then((it) => it === 1));
      await untilQuiesced();
      assertEquals(attempts.map(({ attempt }) => attempt), [1, 2]);
    }));

  it("runs again long before its timeout if a quiesced leader fails silently", () =>
    withHosts(3, async (hosts) => {
      const { member, members, untilAttempt, untilQuiesced } =
        await startMailer(hosts);
      await member.commands.mail(0);
      const first = await untilAttempt(1);
      // The catalog itself still uses a group that it has just created.
      await sleep(2_000);
      await untilQuiesced();
      const others = IDS.filter((id) => id !== first.host);
      hosts.network.partition([addressOf(first.host)], others.map(addressOf));
      const second = await untilAttempt(2);
      assertEquals([second.key, second.attempt], [first.key, 2]);
      first.resolve("late");
      second.resolve("ada");
      hosts.network.heal();
      for (const { queries } of members) {
        await until(() => queries.count("ada").then((it) => it === 1));
        assertEquals(await queries.count("late"), 0);
      }
    }));

  it("moves on when its leader becomes a learner or is removed", () =>
    withHosts(3, async (hosts) => {
      const { catalog, member, untilAttempt, workers } = await startMailer(
        hosts,
      );
      await member.commands.mail(0);
      const first = await untilAttempt(1);
      await catalog.member.changeMembership({ demote: [first.host] });
      const second = await untilAttempt(2);
      await catalog.member.changeMembership({ remove: [second.host] });
      const third = await untilAttempt(3);
      await workers.get(second.host);
      const all = [first, second, third];
      assertEquals(all.map(({ host }) => host).sort(), IDS);
      assertEquals(all.map(({ signal }) => signal.aborted), [
        true,
        true,
        false,
      ]);
    }));

  it("costs no attempt and one entry when its leader shuts down", () =>
    withHosts(3, async (hosts) => {
      const { member, members, untilAttempt } = await startMailer(hosts);
      await member.commands.mail(0);
      const leader = present(members[(await untilAttempt(1)).host - 1]);
      const before = leader.status().lastIndex;
      await Promise.all([leader.commands.mail(HOUR_MS), leader.stop()]);
      const { attempt, host } = await untilAttempt(2);
      assertEquals(attempt, 1);
      // The pending write, the hand-back, the successor's first entry, and its attempt.
      assertEquals(members[host - 1]?.status().lastIndex, before + 4);
    }));

  it("is aborted when the group is deleted", () =>
    withHosts(3, async (hosts) => {
      const { catalog, member, untilAttempt, workers } = await startMailer(
        hosts,
      );
      await member.commands.mail(0);
      const { signal } = await untilAttempt(1);
      await catalog.delete("mails");
      await Promise.all(workers.values());
      assert(signal.aborted);
    }));
});

describe("a member without a worker", () => {
  it("has a problem, unless it is a witness", () =>
    withHosts(3, async (hosts) => {
      const { members } = WITH_WITNESS;
      const all = await Promise.all(IDS.map(async (id) => {
        const host = await hosts.startHost(id, { tuning: { tickMs: 500 } });
        return host.startGroup({ group: 1, id, members, machine: newMailer() });
      }));
      const codes = () =>
        all.map((it) => it.problems().map(({ code }) => code));
      await until(() => codes()[0]?.includes("noTaskWorker"), { everyMs: 500 });
      assertEquals(codes(), [["noTaskWorker"], ["noTaskWorker"], []]);
    }));
});
