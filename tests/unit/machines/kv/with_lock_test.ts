import { after, before, describe, it, mock } from "node:test";
import { assert, assertEquals, assertRejects } from "@std/assert";
import { RaftError, RaftHost } from "../../../../mod.ts";
import {
  KvMachine,
  type KvResult,
  withLock,
} from "../../../../src/machines/kv/mod.ts";
import {
  KeptLease,
  type LockGroup,
  type LockMachine,
} from "../../../../src/machines/kv/with_lock.ts";
import { MemoryStorage } from "../../../../storage/memory.ts";
import { MemoryNetwork } from "../../../../transports/memory.ts";
import { microtasks } from "../../../support/host/world.ts";
import { sleep } from "../../../support/waiting.ts";
import { assertMentions } from "../../../support/messages.ts";

let host: RaftHost;
let machine: KvMachine;
let group: Awaited<ReturnType<typeof start>>;

async function start() {
  const address = "member-1:1";
  host = await RaftHost.start({
    log: false,
    deployment: "locks",
    address,
    storage: new MemoryStorage(),
    transport: new MemoryNetwork().transport(),
  });
  const members = [{ id: 1, address }];
  machine = new KvMachine();
  return await host.startGroup({ group: 1, id: 1, members, machine });
}

function useGroup(): void {
  before(async () => {
    group = await start();
  });
  after(() => host.stop());
}

/**
 * Gives `run` a function that simulates a system suspend: it advances only the
 * wall clock, then fires the timers due within a second. `run` may await only
 * `KeptLease`, or the host's timers would fire too.
 */
async function withSleep(
  run: (sleep: (ms: number) => void) => Promise<void>,
): Promise<void> {
  const { setTimeout } = globalThis;
  const { now } = Date;
  let sleptMs = 0;
  const timers: (() => void)[] = [];
  const capture = (run: () => void, ms = 0) => {
    if (ms <= 1_000) timers.push(run);
    return setTimeout(() => {});
  };
  globalThis.setTimeout = Object.assign(capture, setTimeout);
  Date.now = () => now() + sleptMs;
  try {
    await run((ms) => {
      sleptMs += ms;
      for (const fire of timers.splice(0)) fire();
    });
  } finally {
    globalThis.setTimeout = setTimeout;
    Date.now = now;
  }
}

