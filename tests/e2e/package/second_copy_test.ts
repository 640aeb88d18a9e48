/** An object from another copy of the package works, or the error says why not. */
import { before, describe, it } from "node:test";
import { pathToFileURL } from "node:url";
import { assertEquals, assertMatch, assertRejects } from "@std/assert";
import * as z from "zod";
import { adminApp, scheduleBackups } from "@balsa/raft/admin";
import { withLock } from "@balsa/raft/machines/kv";
import { shutDownOnSignal } from "@balsa/raft/member";
import { rpcApp } from "@balsa/raft/rpc";
import { checkRelease, startTestCluster } from "@balsa/raft/testing";
import { findProblemList } from "../../../src/contracts/problem_list.ts";
import { logOf } from "../../../src/util/log.ts";
import { bundleOf } from "../../../tools/programs.ts";
import * as own from "../../support/e2e/library_copy.ts";
import { assertMentions } from "../../support/messages.ts";
import { until } from "../../support/waiting.ts";

const GROUP = { group: 1, id: 1, members: ["a:1"] };
let other: typeof own;

/** The storage and the transport always come from the other copy. */
function startHost({ RaftHost }: typeof own): Promise<own.RaftHost> {
  return RaftHost.start({
    deployment: "copies",
    address: "a:1",
    storage: new other.MemoryStorage(),
    transport: new other.MemoryNetwork().transport(),
    log: false,
  });
}

function defineNotes({ defineMachine, HandlerError, Table }: typeof own) {
  const input = z.unknown();
  return defineMachine({
    state: { notes: new Table<number, unknown>() },
    commands: {
      set: { input, run: ({ notes }, note) => void notes.set(1, note) },
      fail: {
        run() {
          throw new HandlerError("refused");
        },
      },
    },
    queries: { get: { input, run: ({ notes }) => notes.get(1) } },
  });
}

async function assertRefused(use: () => unknown): Promise<void> {
  const { message } = await assertRejects(async () => await use(), TypeError);
  assertMentions(message, "another copy", "serverExternalPackages");
}

describe("A second copy of the package", () => {
  before(async () => {
    const file = bundleOf("tests/support/e2e/library_copy.ts");
    other = await import(pathToFileURL(file).href);
  });

  const signal = AbortSignal.abort();
  const users: Record<string, (target: never) => unknown> = {
    adminApp,
    rpcApp: (target) => rpcApp(target, { expose: [], authorize: () => "ada" }),
    scheduleBackups: (target) =>
      scheduleBackups(target, { to: async () => {}, everyMs: 60_000, signal }),
    shutDownOnSignal: (target) =>
      shutDownOnSignal(target, { exit: false, watchdog: false, signal }),
    startCatalog: (target) =>
      own.startCatalog(target, { newMachine: defineNotes(own) }),
  };
  for (const [name, use] of Object.entries(users)) {
    it(`is named by ${name}`, async () => {
      await using host = await startHost(other);
      const catalog = await other.startCatalog(host, {
        members: GROUP.members,
        newMachine: defineNotes(other),
      });
      const member = await catalog.create("notes");
      const targets = { rpcApp: [member], startCatalog: [host] }[name] ??
        [member, host, catalog];
      for (const target of targets) {
        await assertRefused(() => use(target as never));
      }
    });
  }

  it("is named by defineMachine", async () => {
    for (const part of [new other.Table(), other.field(z.int(), 0)]) {
      await assertRefused(() =>
        own.defineMachine({ state: { part }, commands: {} })
      );
    }
  });

  it("provides a machine that gives the same results and errors", async () => {
    async function listOutcomes(library: typeof own) {
      const newNotes = defineNotes(library);
      await using cluster = await startTestCluster(newNotes);
      const outcomes = [];
      const inputs = ["note", () => {}, Array(2e6).fill(0), "x".repeat(2e7)];
      const explain = (error: own.RaftError) => `${error.code} ${error}`;
      for (const { commands, queries } of cluster.members) {
        for (const input of inputs) {
          outcomes.push(await commands.set(input).catch(explain));
          outcomes.push(await queries.get(input).catch(explain));
        }
        outcomes.push(await commands.fail().catch(explain));
      }
      const backup = await cluster.member(1).backup();
      await checkRelease(newNotes, backup.chunks());
      return outcomes;
    }
    assertEquals(await listOutcomes(other), await listOutcomes(own));
  });

  it("exports metrics, including backup metrics", async () => {
    await using host = await startHost(own);
    const metrics = new other.RaftMetrics();
    host.addMetrics(metrics);
    const machine = new other.KvMachine();
    const member = await host.startGroup({ ...GROUP, machine });
    void scheduleBackups(member, {
      to: async (_name, chunks) => void await Array.fromAsync(chunks),
      everyMs: 1_000,
    });
    await until(() => /backup\w*\{.*\} [1-9]/.test(metrics.text()));
  });

  it("provides a member that takes locks, and shares its log and problems", async () => {
    await using host = await startHost(other);
    const machine = new other.KvMachine();
    const member = await host.startGroup({ ...GROUP, machine });
    const lock = { name: "lock", owner: "ada", ttlMs: 60_000 };
    assertEquals(await withLock(member, machine, lock, () => "held"), "held");
    // The autopilot needs the log, and backups of a worker's member the problems.
    assertMatch(logOf(member).subject, /member 1/);
    assertEquals(findProblemList(member)?.review(), []);
  });
});
