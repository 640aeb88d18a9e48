import { describe, it } from "node:test";
import { assert, assertEquals, assertThrows } from "@std/assert";
import {
  defineMachine,
  field,
  type Migration,
  Table,
} from "../../../../../mod.ts";
import { startTestCluster } from "../../../../../src/testing/mod.ts";
import { withVirtualTime } from "../../../../support/host/virtual_time.ts";
import {
  accepting,
  assertCode,
  hooksOf,
  Leader,
  withWallClock,
} from "../../../../support/machines/define/support.ts";
import {
  assertEachMentions,
  assertMentions,
} from "../../../../support/messages.ts";
import { present } from "../../../../support/present.ts";

type Fields = Record<string, unknown>;

interface Setup {
  readonly fields?: Fields;
  readonly version?: number;
  readonly migrations?: Record<number, Migration<{ jobs: Jobs; old: Jobs }>>;
}

type Jobs = Table<number, Fields>;

/** A release that stores any rows and fields. */
function release({ fields, ...rest }: Setup = {}) {
  const jobs: Jobs = new Table();
  return defineMachine({
    ...rest,
    state: { ...fields, jobs, old: jobs },
    commands: {
      assign: {
        input: accepting<Fields>(),
        run: (state, values) => void Object.assign(state, values),
      },
      fill: {
        input: accepting<["jobs" | "old", number]>(),
        run(state, [table, count]) {
          for (let id = 0; id < count; id++) state[table].set(id, { body: id });
        },
      },
      change: {
        input: accepting<[number, Fields]>(),
        run: ({ jobs }, [id, values]) =>
          Object.assign(present(jobs.get(id)), values),
      },
      tag: {
        input: accepting<number>(),
        run: ({ jobs }, id) =>
          (present(jobs.get(id)).tags as number[]).push(id),
      },
      later: {
        input: accepting<Fields>(),
        run: (_, values, ctx) => ctx.after(0, "change", [0, values]),
      },
    },
    queries: {
      job: ({ jobs }, id: number) => jobs.get(id),
      jobs: ({ jobs }) => [...jobs.values()],
      old: ({ old }) => [...old.values()],
      fields: ({ jobs: _jobs, old: _old, ...fields }) => fields,
    },
  });
}

/** Returns a leader of version 1 with jobs such as `{ body: 0 }`. */
function leaderWith(jobCount: number, fields: Fields = {}): Leader {
  const leader = new Leader(release({ fields }));
  leader.call("fill", ["jobs", jobCount]);
  return leader;
}

/** Neither step gives the same result if it runs twice or out of order. */
const TO_2 = {
  jobs: ({ body }: Fields, id: number) => ({ text: `${body}/${id}` }),
};
const TO_3: Migration = { jobs: ({ text }) => ({ lines: [text] }) };
const second = release({ version: 2, migrations: { 2: TO_2 } });
const third = release({ version: 3, migrations: { 2: TO_2, 3: TO_3 } });

function jobsOf3(count: number): Fields[] {
  return Array.from({ length: count }, (_, id) => ({ lines: [`${id}/${id}`] }));
}

function versionsOf({ machine }: Leader): number[] {
  return [
    hooksOf(machine).versions().stored,
    hooksOf(machine).versions().oldest,
  ];
}