describe("KeptLease", () => {
  useGroup();

  it("renews a lease of several months only when necessary", async () => {
    const ttlMs = 100 * 24 * 3_600_000;
    const { result } = await group.propose({ type: "grant", ttlMs });
    assert(result.type === "lease");
    let renewals = 0;
    const propose: typeof group.propose = (command, options) => {
      if (command.type === "renew") renewals++;
      return group.propose(command, options);
    };
    const options = { id: Number(result.lease), ttlMs, what: "the lease" };
    const lease = new KeptLease({ propose }, options);
    await lease.keep();
    // Timers with a longer delay than the runtime allows would fire at once.
    for (let turn = 0; turn < 10; turn++) {
      await sleep(1);
    }
    assertEquals(renewals, 1);
    await lease.revoke();
  });

  it("is not lost if a renewal is confirmed after the revocation", async () => {
    const { result } = await group.propose({ type: "grant", ttlMs: 12_000 });
    assert(result.type === "lease");
    let isKept = false;
    let hold: () => void = () => {};
    const held = new Promise<void>((resolve) => hold = resolve);
    let open: () => void = () => {};
    const opened = new Promise<void>((resolve) => open = resolve);
    const propose: typeof group.propose = async (command, options) => {
      if (isKept && command.type === "renew") {
        hold();
        await opened;
      }
      return await group.propose(command, options);
    };
    const options = {
      id: Number(result.lease),
      ttlMs: 6_000,
      what: "the lease",
    };
    const lease = new KeptLease({ propose }, options);
    const lost = await lease.keep();
    isKept = true;
    await held;
    await lease.revoke();
    open();
    // The renewal is answered before this one.
    assertEquals(await lease.renew(), false);
    assertEquals(lost.aborted, false);
  });

  it("is lost within a second after the computer has slept for too long", () =>
    withSleep(async (sleep) => {
      const ttlMs = 3_600_000;
      const propose: LockGroup["propose"] = () =>
        Promise.resolve({ result: { type: "lease", lease: 1, ttlMs } });
      const options = { id: 1, ttlMs, what: "the lease" };
      const lost = await new KeptLease({ propose }, options).keep();
      sleep(ttlMs - 60_000);
      assertEquals(lost.aborted, false);
      // The response to the next renewal cannot arrive before the following
      // line.
      sleep(60_000);
      assertEquals(lost.aborted, true);
    }));

  it("is renewed by a member that sheds calls with the default timeout", () =>
    withSleep(async (sleep) => {
      const ttlMs = 10_000;
      let queueMs = 0;
      const propose: LockGroup["propose"] = (_, { timeoutMs = 10_000 } = {}) =>
        queueMs > timeoutMs / 2
          ? Promise.reject(new RaftError("overloaded", "Shed"))
          : Promise.resolve({ result: { type: "lease", lease: 1, ttlMs } });
      const options = { id: 1, ttlMs, what: "the lease" };
      const lost = await new KeptLease({ propose }, options).keep();
      queueMs = 5_500;
      for (let count = 0; count < 3; count++) {
        sleep(4_000);
        await microtasks();
      }
      assertEquals(lost.aborted, false);
    }));

  it("says why it was lost", () =>
    withSleep(async (sleep) => {
      const ttlMs = 3_600_000;
      const reasonAfter = async (renewal: KvResult, sleptMs: number) => {
        const results: KvResult[] = [{ type: "lease", lease: 1, ttlMs }];
        const propose: LockGroup["propose"] = () =>
          Promise.resolve({ result: results.shift() ?? renewal });
        const options = { id: 1, ttlMs, what: "the lease" };
        const lost = await new KeptLease({ propose }, options).keep();
        sleep(sleptMs);
        await microtasks();
        return lost.reason.message;
      };
      const revoked = { type: "noSuchLease", lease: 1 } as const;
      assertMentions(await reasonAfter(revoked, ttlMs / 2), "revoked");
      assertMentions(await reasonAfter(revoked, ttlMs), "not renewed", "clock");
    }));

  it("is renewed within a second of a system resume, with retries", () =>
    withSleep(async (sleep) => {
      const ttlMs = 3_600_000;
      const result = { type: "lease", lease: 1, ttlMs } as const;
      const answers = [
        () => Promise.resolve({ result }),
        () => Promise.reject(new Error("no answer")),
        () => new Promise<never>(() => {}),
        () => Promise.resolve({ result }),
      ];
      const propose: LockGroup["propose"] = () =>
        answers.shift()?.() ?? Promise.reject(new Error("not expected"));
      const options = { id: 1, ttlMs, what: "the lease" };
      const lost = await new KeptLease({ propose }, options).keep();
      const left: number[] = [];
      for (const ms of [ttlMs / 3 - 60_000, 60_000, 1_000, 1_000, ttlMs / 3]) {
        sleep(ms);
        await microtasks();
        left.push(answers.length);
      }
      assertEquals(left, [3, 2, 1, 1, 0]);
      sleep(ttlMs - 60_000);
      assertEquals(lost.aborted, false);
    }));

  it("is renewed again if the response to the first renewal arrives too late", () =>
    withSleep(async (sleep) => {
      const ttlMs = 3_600_000;
      let renewals = 0;
      const propose: LockGroup["propose"] = () => {
        if (++renewals === 1) sleep(ttlMs);
        return Promise.resolve({ result: { type: "lease", lease: 1, ttlMs } });
      };
      const options = { id: 1, ttlMs, what: "the lease" };
      const lease = new KeptLease({ propose }, options);
      const lost = await lease.keep();
      assertEquals([renewals, lost.aborted], [2, false]);
      await lease.revoke();
    }));
});

