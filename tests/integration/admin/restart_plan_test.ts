import { assertEquals } from "@std/assert";
import { afterEach, describe, it } from "node:test";
import { startTestCluster } from "@balsa/raft/testing";
import * as fc from "fast-check";
import { RESERVATION_MS } from "../../../src/admin/cluster/reservations.ts";
import { adminApp } from "@balsa/raft/admin";
import { KvMachine } from "@balsa/raft/machines/kv";
import {
  planRestart,
  type ReportedMember,
} from "../../../src/admin/cluster/restart_plan.ts";
import type { PlannedMember } from "../../../src/admin/schemas.ts";
import { withHosts } from "../../support/catalog/hosts.ts";
import { Journal } from "../../support/host/machines.ts";
import { assertMentions } from "../../support/messages.ts";
import { sleep, until } from "../../support/waiting.ts";
import {
  assertRefused,
  call,
  InMemoryCluster,
  TOKEN,
} from "../../support/admin/cluster.ts";

/**
 * Describes members: `V` voter, `L` leader, `l` learner, `W` witness; `-` is not
 * ready.
 */
function membersOf(text: string): ReportedMember[] {
  return text.split(" ").map((word, at) => ({
    id: at + 1,
    role: word.startsWith("l")
      ? "learner"
      : word.startsWith("W")
      ? "witness"
      : "voter",
    leader: word.startsWith("L"),
    ready: !word.endsWith("-"),
  }));
}

describe("planRestart()", () => {
  const cases: readonly (readonly [string, string, Record<number, string>])[] =
    [
      ["V L V", "allows each member of a healthy cluster, the leader last", {}],
      ["V- L V", "allows only the member that is not ready", {
        2: "member 1 is not ready",
        3: "member 1 is not ready",
      }],
      ["V- L V-", "allows no voter if two of them are not ready", {
        1: "member 3 is not ready",
        2: "members 1 and 3 are not ready",
        3: "member 1 is not ready",
      }],
      ["V V V", "allows no voter without a leader", {
        1: "no leader",
        2: "no leader",
        3: "no leader",
      }],
      ["L V l", "allows only the learner of a cluster with two voters", {
        1: "2 voters",
        2: "2 voters",
      }],
      ["L V V l-", "does not wait for learners", {}],
    ];
  for (const [members, name, reasons] of cases) {
    it(name, () => {
      const plan = planRestart(membersOf(members));
      for (const { id, reason } of plan) {
        const fact = reasons[id];
        if (fact === undefined) assertEquals(reason, null);
        else assertMentions(reason ?? "", fact);
      }
      const leader = plan.findIndex((member) => member.leader);
      assertEquals(leader, leader < 0 ? -1 : plan.length - 1);
    });
  }
});

describe("planRestart() with a witness", () => {
  const reasonsOf = (text: string, groupCount: number) => {
    const voters = membersOf(text).filter(({ role }) => role === "voter").map((
      { id },
    ) => id);
    const groups = Array.from({ length: groupCount }, (_, at) => ({
      group: at + 1,
      voters,
    }));
    return planRestart(membersOf(text), groups).map(({ reason }) => reason);
  };

  it("lets any member stop if there is only one group", () => {
    assertEquals(reasonsOf("V L W", 1), [null, null, null]);
  });

  it("lets every member stop if all groups have the witness", () => {
    const groups = [1, 2].map((group) => ({
      group,
      voters: [1, 2],
      hasWitness: true,
    }));
    const plan = planRestart(membersOf("V L W"), groups);
    assertEquals(plan.map(({ reason }) => reason), [null, null, null]);
  });

  it("lets only the witness stop if the other groups have two voters", () => {
    const [voter, witness, leader] = reasonsOf("V L W", 2);
    assertEquals(witness, null);
    for (const reason of [voter, leader]) {
      assertMentions(reason ?? "", "no witness", "2 voters");
    }
    assertEquals(reasonsOf("V L V W", 2), [null, null, null, null]);
  });
});

