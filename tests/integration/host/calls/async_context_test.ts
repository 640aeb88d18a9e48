/** No callback of the application runs in another caller's context. */
import { describe, it } from "node:test";
import * as z from "zod";
import { defineMachine, RaftHost } from "@balsa/raft";
import { startCatalog } from "@balsa/raft/catalog";
import { connect } from "@balsa/raft/client";
import { rpcApp } from "@balsa/raft/rpc";
import {
  MemoryNetwork,
  MemoryStorage,
  startTestCluster,
} from "@balsa/raft/testing";
import { untilAborted } from "../../../../src/util/aborts.ts";
import { Callers } from "../../../support/callers.ts";
import { Journal } from "../../../support/host/machines.ts";
import { until } from "../../../support/waiting.ts";
import { bodyOf } from "../../../support/rpc/requests.ts";

const LEVELS = ["linearizable", "lease", "stale"] as const;

function defineSpy(callers: Callers) {
  const input = z.string().refine(() => (callers.see("schema"), true));
  return defineMachine({
    state: { count: 0 },
    event: z.string(),
    tasks: { mail: { input } },
    commands: {
      order: {
        input,
        run(_state, user, ctx) {
          callers.see("command");
          ctx.emit(user);
          ctx.after(0, "remind", user);
        },
      },
      remind: {
        input,
        run(state, user, ctx) {
          callers.see("timer");
          state.count++;
          ctx.after(0, "mail", user);
        },
      },
    },
    queries: {
      count: { input, run: (state) => (callers.see("query"), state.count) },
    },
  });
}

/** Reports the calls of some methods. */
function spyOn<T extends object>(
  callers: Callers,
  target: T,
  ...names: (keyof T & string)[]
): T {
  for (const name of names) {
    const method = target[name] as (...args: unknown[]) => unknown;
    Reflect.set(target, name, (...args: unknown[]) => {
      callers.see(name);
      return method.apply(target, args);
    });
  }
  return target;
}

async function takeFirst(items: AsyncIterable<unknown>): Promise<void> {
  for await (const _ of items) return;
}