describe("withLock()", () => {
  useGroup();

  it("runs one function at a time, in FIFO order, with increasing tokens", async () => {
    const tokens: number[] = [];
    let running = 0;
    const results = await Promise.all([1, 2, 3, 4].map((id) =>
      withLock(
        group,
        machine,
        { name: "job", owner: `${id}` },
        async (_, token) => {
          assertEquals(++running, 1);
          tokens.push(token);
          await machine.changed(AbortSignal.timeout(5));
          running--;
          return id;
        },
      )
    ));
    assertEquals(results, [1, 2, 3, 4]);
    assertEquals(tokens.length, 4);
    assertEquals(tokens, tokens.toSorted((left, right) => left - right));
    assertEquals(machine.query({ type: "lock", name: "job" }), {
      type: "lock",
      holder: null,
    });
  });

  it("refuses unknown options", async () => {
    const options = { name: "job", owner: "a", ttl: 60_000 };
    await assertRejects(
      () => withLock(group, machine, options, () => {}),
      TypeError,
      'there is no option "ttl"',
    );
  });

  it("aborts the work and rejects if the lock is lost", async () => {
    const options = { name: "lost", owner: "a", ttlMs: 1_000 };
    const error = await assertRejects(
      () =>
        withLock(group, machine, options, async (signal) => {
          const answer = machine.query({ type: "lock", name: "lost" });
          assert(answer.type === "lock");
          // If the machine has just paused, the lease may have ended already.
          const lease = answer.holder?.lease;
          if (lease !== undefined) {
            await group.propose({ type: "revoke", lease });
          }
          if (signal.aborted) return;
          await new Promise((resolve) =>
            signal.addEventListener("abort", resolve)
          );
        }),
      RaftError,
    );
    assertEquals(error.code, "leadershipLost");
  });

  it("tells the work how long the lock is certain to last", async () => {
    const { now } = Date;
    const ttlMs = 3_600_000;
    const left: number[] = [];
    const options = { name: "remaining", owner: "a", ttlMs };
    const work = (_: AbortSignal, __: number, remainingMs: () => number) => {
      for (const sleptMs of [0, ttlMs / 2, 2 * ttlMs]) {
        Date.now = () => now() + sleptMs;
        left.push(Math.ceil(remainingMs() / ttlMs * 10));
        Date.now = now;
      }
    };
    await withLock(group, machine, options, work);
    assertEquals(left, [10, 5, 0]);
  });

  it("does not retry a proposal that fails for another reason than a leader change", async () => {
    const propose = mock.fn(() =>
      Promise.reject(new RaftError("overloaded", "Too busy"))
    );
    const options = { name: "busy", owner: "a" };
    await assertRejects(
      () => withLock({ propose }, machine, options, () => {}),
      RaftError,
      "Too busy",
    );
    assertEquals(propose.mock.callCount(), 1);
  });

  it("rejects if the lock expired during a system suspend, even before a timer notices", async () => {
    const { now } = Date;
    const propose: LockGroup["propose"] = ({ type }) =>
      Promise.resolve({
        result: type === "lock"
          ? { type, lease: 1, token: 1 }
          : { type: "lease", lease: 1, ttlMs: 10_000 },
      });
    const holder: LockMachine = {
      tokenOf: () => 1,
      changed: () => Promise.resolve(),
    };
    try {
      const error = await assertRejects(
        () =>
          withLock({ propose }, holder, { name: "sleep", owner: "a" }, () => {
            Date.now = () => now() + 10_000;
          }),
        RaftError,
      );
      assertEquals(error.code, "leadershipLost");
    } finally {
      Date.now = now;
    }
  });

  it("leaks nothing on the caller's signal", async () => {
    // `signal` would retain each result of `any` that has a listener.
    const any = mock.method(AbortSignal, "any");
    const { signal } = new AbortController();
    const added = mock.method(signal, "addEventListener");
    const removed = mock.method(signal, "removeEventListener");
    const options = { name: "free", owner: "a", signal };
    await withLock(group, machine, options, () => {});
    any.mock.restore();
    assertEquals(any.mock.callCount(), 0);
    assert(added.mock.callCount() > 0);
    assertEquals(added.mock.callCount(), removed.mock.callCount());
  });

  it("acquires and releases the lock across a leader failure", async () => {
    const failed = new Set<string>();
    const propose: typeof group.propose = async (command, options) => {
      if (failed.has(command.type)) {
        return await group.propose(command, options);
      }
      failed.add(command.type);
      throw new RaftError("leadershipLost", "?", { outcome: "unknown" });
    };
    const options = { name: "failover", owner: "a" };
    await withLock({ propose }, machine, options, () => {});
    assertEquals([...failed], ["lock", "renew", "revoke"]);
    assertEquals(machine.query({ type: "lock", name: "failover" }), {
      type: "lock",
      holder: null,
    });
  });

  it("does not renew its lease after each change while it waits", async () => {
    const isWaiting = () => {
      const answer = machine.query({ type: "lock", name: "busy" });
      return answer.type === "lock" && answer.holder?.waiting === 1;
    };
    let renewals = 0;
    const counting: typeof group.propose = (command, options) => {
      if (command.type === "renew") renewals++;
      return group.propose(command, options);
    };
    const options = { name: "busy", owner: "a" };
    let waiting: Promise<void> | undefined;
    await withLock(group, machine, options, async () => {
      waiting = withLock({ propose: counting }, machine, options, () => {});
      while (!isWaiting()) await machine.changed(AbortSignal.timeout(5));
      const value = new Uint8Array();
      for (let count = 0; count < 200; count++) {
        await group.propose({ type: "put", key: "other", value });
      }
      assert(renewals < 50, `${renewals} renewals`);
    });
    await waiting;
  });

  it("rejects at once if the signal aborts, even if the group does not respond", async () => {
    const controller = new AbortController();
    const propose: typeof group.propose = async (command, options) => {
      if (command.type === "revoke") return await new Promise(() => {});
      const committed = await group.propose(command, options);
      if (command.type === "renew") controller.abort(new Error("enough"));
      return committed;
    };
    const options = { name: "silent", owner: "a" };
    await withLock(group, machine, options, async () => {
      const { signal } = controller;
      const waiting = withLock(
        { propose },
        machine,
        { ...options, signal },
        () => {},
      );
      await assertRejects(() => waiting, Error, "enough");
    });
  });

  it("stops waiting even if the abort reason is a leadershipLost error", async () => {
    const controller = new AbortController();
    const { signal } = controller;
    const waiting: LockMachine = {
      tokenOf: () => undefined,
      changed: () => {
        controller.abort(new RaftError("leadershipLost", "no longer needed"));
        return Promise.resolve();
      },
    };
    let calls = 0;
    const propose: LockGroup["propose"] = (command, options) => {
      // Without this limit, an endless loop would block the test.
      if (++calls > 100) throw new Error("the proposals do not end");
      return group.propose(command, options);
    };
    const options = { name: "nested", owner: "a", signal };
    await assertRejects(
      () => withLock({ propose }, waiting, options, () => {}),
      RaftError,
      "no longer needed",
    );
  });

  it("leaves the queue if the signal aborts, and releases the lock if the work fails", async () => {
    const options = { name: "queue", owner: "a" };
    await assertRejects(
      () =>
        withLock(group, machine, options, async () => {
          const controller = new AbortController();
          const waiting = withLock(group, machine, {
            ...options,
            signal: controller.signal,
          }, () => {});
          const isWaiting = () => {
            const answer = machine.query({ type: "lock", name: "queue" });
            return answer.type === "lock" && answer.holder?.waiting === 1;
          };
          while (!isWaiting()) {
            await machine.changed(AbortSignal.timeout(5));
          }
          controller.abort(new Error("enough"));
          await assertRejects(() => waiting, Error, "enough");
          while (isWaiting()) await machine.changed(AbortSignal.timeout(5));
          throw new Error("the work failed");
        }),
      Error,
      "the work failed",
    );
    assertEquals(machine.query({ type: "lock", name: "queue" }), {
      type: "lock",
      holder: null,
    });
  });
});