describe("a release with the same version", () => {
  it("reads a new field's default, and stores it with the first command", async () => {
    const optional = (initial: number) => field(accepting(), initial);
    const leader = leaderWith(0, { a: optional(1) });
    await leader.restart(release({ fields: { a: optional(2), b: 2 } }));
    assertEquals(leader.ask("fields"), { a: 1, b: 2 });
    leader.call("assign", { a: undefined });
    await leader.restart(release({ fields: { a: optional(3), b: 3 } }));
    assertEquals(leader.ask("fields"), { a: undefined, b: 2 });
  });

  it("stores its defaults even if its first call is refused", async () => {
    const leader = new Leader(release({ fields: { a: 1 } }));
    assertCode(assertThrows(() => leader.call("other")), "unknownCommand");
    leader.call("assign", {});
    await leader.restart(release({ fields: { a: 2 } }));
    assertEquals(leader.ask("fields"), { a: 1 });
  });

  it("warns about a removed field and a removed table, and keeps their data", async () => {
    const leader = leaderWith(1, { done: 89 });
    await leader.restart(defineMachine({
      state: {},
      commands: { finish: { run: () => 1 } },
    }));
    assertEquals(leader.call("finish"), 1);
    assertEachMentions(
      leader.problems,
      ["undeclaredData", "field done", "migrate $fields"],
      ["undeclaredData", "table jobs", "{ jobs: null }", "$rename"],
    );
    await leader.restart(release({ fields: { done: 0 } }));
    assertEquals(leader.ask("fields"), { done: 89 });
    assertEquals(leader.ask("jobs"), [{ body: 0 }]);
  });

  it("preserves unknown properties when it mutates a row", async () => {
    const leader = leaderWith(1);
    leader.call("change", [0, { priority: 7 }]);
    await leader.restart(defineMachine({
      state: { jobs: new Table<number, { body: number }>() },
      commands: { bump: { run: ({ jobs }) => present(jobs.get(0)).body++ } },
    }));
    leader.call("bump");
    await leader.restart(release());
    assertEquals(leader.ask("job", 0), { body: 1, priority: 7 });
  });
});

describe("a migration of rows", () => {
  it("does not run in a new group", () => {
    const leader = new Leader(third);
    leader.call("fill", ["jobs", 1]);
    assertEquals(leader.ask("jobs"), [{ body: 0 }]);
    assertEquals([versionsOf(leader), leader.runDue()], [[3, 3], 0]);
  });

  it("runs for queries without raising the version, so a rollback stays possible", async () => {
    const leader = leaderWith(2);
    await leader.restart(third);
    assertEquals(leader.ask("jobs"), jobsOf3(2));
    assertEquals(versionsOf(leader), [1, 1]);
    await leader.restart(release());
    assertEquals(leader.call("change", [1, {}]), { body: 1 });
  });

  it("runs once for a row that a command changes", async () => {
    const leader = leaderWith(2);
    await leader.restart(second);
    leader.call("change", [0, { isDone: true }]);
    assertEquals(versionsOf(leader), [2, 1]);
    leader.runAllDue();
    assertEquals(leader.ask("jobs"), [
      { text: "0/0", isDone: true },
      { text: "1/1" },
    ]);
  });

  it("makes an older release refuse queries and commands, and fire no timer", async () => {
    const leader = leaderWith(1);
    await leader.restart(second);
    leader.call("later", {});
    await leader.restart(release());
    assertCode(assertThrows(() => leader.ask("jobs")), "outdated", 1, 2);
    assertCode(assertThrows(() => leader.call("assign", {})), "outdated");
    assertEquals(leader.runDue(), 0);
  });

  it("can be deleted once all rows are rewritten, even across tables and restarts", () =>
    withWallClock(async () => {
      const leader = leaderWith(700);
      leader.call("fill", ["old", 700]);
      const both = ({ jobs }: Migration) => ({ jobs, old: jobs });
      const migrations = { 2: both(TO_2), 3: both(TO_3) };
      let rounds = 0;
      do await leader.restart(release({ version: 3, migrations })); while (
        leader.runDue() > 0 && ++rounds < 10
      );
      assertEquals([rounds, versionsOf(leader)], [4, [3, 3]]);
      await leader.restart(release({ version: 3 }));
      assertEquals(leader.ask("jobs"), jobsOf3(700));
      assertEquals(leader.ask("old"), jobsOf3(700));
    }));

  it("converts fewer rows per step if it is slow", () =>
    withWallClock(async (clock) => {
      const leader = leaderWith(100);
      const jobs = (job: Fields) => ({ ...job, at: clock.now += 50 });
      await leader.restart(
        release({ version: 2, migrations: { 2: { jobs } } }),
      );
      for (let before = clock.now; leader.runDue() > 0; before = clock.now) {
        assert(clock.now - before <= 100);
      }
      assertEquals(versionsOf(leader), [2, 2]);
    }));

  it("restarts the rewrite if the version is raised midway", async () => {
    const leader = leaderWith(700);
    await leader.restart(second);
    leader.runDue();
    leader.runDue();
    await leader.restart(third);
    leader.runDue();
    assertEquals(versionsOf(leader), [3, 1]);
    assertEquals(leader.ask("jobs"), jobsOf3(700));
    leader.runAllDue();
    await leader.restart(release({ version: 3 }));
    assertEquals(leader.ask("jobs"), jobsOf3(700));
  });

  it("respects the entry size limit, however much the rows grow", async () => {
    const leader = leaderWith(40);
    const textOf = (id: number) => "x".repeat(id % 7 === 0 ? 9_000 : 1_000);
    const jobs = ({ body: _ }: Fields, id: number) => ({ text: textOf(id) });
    await leader.restart(release({ version: 2, migrations: { 2: { jobs } } }));
    leader.maxBytes = 10_000;
    leader.runAllDue();
    await leader.restart(release({ version: 2 }));
    assertEquals(leader.ask("job", 35), { text: textOf(35) });
  });

  it("gives each row its own copy of a constant", async () => {
    const leader = leaderWith(2);
    const defaults = { tags: [] };
    const jobs = (job: Fields) => ({ ...defaults, ...job });
    await leader.restart(release({ version: 2, migrations: { 2: { jobs } } }));
    leader.call("tag", 0);
    assertEquals(leader.ask("job", 1), { tags: [], body: 1 });
  });

  it("runs before a timer from the previous release fires", async () => {
    const leader = leaderWith(1);
    leader.call("later", { isDone: true });
    await leader.restart(second);
    leader.runAllDue();
    assertEquals(leader.ask("job", 0), { text: "0/0", isDone: true });
  });

  it("drops a table if it is null, which frees the table's name", async () => {
    const leader = leaderWith(3);
    const migrations = { 2: TO_2, 3: { jobs: null } };
    await leader.restart(release({ version: 3, migrations }));
    assertEquals(leader.ask("jobs"), []);
    leader.call("fill", ["jobs", 1]);
    assertEquals(leader.ask("jobs"), [{ body: 0 }]);
    assertEquals(versionsOf(leader), [3, 3]);
  });
});

