import { describe, it } from "node:test";
import { assert, assertEquals, assertMatch } from "@std/assert";
import { type KvCommand, KvMachine } from "../../../src/machines/kv/mod.ts";
import { findFailure } from "../../support/simulator/fixtures.ts";
import { replace as replaceMethod } from "../../support/simulator/replace.ts";
import { simulateKv } from "../../support/simulator/kv/run.ts";
import { REAL_PARTS } from "../../support/simulator/real_links.ts";
import { simulateChecked } from "../../support/simulator/checks/protocol.ts";

/** Seeds with short runs. `deno task sim --machine kv` runs more seeds. */
const SEEDS = [9, 10, 11, 12, 13, 14, 15, 16];

/**
 * Options for short runs without faults. The leader does not change, but
 * clients resume their watches on other members.
 */
const QUIET = {
  ticks: 400,
  members: 3,
  clients: { thinkMs: 300, timeoutMs: 5_000 },
  faults: { kinds: [] },
  protocol: { kinds: [], staleRate: 0 },
};

/** Number of writes before the damage in the test of diverged members. */
const WRITES = 20;

function put(key: string): KvCommand {
  return { type: "put", key, value: new Uint8Array([1]) };
}

/**
 * Runs simulations in which a method of the machine is replaced. Returns the
 * message of the first failure.
 */
async function failureWith<
  Name extends "apply" | "dueCommands" | "query" | "watch",
>(
  name: Name,
  replace: (original: KvMachine[Name]) => KvMachine[Name],
): Promise<string> {
  const restore = replaceMethod(
    KvMachine.prototype,
    name,
    replace(KvMachine.prototype[name]),
  );
  const failure = await findFailure(
    5,
    async (seed) => (await simulateKv({ seed, overrides: QUIET })).result,
  ).finally(restore);
  return failure.message;
}

describe("KvMachine in the simulator", () => {
  it("keeps the guarantees of locks, leases, watches and transactions despite faults", async () => {
    const sums = { decided: 0, expired: 0, holders: 0, resumed: 0 };
    for (const seed of SEEDS) {
      const { counts, result } = await simulateKv({
        seed,
        overrides: { ticks: 400 },
        parts: REAL_PARTS,
      });
      assertEquals(result.failure, undefined, `seed ${seed}`);
      sums.decided += Number(counts.decided);
      sums.expired += counts.expired;
      sums.holders += counts.holders;
      sums.resumed += counts.resumed;
    }
    const told = JSON.stringify(sums);
    assert(sums.decided > SEEDS.length / 2, told);
    assert(sums.expired > 5 * SEEDS.length, told);
    assert(sums.holders > SEEDS.length, told);
    assert(sums.resumed > 10 * SEEDS.length, told);
  });

  it("ends leases in time although clients reach the limit of waiting proposals", async () => {
    const { counts, result } = await simulateKv({
      seed: 1,
      overrides: {
        ...QUIET,
        ticks: 200,
        clients: { count: 12, thinkMs: 10, leaderRate: 1 },
        limits: { maxPendingCount: 1 },
      },
    });
    assertEquals(result.failure, undefined);
    assert((result.marks["propose:overloaded"] ?? 0) > 100);
    assert(counts.expired > 10, `${counts.expired} leases have expired`);
  });

  it("stops a member whose memory is damaged", async () => {
    const machines = new Map<number, KvMachine>();
    let operations = 0;
    let isDamaged = false;
    const damageIfQuiet = (machine: KvMachine) => {
      // Wait until all members have applied the writes. Otherwise the
      // simulator detects the damage after the next write.
      const revisions = [...machines.values()].map(({ revision }) => revision);
      const isQuiet = operations > WRITES + 10 && new Set(revisions).size === 1;
      if (isDamaged || !isQuiet) return;
      isDamaged = true;
      machine.apply([{ index: 0, term: 0, command: put("key 5") }]);
    };
    const { failure } = await simulateChecked({
      seed: 1,
      overrides: {
        ...QUIET,
        groups: 1,
        clients: { ...QUIET.clients, count: 4, thinkMs: 100 },
        core: { maxEntryBytes: 65_536 },
        flags: [],
        network: { lossRate: 0 },
      },
      machine(_, owner) {
        const machine = new KvMachine();
        if (owner !== undefined) machines.set(owner.id, machine);
        if (owner?.id !== 2) return machine;
        // The simulator rejects a machine whose size changes while it is not running.
        const query = machine.query.bind(machine);
        machine.query = (...args) => {
          const answer = query(...args);
          damageIfQuiet(machine);
          return answer;
        };
        return machine;
      },
      next(_, serial) {
        operations = serial;
        const query = { type: "get", key: "key 0" } as const;
        return serial < WRITES
          ? { type: "command", command: put(`key ${serial}`) }
          : { type: "query", query };
      },
    });
    const { message = "" } = failure ?? {};
    assertMatch(message, /^Member 2 stopped: diverged: /);
  });
});

describe("simulateKv()", () => {
  it("detects leases that end early", async () => {
    const message = await failureWith(
      "dueCommands",
      (due) =>
        function (this: KvMachine, now, term) {
          return due.call(this, now * 2, term);
        },
    );
    assertMatch(message, /^Lease -?\d+ of \d+ ms ended after \d+ ms/);
  });

  it("detects leases that end late", async () => {
    const message = await failureWith(
      "dueCommands",
      (due) =>
        function (this: KvMachine, now, term) {
          return due.call(this, now / 3, term);
        },
    );
    assertMatch(message, /^Lease -?\d+ of \d+ ms still exists/);
  });

  it("detects watches that miss a change after reconnecting", async () => {
    const message = await failureWith(
      "watch",
      (watch) =>
        function (this: KvMachine, { after = 0, ...options } = {}) {
          return watch.call(this, { ...options, after: after && after + 1 });
        },
    );
    assertMatch(
      message,
      /^A watch has not reported revision|^The next change of a watch/,
    );
  });

  it("detects two holders of a lock with the same token", async () => {
    const message = await failureWith(
      "apply",
      (apply) =>
        function (this: KvMachine, entries) {
          return apply.call(this, entries).map((result) =>
            result.type === "lock" && result.token !== null
              ? { ...result, token: 1 }
              : result
          );
        },
    );
    assertMatch(message, /^The leases \d+ and \d+ both held the lock/);
  });

  it("detects reads of an old state", async () => {
    const message = await failureWith(
      "query",
      (query) =>
        function (this: KvMachine, question) {
          const revision = Math.max(this.oldestRevision, this.revision - 3);
          return query.call(
            this,
            question.type === "get" ? { ...question, revision } : question,
          );
        },
    );
    assertMatch(message, /^No order of the transactions explains/);
  });
});