describe("GET /restart-plan", () => {
  const cluster = new InMemoryCluster();
  afterEach(() => cluster.stop());

  /** Waits until member 1 gives these reasons for the members 1, 2 and 3. */
  function untilPlanned(
    ...reasons: (string | null)[]
  ): Promise<PlannedMember[]> {
    return until(async () => {
      const { json } = await call(cluster.at(1).app, "GET /restart-plan");
      const plan: PlannedMember[] = json.members;
      return plan.every(({ id, reason }) => reason === reasons[id - 1]) && plan;
    }, { what: `plan ${reasons}` });
  }

  it("lets no other member stop while one is shutting down or silent", async () => {
    await cluster.start(3, { timeoutMs: 500 });
    await untilPlanned(null, null, null);
    const reason = "member 3 is not ready";
    cluster.at(3).host.drain();
    await untilPlanned(reason, reason, null);
    await cluster.at(3).host.stop();
    const plan = await untilPlanned(reason, reason, null);
    const { permanent, problem = "" } = plan.find(({ id }) => id === 3) ?? {};
    assertMentions(problem, "does not respond");
    assertEquals(permanent, false);
  });

  it("compares voters across groups by host rather than by id", async () => {
    await cluster.start(3);
    const start = (group: number, hosts: readonly number[]) => {
      const members = hosts.map((n, at) => ({
        id: at + 1,
        address: `host-${n}:1`,
      }));
      return Promise.all(hosts.map(async (n, at) => {
        const options = { group, id: at + 1, members, machine: new Journal() };
        await (await cluster.at(n).host.startGroup(options)).ready;
      }));
    };
    await start(7, [3, 1, 2]);
    await untilPlanned(null, null, null);
    // The member that is asked does not have this group.
    await start(8, [2, 3]);
    await untilPlanned(...Array(3).fill("group 8 still has voters 2, 3"));
  });

  it("warns about the last member without a `commandVersion`", async () => {
    const members = [1, 2, 3].map((id) => ({ id, address: `host-${id}:1` }));
    const started = await Promise.all(members.map(async ({ id }) => {
      const host = await cluster.startHost(id);
      const machine = new Journal();
      if (id < 3) Object.assign(machine, { commandVersion: 2 });
      const member = await host.startGroup({ group: 1, id, members, machine });
      return { app: adminApp(host, { insecure: true }), member };
    }));
    await until(() => started.every(({ member }) => member.status().ready));
    for (const { app } of started) {
      const plan: PlannedMember[] =
        (await call(app, "GET /restart-plan")).json.members;
      const noted = plan.filter(({ note }) => note?.includes("irreversible"));
      assertEquals(noted.map(({ id }) => id), [3]);
    }
  });

  it("lets at most one of several rollouts stop a member", async () => {
    await cluster.start(3);
    const second = adminApp(cluster.at(3).host, { token: TOKEN });
    const ask = async (at: number, member: number) => {
      // Several apps of a host share its reservation.
      const app = member === 3 ? second : cluster.at(at).app;
      const { json } = await call(app, "POST /restart-plan", { member });
      return json.members.find(({ id }: PlannedMember) => id === member).reason;
    };
    const id = fc.integer({ min: 1, max: 3 });
    const rollout = fc.tuple(id, id, fc.nat(2));
    const rounds = await fc.sample(
      fc.array(rollout, { minLength: 1, maxLength: 4 }),
      {
        seed: 1,
        numRuns: 20,
      },
    );
    for (const rollouts of rounds) {
      const reasons = await Promise.all(
        rollouts.map(([at, member, ms]) =>
          sleep(ms).then(() => ask(at, member))
        ),
      );
      const granted = reasons.filter((reason) => reason === null).length;
      // A refused rollout leaves nothing behind that would block the next one.
      const next = await ask(1, 2);
      assertEquals(granted + Number(next === null), 1, `${reasons}; ${next}`);
      await sleep(RESERVATION_MS);
    }
  });

  it("ends a reservation when its member restarts", async () => {
    await using group = await startTestCluster(() => new KvMachine());
    const open = { insecure: true };
    const app = adminApp(group.member(1), open);
    for (const id of [2, 3]) adminApp(group.member(id), open);
    const mayStop = async (member: number) =>
      (await call(app, "POST /restart-plan", { member })).json.members
        .some((one: PlannedMember) => one.id === member && one.reason === null);
    await until(() => mayStop(2));
    assertEquals([await mayStop(2), await mayStop(3)], [false, false]);
    adminApp(await group.restart(2), open);
    const { json } = await call(app, "GET /restart-plan");
    assertEquals(
      json.members.filter((one: PlannedMember) => one.isReserved),
      [],
    );
    await until(() => mayStop(3));
  });

  it("says that waiting does not help with two voters", async () => {
    const { app } = (await cluster.start(2)).at(1);
    const { json } = await call(app, "GET /restart-plan");
    assertEquals(json.members[0].permanent, true);
  });

  it("has no plan on a member that has not joined yet", async () => {
    const host = await cluster.startHost(1);
    await host.startGroup({
      group: 1,
      id: 4,
      join: true,
      machine: new Journal(),
    });
    const answer = await call(
      adminApp(host, { insecure: true }),
      "GET /restart-plan",
    );
    assertRefused(answer, 503, "notMember");
  });
});

it("the plan warns about the last old voter of named groups", () =>
  withHosts(3, async (hosts) => {
    const all = await hosts.startAll((id) => ({
      newMachine: (name) =>
        Object.assign(
          new KvMachine(),
          id < 3 && name !== "a" && { commandVersion: 2 },
        ),
    }));
    for (const name of ["a", "b", "c"]) await all[0].catalog.create(name);
    await sleep(1_000);
    for (
      const app of all.map(({ host }) => adminApp(host, { insecure: true }))
    ) {
      const plan: PlannedMember[] =
        (await call(app, "GET /restart-plan")).json.members;
      const noted = plan.filter(({ note }) => note !== undefined);
      assertEquals(noted.map(({ id }) => id), [3]);
      assertMentions(noted[0]?.note, 'in groups "b", "c".', "irreversible");
    }
  }));