describe("a release that cannot migrate the state", () => {
  it("is not ready, says why, and leaves the leadership to the others", () =>
    withVirtualTime(async () => {
      const broken = { 3: { $fields: () => [] } };
      for (
        const setup of [{ version: 3 }, { version: 3, migrations: broken }]
      ) {
        const cluster = await startTestCluster(second);
        try {
          await cluster.member(2).commands.fill(["jobs", 1]);
          const member = await cluster.restart(1, release(setup));
          const { reasons, serving } = member.explain();
          assertEquals([member.status().ready, serving], [false, false]);
          assertMentions(reasons.join(), "cannot use the state", "version 3");
          await cluster.member(2).transferLeadership(1);
          await cluster.member(2).commands.fill(["jobs", 2]);
          assertEquals((await cluster.restart(1, second)).status().ready, true);
        } finally {
          await cluster.stop();
        }
      }
    }));

  it("transfers leadership even if it has the group's version", () =>
    withVirtualTime(async () => {
      const cluster = await startTestCluster(release());
      const hasSwitched = () =>
        [1, 2, 3].some((id) =>
          cluster.member(id).status().versions?.stored === 2
        );
      const jobs = (job: Fields) => hasSwitched() ? undefined : job;
      const failing = { 2: { jobs } };
      try {
        await cluster.member(2).commands.fill(["jobs", 2]);
        // The rewrite fails, so the group keeps a row of version 1.
        const stuck = release({ version: 2, migrations: failing });
        for (const id of [1, 2, 3]) await cluster.restart(id, stuck);
        await cluster.member(2).commands.assign({});
        const member = await cluster.restart(1, release({ version: 2 }));
        assertMentions(
          member.status().versions?.problem ?? "",
          "migrations[2]",
        );
        await cluster.member(2).transferLeadership(1);
        await cluster.member(2).commands.assign({});
      } finally {
        await cluster.stop();
      }
    }));
});