describe("The asynchronous context", () => {
  for (const size of [1, 3]) {
    it(`does not leak into a defined machine in a group of ${size}`, async () => {
      using callers = new Callers();
      await using cluster = await callers.user.run(
        "starter",
        () => startTestCluster(defineSpy(callers), { size }),
      );
      let hasTask = false;
      const jobs = callers.user.run(
        "worker",
        () =>
          cluster.members.flatMap((member) => [
            member.work({
              mail(_user, { signal }) {
                callers.see("task");
                hasTask = true;
                signal.addEventListener(
                  "abort",
                  () => callers.see("taskAbort"),
                );
                return untilAborted(signal);
              },
            }),
            member.whileLeading((signal) => {
              callers.see("job", "worker");
              signal.addEventListener(
                "abort",
                () => callers.see("jobAbort", "worker"),
              );
            }),
          ]),
      );
      await callers.run(cluster.members.flatMap((member) => [
        (user: string) =>
          member.commands.order(user, {
            onAppended: () => callers.see("onAppended", user),
          }),
        ...LEVELS.map((consistency) => (user: string) =>
          member.queries.count(user, { consistency })
        ),
        (user: string) =>
          Promise.all([takeFirst(member.watch()), member.commands.order(user)]),
        async (user: string) => {
          let first: number | undefined;
          for await (const count of member.live.count(user)) {
            if (count > (first ??= count)) return;
            await member.commands.order(user);
          }
        },
      ]));
      await until(() => hasTask);
      await callers.user.run("stopper", () => cluster.stop());
      await Promise.all(jobs);
      callers.check(
        "schema command timer query task taskAbort job jobAbort onAppended",
      );
    });
  }

  it("does not leak into a catalog, machine classes or the parts of a host", async () => {
    using callers = new Callers();
    const see = (name: string) => () => callers.see(name);
    await using host = await callers.user.run("starter", () =>
      RaftHost.start({
        deployment: "context",
        address: "host-1:1",
        storage: spyOn(callers, new MemoryStorage(), "open", "write", "close"),
        transport: spyOn(
          callers,
          new MemoryNetwork().transport(),
          "start",
          "send",
        ),
        tuning: { tickMs: 10 },
        log: { error: see("log"), warn: see("log"), info: see("log") },
      }));
    host.addMetrics({
      succeeded: see("succeeded"),
      ticked: see("ticked"),
      wrote: see("wrote"),
    });
    const catalog = await callers.user.run("starter", () =>
      startCatalog(host, {
        members: [host.address],
        newMachine() {
          callers.see("newMachine");
          return spyOn(callers, new Journal(), "apply", "query", "snapshot");
        },
        onStart: see("onStart"),
      }));
    const member = await catalog.create("shared");
    await callers.run([
      (user) => catalog.create(user),
      (user) => member.propose(user),
      (user) =>
        member.session().propose(user, {
          onAppended: () => callers.see("onAppended", user),
        }),
      ...LEVELS.map((consistency) => () => member.read(null, { consistency })),
      () => member.snapshot(),
      () =>
        host.request("absent:1", "ping", null, { timeoutMs: 1 }).catch(
          () => {},
        ),
    ]);
    await callers.user.run("stopper", () => host.stop());
    callers.check(
      "open write close start send log succeeded ticked wrote newMachine onStart apply query snapshot onAppended",
    );
  });

  it("does not outlast a query that has entered it", async () => {
    using callers = new Callers();
    class Entering extends Journal {
      override query(): string[] {
        callers.see("query");
        callers.user.enterWith("intruder");
        return [];
      }
    }
    await using cluster = await startTestCluster(() => new Entering(), {
      size: 1,
    });
    await cluster.member(1).read(null);
    await cluster.member(1).read(null);
    callers.check("query");
  });

  it("stays with a remote call, unless that shares its request", async () => {
    using callers = new Callers();
    const newSpy = defineSpy(callers);
    await using cluster = await startTestCluster(newSpy, { size: 1 });
    const app = rpcApp(cluster.member(1), {
      expose: ["order", "count"],
      authorize({ request }) {
        callers.see("authorize", request.headers.get("request"));
        return "anyone";
      },
    });
    let requestCount = 0;
    const serve = (url: string, init: RequestInit) => {
      const request = `request-${++requestCount}`;
      const headers = { ...init.headers, request };
      return callers.user.run(
        request,
        () => app.request(url, { ...init, headers }),
      );
    };
    const url = "http://localhost";
    const headers = () => ({ user: `${callers.user.getStore()}` });
    const shared = connect<typeof newSpy>(url);
    const clients = [
      shared,
      connect<typeof newSpy>(url, { headers }),
      connect<typeof newSpy>(url, {
        headers,
        fetch(url, init) {
          const input = bodyOf(init).calls[0]?.input;
          callers.see("customFetch", input);
          callers.see("headers", new Headers(init.headers).get("user"));
          return serve(url, init);
        },
      }),
    ];
    const { fetch } = globalThis;
    Reflect.set(globalThis, "fetch", (url: string, init: RequestInit) => {
      const { calls, type } = bodyOf(init);
      if (type === "live" || calls.length > 1) callers.see("sharedFetch");
      else callers.see("singleFetch", calls[0]?.input);
      return serve(url, init);
    });
    try {
      await callers.run([(user) => shared.queries.count(user)]);
      await callers.run(clients.flatMap(({ commands, live, queries }) => [
        (user: string) => commands.order(user),
        (user: string) => queries.count(user),
        (user: string) => takeFirst(live.count(user)),
      ]));
    } finally {
      globalThis.fetch = fetch;
    }
    await cluster.advance(0);
    callers.check(
      "schema command timer query authorize headers customFetch sharedFetch singleFetch",
    );
  });
});
