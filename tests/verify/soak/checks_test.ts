/** Tests that the checks of a soak run can fail. */
import { describe, it } from "node:test";
import { assertEquals, assertMatch } from "@std/assert";
import { Ledger } from "./ledger.ts";
import { compareQuarters } from "./resources.ts";

const JOB = {
  id: 1,
  body: "a",
  attempts: 1,
  maxAttempts: 3,
  status: "claimed",
} as const;
const NONE = { ready: 0, claimed: 0, done: 0, dead: 0 };

function finishOneJob(): Ledger {
  const ledger = new Ledger();
  ledger.adds.set("a", 1);
  ledger.claims.push(JOB);
  ledger.acks.push({ id: 1, outcome: "ok" });
  for (const type of ["added", "claimed", "done"]) {
    ledger.events.push({ id: 1, type });
  }
  return ledger;
}

function repeatClaim(ledger: Ledger): Ledger {
  const events = ["claimed", "expired"].map((type) => ({ id: 1, type }));
  ledger.events.splice(1, 0, ...events);
  return ledger;
}

describe("the checks of a soak run", () => {
  it("find lost and repeated jobs and events", () => {
    const cases: [RegExp, (ledger: Ledger) => unknown][] = [
      [/^$/, ({ adds }) => adds.set("b", "unknown").set("c", "refused")],
      [/lost/, ({ adds }) => adds.set("b", 2)],
      [/refused/, ({ adds }) => adds.set("a", "refused")],
      [/added twice/, ({ claims }) => claims.push({ ...JOB, id: 2 })],
      [/two workers/, ({ claims }) => claims.push(JOB)],
      [/ended twice/, ({ acks }) => acks.push(...acks)],
      [/lost/, ({ acks }) => acks.pop()],
      [/events/, ({ events }) => events.shift()],
      [/no worker/, repeatClaim],
      [/^$/, (ledger) => repeatClaim(ledger).unknownClaims++],
    ];
    const end = { stats: { ...NONE, done: 1 }, dead: [] };
    for (const [expected, change] of cases) {
      const ledger = finishOneJob();
      change(ledger);
      const found = [...ledger.checkJobs(end), ...ledger.checkFeed(end)];
      assertMatch(found.join(), expected);
    }
  });

  it("find a backup that is stale or is missing a job", () => {
    const [ledger, stats] = [finishOneJob(), { ...NONE, ready: 1 }];
    assertEquals([...ledger.checkBackup(stats, [JOB], 1)], []);
    assertMatch([...ledger.checkBackup(stats, [], 1)].join(), /missing/);
    assertMatch([...ledger.checkBackup(stats, [JOB], 3)].join(), /recent/);
  });

  it("tell a leak from a plateau and a sawtooth", () => {
    const samples = Array.from({ length: 277 }, (_, at) => ({
      heapKiB: 30 * at,
      rssKiB: 1_000 * Math.min(at, 130),
      files: Math.floor(at / 15),
      diskKiB: 256 * (at % 7),
    }));
    const verdicts = compareQuarters(samples).map(({ isLevel }) => isLevel);
    assertEquals(verdicts, [false, true, false, true]);
  });
});