describe("a migration of fields", () => {
  it("renames and deletes fields over several versions, before and after the upgrade", async () => {
    const leader = leaderWith(0, { done: 89, gone: 1 });
    await leader.restart(release({
      fields: { total: 0, fresh: "default" },
      version: 3,
      migrations: {
        2: { $fields: ({ done, never = 1 }) => ({ sum: done + never }) },
        3: { $fields: ({ sum, ...rest }) => ({ ...rest, total: 2 * sum }) },
      },
    }));
    assertEquals(leader.ask("fields"), { total: 180, fresh: "default" });
    leader.runAllDue();
    assertEquals(leader.ask("fields"), { total: 180, fresh: "default" });
    assertEquals([versionsOf(leader), leader.problems], [[3, 3], []]);
  });

  it("is refused if it would lose or invent a field", async () => {
    const mistakes: [NonNullable<Migration["$fields"]>, string][] = [
      [({ done }) => ({ total: done }), "did not return kept"],
      [({ don, ...rest }) => ({ ...rest, total: don }), "undefined for total"],
      [({ fee, ...rest }) => ({ ...rest, total: 2 * fee }), "NaN for total"],
      [({ done, ...rest }) => ({ ...rest, totl: done }), "totl, which is not"],
    ];
    for (const [$fields, fact] of mistakes) {
      const leader = leaderWith(0, { done: 89, kept: 1 });
      const fields = { total: 0, kept: 0 };
      const migrations = { 2: { $fields } };
      await leader.restart(release({ fields, version: 2, migrations }));
      assertMentions(leader.check() ?? "", fact);
      const error = assertThrows(() => leader.call("assign", {}));
      assertCode(error, "machineFailed", fact);
      assertEquals(versionsOf(leader), [1, 1]);
    }
  });

  it("receives the previous release's fields, even if no command has run", async () => {
    const leader = leaderWith(0);
    await leader.restart(release({ fields: { fee: 5 } }));
    leader.runAllDue();
    await leader.restart(release({
      fields: { cents: 0 },
      version: 2,
      migrations: { 2: { $fields: ({ fee }) => ({ cents: 100 * fee }) } },
    }));
    assertEquals(leader.ask("fields"), { cents: 500 });
  });

  it("keeps a field that a command has set to undefined", async () => {
    const fields = { owner: field(accepting(), "root") };
    const leader = leaderWith(0, fields);
    leader.call("assign", { owner: undefined });
    const migrations = { 2: { $fields: (old: Fields) => old } };
    await leader.restart(release({ fields, version: 2, migrations }));
    leader.runAllDue();
    assertEquals(leader.ask("fields"), { owner: undefined });
  });

  it("reflects an old leader's writes until the upgrade", () => {
    const leader = leaderWith(0, { done: 1 });
    const upgraded = new Leader(release({
      fields: { total: 0 },
      version: 2,
      migrations: { 2: { $fields: ({ done }) => ({ total: done }) } },
    }));
    for (const done of [2, 3]) {
      leader.call("assign", { done });
      upgraded.log.push(...leader.log.slice(upgraded.log.length));
      upgraded.apply();
      assertEquals(upgraded.ask("fields"), { total: done });
    }
  });

  it("moves a field into a table, and applies only later migrations to those rows", async () => {
    const leader = leaderWith(1, { queue: ["1/1"] });
    await leader.restart(release({
      version: 3,
      migrations: {
        2: {
          ...TO_2,
          $fields({ queue: [text] }, { jobs }) {
            jobs.set(jobs.size, { text });
            return {};
          },
        },
        3: TO_3,
      },
    }));
    leader.runAllDue();
    assertEquals(leader.ask("jobs"), jobsOf3(2));
  });
});

