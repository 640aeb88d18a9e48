import { describe, it } from "node:test";
import { assertEquals, assertMatch, assertThrows } from "@std/assert";
import { RaftError, RaftHost } from "@balsa/raft";
import { shutDownOnSignal, type ShutdownOptions } from "@balsa/raft/member";
import { startCatalog } from "@balsa/raft/catalog";
import { KvMachine } from "@balsa/raft/machines/kv";
import { MemoryStorage } from "../../../storage/memory.ts";
import { MemoryNetwork } from "../../../transports/memory.ts";
import { addressOf, has, put, withHosts } from "../../support/catalog/hosts.ts";
import { Journal } from "../../support/host/machines.ts";
import { RecordingLogger } from "../../support/logger.ts";
import { sleep, until } from "../../support/waiting.ts";

const QUICK = { drainMs: 0, exit: false } satisfies ShutdownOptions;

/** Starts a host with two groups, each with one member. */
async function startHost() {
  const [address, log] = ["a:1", new RecordingLogger()];
  const host = await RaftHost.start({
    address,
    deployment: "tests",
    log,
    tuning: { tickMs: 10 },
    storage: new MemoryStorage(),
    transport: new MemoryNetwork().transport(),
  });
  const members = [{ id: 1, address }];
  const start = (group: number) =>
    host.startGroup({ group, id: 1, members, machine: new Journal() });
  const [one, two] = [await start(1), await start(2)];
  await Promise.all([one.ready, two.ready]);
  return { host, log, one, two };
}