describe("a migration that fails", () => {
  const fail = () => {
    throw new Error("Oops");
  };
  const broken: Record<string, [Setup, string]> = {
    "is missing": [{ version: 3, migrations: { 3: TO_3 } }, "migrations[2]"],
    "throws for the fields": [
      { version: 2, migrations: { 2: { $fields: fail } } },
      "Oops",
    ],
    "returns no fields": [
      { version: 2, migrations: { 2: { $fields: () => undefined as never } } },
      "$fields returned undefined",
    ],
  };
  for (const [name, [setup, fact]] of Object.entries(broken)) {
    it(`refuses all calls and changes nothing if it ${name}`, () =>
      withWallClock(async (clock) => {
        const leader = leaderWith(1);
        leader.call("later", {});
        const checksum = leader.machine.checksum();
        await leader.restart(release(setup));
        for (
          const call of [
            () => leader.runDue(),
            () => leader.ask("jobs"),
            () => leader.call("assign", {}),
          ]
        ) assertCode(assertThrows(call), "machineFailed", fact);
        assertEachMentions(leader.problems, ["migrationFailed", fact]);
        assertEquals(leader.machine.checksum(), checksum);
        assertEquals(leader.runDue(), 0);
        clock.now += 60_000;
        assertThrows(() => leader.runDue());
      }));
  }

  it("makes a follower unready once the table has rows", () =>
    withVirtualTime(async () => {
      const cluster = await startTestCluster(release());
      try {
        const leader = await cluster.leader();
        await leader.commands.assign({});
        const follower = await cluster.restart(
          leader.id % 3 + 1,
          release({ version: 2, migrations: { 2: { jobs: fail } } }),
        );
        assertEquals(await follower.queries.jobs(), []);
        await follower.commands.fill(["jobs", 3]);
        const { ready, versions } = follower.status();
        assertEquals([ready, versions?.stored], [false, 1]);
        assertMentions(present(versions?.problem), "state.jobs[0]", "Oops");
      } finally {
        await cluster.stop();
      }
    }));

  const badRows = { "throws": fail, "returns nothing": () => {} };
  for (const [name, bad] of Object.entries(badRows)) {
    it(`names the offending row if it ${name} after the switch, and completes under a fixed release`, async () => {
      const leader = leaderWith(3);
      const jobs = (job: Fields, id: number) =>
        id === 1 ? bad() : TO_2.jobs?.(job, id);
      const migrations = { 2: { jobs } };
      await leader.restart(release({ version: 2, migrations }));
      const error = assertThrows(() => leader.runAllDue());
      assertCode(error, "machineFailed", "state.jobs[1]");
      assertEachMentions(leader.problems, ["migrationFailed", "state.jobs[1]"]);
      assertEquals([versionsOf(leader), leader.runDue()], [[2, 1], 0]);
      assertEquals(leader.call("change", [2, {}]), { text: "2/2" });
      const refusal = assertThrows(() => leader.call("change", [1, {}]));
      assertCode(refusal, "TypeError", "state.jobs[1]");
      await leader.restart(third);
      leader.runAllDue();
      assertEquals(leader.ask("jobs"), jobsOf3(3));
    });
  }

  it("makes only the rewrite wait for other groups, and not the upgrade", async () => {
    const leader = leaderWith(1);
    await leader.restart(second);
    const due = () => leader.machine.dueCommands(0);
    assert(!due()?.isRewriting);
    leader.runDue();
    assert(due()?.isRewriting);
    leader.runAllDue();
    assert(!due()?.isRewriting);
  });

  it("is reported as missing if it was deleted before the rewrite finished", async () => {
    const leader = leaderWith(1);
    await leader.restart(second);
    leader.call("later", {});
    await leader.restart(release({ version: 2 }));
    const error = assertThrows(() => leader.ask("jobs"));
    assertCode(error, "machineFailed", "migrations[2]");
    const due = leader.machine.dueCommands(0)?.commands;
    assert(due?.every(({ name }) => name === "$migrate"));
  });
});