describe("shutDownOnSignal()", () => {
  it("closes the server while the host's groups are draining", async () => {
    const { host, two } = await startHost();
    const seen: unknown[] = [];
    const close = async () => {
      await two.propose("a");
      seen.push(two.status().ready, two.explain().serving);
      assertMatch(two.explain().reasons.join(), /member 1 is shutting down/);
    };
    const signal = AbortSignal.abort();
    assertEquals(await shutDownOnSignal(host, { ...QUICK, close, signal }), 0);
    assertEquals(seen, [false, true]);
    assertEquals(two.status().stopped?.code, "stopped");
  });

  it("transfers the leadership before it stops, and logs the successor (§3.10)", () =>
    withHosts(3, async (hosts) => {
      const log = new RecordingLogger();
      const all = await hosts.startAll(() => ({ host: { log } }));
      const findLeader = () =>
        all.find(({ catalog }) => catalog.member.status().role === "leader");
      await put(all[0].catalog.member, "a");
      const { catalog, host } = await until(findLeader);
      const signal = AbortSignal.abort();
      assertEquals(await shutDownOnSignal(host, { ...QUICK, signal }), 0);
      const [from, to] = [catalog, findLeader()?.catalog].map((it) =>
        it?.member.id
      );
      assertEquals(log.lines.filter((line) => line.includes("transfer")), [
        `info member ${from} transferred the leadership to member ${to}`,
      ]);
    }));

  it("stops a leader cleanly without its followers if the election timeout is long", () =>
    withHosts(3, async (hosts) => {
      const log = new RecordingLogger();
      const all = await hosts.startAll(() => ({
        host: { log, tuning: { tickMs: 500 } },
      }));
      await put(all[0].catalog.member, "a");
      const { catalog, host } = await until(() =>
        all.find(({ catalog }) => catalog.member.status().role === "leader")
      );
      hosts.network.partition(...hosts.ids.map((id) => [addressOf(id)]));
      // A member waits for a pending write before it tries to hand over.
      const write = put(catalog.member, "b").catch(() => {});
      const signal = AbortSignal.abort();
      const code = await shutDownOnSignal(host, { ...QUICK, signal });
      assertEquals(code, 0, log.lines.join("\n"));
      await write;
    }));

  it("gives up on a host that never stops", () =>
    withHosts(1, async (hosts) => {
      const log = new RecordingLogger();
      const { host } = await hosts.start(1, {
        host: { log, tuning: { tickMs: 75 } },
      });
      const stop = host.stop;
      host.stop = () => new Promise(() => {});
      const signal = AbortSignal.abort();
      const code = await shutDownOnSignal(host, { ...QUICK, signal });
      host.stop = stop;
      assertEquals(code, 1);
      assertMatch(log.lines.join("\n"), /cannot stop within 15000 ms/);
    }));

  for (const [transferMs, most] of [[100, 16], [4_500, 20]] as const) {
    it(`transfers ${most} of 20 leaderships at a time if each takes ${transferMs} ms`, () =>
      withHosts(2, async (hosts) => {
        const [{ catalog, host }] = await hosts.startAll();
        await catalog.member.transferLeadership(2);
        const counts: number[] = [];
        let running = 0;
        await Promise.all(Array.from({ length: 20 }, async (_, n) => {
          const group = await catalog.create(`${n}`);
          await group.transferLeadership(1);
          group.transferLeadership = async () => {
            counts.push(++running);
            await sleep(transferMs);
            running--;
          };
        }));
        const signal = AbortSignal.abort();
        assertEquals(await shutDownOnSignal(host, { ...QUICK, signal }), 0);
        assertEquals([counts.length, Math.max(...counts)], [20, most]);
      }));
  }

  it("keeps a host running until its last member fails", async () => {
    const { host, log, one, two } = await startHost();
    const ended = shutDownOnSignal(host, QUICK);
    await one.propose("throw").catch(() => {});
    await two.propose("a");
    assertEquals(host.status().draining, false);
    await two.propose("throw").catch(() => {});
    assertEquals(await ended, 1);
    assertEquals(
      log.lines.at(-1),
      "info host a:1 is stopping: machineFailed; a restart can help",
    );
  });

  it("shuts down a removed host once no group needs it", async () => {
    for (const kind of ["catalog", "host", "member"] as const) {
      await withHosts(1, async (hosts) => {
        const old = await hosts.start(1);
        await put(await old.catalog.create("a"), "kept");
        // Until the new host runs the group, only the old one has its data.
        let isBroken = true;
        const { catalog } = await hosts.start(2, {
          newMachine() {
            if (isBroken) throw new Error("no memory");
            return new KvMachine();
          },
        });
        const target = { ...old, member: old.catalog.member }[kind];
        const ended = shutDownOnSignal(target, QUICK);
        const add = [{ id: 2, address: addressOf(2) }];
        await old.catalog.member.changeMembership({ add });
        await catalog.member.changeMembership({ remove: [1] });
        await old.catalog.member.closed;
        assertEquals(await has(old.catalog.get("a"), "kept"), true);
        assertEquals(old.host.status().draining, false);
        isBroken = false;
        assertEquals(await ended, 3);
        assertEquals(await has(await catalog.open("a"), "kept"), true);
      });
    }
  });

  it("shuts down the host if its catalog fails, even one started after the call", async () => {
    const [address, machine] = ["a:1", new KvMachine()];
    const host = await RaftHost.start({
      ...{ address, deployment: "tests", log: false, tuning: { tickMs: 10 } },
      storage: new MemoryStorage(),
      transport: new MemoryNetwork().transport(),
    });
    const ended = shutDownOnSignal(host, QUICK);
    const newMachine = () => new KvMachine();
    const catalog = await startCatalog(host, {
      ...{ members: [address], machine, newMachine },
    });
    const group = await catalog.create("a");
    machine.apply = () => {
      throw new Error("broken");
    };
    await put(catalog.member, "key").catch(() => {});
    assertEquals(await ended, 1);
    assertEquals(group.status().stopped?.code, "stopped");
  });

  it("takes the exit code from the reason of its signal, or from a failure of `close`", async () => {
    const fail = () => Promise.reject(new Error("no"));
    const cases = [
      ["maintenance", undefined, 0],
      [new TypeError("fetch failed"), undefined, 1],
      [new RaftError("removed", ""), fail, 3],
      ["maintenance", fail, 1],
    ] as const;
    for (const [reason, close, code] of cases) {
      const { host, one } = await startHost();
      const options = { ...QUICK, close, signal: AbortSignal.abort(reason) };
      assertEquals(await shutDownOnSignal(host, options), code);
      assertEquals(one.status().stopped?.code, "stopped");
    }
  });

  it("gives up on a server that never closes", async () => {
    const { host, log } = await startHost();
    const close = () => new Promise(() => {});
    const options = {
      ...QUICK,
      close,
      graceMs: 1,
      signal: AbortSignal.abort(),
    };
    assertEquals(await shutDownOnSignal(host, options), 0);
    await until(() => log.problems.length > 0);
    assertMatch(log.problems.join(), /no longer waits for running requests/);
  });

  it("only closes the server if the program stops the member itself", async () => {
    const { host, one } = await startHost();
    let isClosed = false;
    const close = () => isClosed = true;
    const ended = shutDownOnSignal(one, { close, drainMs: 600_000 });
    await host.stop();
    assertEquals([await ended, isClosed], [0, true]);
  });

  it("throws immediately if given a promise instead of a member", () => {
    const call = () => shutDownOnSignal(Object(Promise.resolve()));
    assertThrows(call, TypeError, "drain, events, stop");
  });
});
