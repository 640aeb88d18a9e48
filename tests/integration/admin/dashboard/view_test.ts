/** Tests what the dashboard says about a cluster. */
import { assert, assertEquals, assertMatch } from "@std/assert";
import { describe, it } from "node:test";
import type { Report } from "../../../../src/admin/dashboard/report.ts";
import {
  type Slot,
  SLOT_MS,
  SLOTS,
} from "../../../../src/admin/dashboard/traffic.ts";
import {
  describeCluster,
  mergeEvents,
  type Reports,
  sumTraffic,
} from "../../../../src/admin/dashboard/view.ts";
import { assertMentions, type Fact } from "../../../support/messages.ts";

/** Returns the report of member 1 in a cluster of three, which it leads. */
function leading(changes: Partial<Report> = {}): Report {
  return {
    ...{ id: 1, role: "leader", term: 4, leader: 1, serving: true },
    ...{ commitIndex: 20, lastIndex: 20, snapshotBytes: 0, at: 0 },
    ...{ stateBytes: null, maxStateBytes: null },
    ...{ reasons: [], transfers: [], events: [], stopped: null, unready: null },
    ...{ reads: [], writes: [], problems: [] },
    members: [member(1), member(2), member(3)],
    ...changes,
  };
}

function member(
  id: number,
  changes: Partial<Report["members"][number]> = {},
): Report["members"][number] {
  return {
    id,
    address: `10.0.0.${id}:9001`,
    clientAddress: `10.0.0.${id}:8001`,
    role: "voter",
    matchIndex: 20,
    state: "replicate",
    lastContactMs: 50,
    lostLog: false,
    lagging: false,
    ...changes,
  };
}

/** Returns the report of a member that does not lead. */
function following(id: number, changes: Partial<Report> = {}): Report {
  const unknown = { matchIndex: null, state: null };
  const members = [1, 2, 3].map((id) => member(id, unknown));
  return leading({ id, role: "follower", members, ...changes });
}

/** Returns reports that have just arrived. */
function fresh(...reports: readonly Report[]): Reports {
  return new Map(reports.map((one) => [one.id, { ...one, ageMs: 0 }]));
}

const lagging = { lagging: true };
const silent = { lastContactMs: 9_000 };

const WORKS = /^Writes work/;
const FAILS = /^Writes (?:do not work|fail)/;

describe("the dashboard's health summary", () => {
  /** A situation, the reports, and the facts in the title and in the advice. */
  type Case = [string, Report[], title: Fact[], advice: Fact[]];
  const cases: readonly Case[] = [
    [
      "a healthy cluster",
      [following(2), leading(), following(3)],
      [WORKS, 3, "running"],
      [/^Nothing/],
    ],
    [
      "a running learner, which may have been meant to vote",
      [leading({ members: [member(1), member(2, { role: "learner" })] })],
      [WORKS, 2, "running"],
      [/^Member 2 is a learner/, "promote"],
    ],
    [
      "a leader whose release cannot use the state",
      [leading({ isIncompatible: true, serving: false })],
      ["may fail", "stored data"],
      ["release on member 1"],
    ],
    [
      "a member that is down",
      [
        leading({ members: [member(1), member(2), member(3, silent)] }),
        following(2),
      ],
      [WORKS, "member 3", "down"],
      ["Restart member 3", "one more"],
    ],
    [
      "a member that hears from no other one",
      [following(2, {
        leader: null,
        serving: false,
        members: [member(1, silent), member(2), member(3, silent)],
      })],
      [FAILS, "here", /member 2 .*reach .*1 and 3/],
      ["another member", "restart"],
    ],
    [
      "a member that hears from no other one, while one of them names a leader",
      [
        following(2, {
          leader: null,
          serving: false,
          members: [member(1, silent), member(2), member(3, silent)],
        }),
        following(3),
      ],
      [FAILS, "here", /member 2 .*reach .*1 and 3/],
      ["another member"],
    ],
    [
      "a lost quorum",
      [
        following(2, {
          leader: null,
          serving: false,
          members: [member(1, silent), member(2), member(3, silent)],
        }),
        following(3, { leader: null, stopped: "the disk is full" }),
      ],
      [FAILS, /3 \D*down/, /1 \D*unreachable/],
      ["Member 3 stopped", "Restart member 1", "2 of 3"],
    ],
    ...[1, 3].map((id): Case => {
      const state = { leader: null, serving: false };
      const members = [1, 2, 3].map((other) =>
        member(other, {
          role: other === 3 ? "learner" : "voter",
          ...(other === id ? {} : silent),
        })
      );
      return [
        `a lost quorum of two voters, seen by member ${id}, while a learner runs`,
        [following(id, { ...state, members }), following(4 - id, state)],
        [FAILS, "member 2", "unreachable"],
        ["Restart member 2", "2 of 2"],
      ];
    }),
    [
      "an election",
      [
        following(2, { leader: null, serving: false }),
        following(3, { leader: null, serving: false }),
        following(1, { leader: null, serving: false }),
      ],
      [/^Writes wait/, "leader"],
      [/^Wait/],
    ],
    [
      "a member that responds but is cut off from the leader",
      [
        following(3, { leader: null, serving: false }),
        leading({ members: [member(1), member(2), member(3, silent)] }),
        following(2),
      ],
      [WORKS, "member 3", "cut off"],
      ["network", "member 3"],
    ],
    [
      "members that respond, but not to each other",
      [
        following(2, {
          leader: null,
          serving: false,
          members: [member(1, silent), member(2), member(3, silent)],
        }),
        following(1, { leader: null, serving: false }),
        following(3, { leader: null, serving: false }),
      ],
      [FAILS, "1 and 3", "cut off"],
      ["network", "1 and 3"],
    ],
    [
      "a member that has stopped because of an error",
      [leading(), following(2), following(3, { stopped: "the disk is full" })],
      [WORKS, "member 3", "down"],
      ["Member 3", /the disk is full.*Restart/],
    ],
    [
      "a member with a problem",
      [
        leading(),
        following(2, { problems: ["no space left on device"] }),
        following(3),
      ],
      [WORKS, "1 problem"],
      ["member 2", "no space left on device"],
    ],
    [
      "a member that has lost its log",
      [
        leading({
          members: [member(1), member(2, { lostLog: true }), member(3)],
        }),
        following(2),
        following(3),
      ],
      [WORKS, "member 2", "data"],
      ["Replace member 2"],
    ],
    [
      "a member that has stopped because it has lost its log",
      [
        leading({
          members: [
            ...[member(1), member(3)],
            member(2, { lostLog: true, ...silent }),
          ],
        }),
        following(3),
      ],
      [WORKS, "member 2", "data"],
      ["Replace member 2"],
    ],
    [
      "a new member that nobody has started",
      [leading({
        members: [
          ...[member(1), member(2), member(3)],
          member(4, { role: "staging", lastContactMs: null }),
        ],
      })],
      [WORKS, "member 4", "not started"],
      ["Start member 4", "remove"],
    ],
    [
      "a new member that knows no cluster yet",
      [following(4, { leader: null, serving: false, members: [] })],
      [4, "not joined"],
      ["member 4", "add", "Wait"],
    ],
    [
      "a new member that receives a snapshot",
      [leading({
        members: [
          ...[member(1), member(2), member(3)],
          member(4, { role: "staging", matchIndex: 0, state: "snapshot" }),
        ],
      })],
      [WORKS, "member 4", "catching up"],
      ["Do not stop", "member 4"],
    ],
    [
      "a follower whose requests to the others fail",
      [following(2, { members: [member(1), member(2), member(3, silent)] })],
      [WORKS, "member 3", "unknown"],
      [/page of member 1/, "member 3"],
    ],
    [
      "a follower that is not ready, without the report of the leader",
      [following(2, { serving: false, unready: { group: 1, reasons: [] } })],
      [WORKS, "member 2", "not ready"],
      ["Do not stop", "member 2"],
    ],
    [
      "a follower that is not ready in another group",
      [leading(), following(2, { unready: { group: 7, reasons: ["why"] } })],
      [WORKS, "member 2", "not ready"],
      ["Member 2", "group 7", "why"],
    ],
    [
      "a follower that is not ready in a named group",
      [
        leading(),
        following(2, { unready: { group: 7, name: "shop", reasons: ["why"] } }),
      ],
      [WORKS, "member 2", "not ready"],
      ["Member 2", "group shop", "why"],
    ],
    [
      "a follower that stores nothing, without its own report",
      [leading({ members: [member(1), member(2), member(3, lagging)] })],
      [WORKS, "member 3", "not ready"],
      ["disk", "load", "member 3"],
    ],
    [
      "two followers that store nothing",
      [leading({
        lastIndex: 21,
        members: [member(1), member(2, lagging), member(3, lagging)],
      })],
      [FAILS, "2 and 3", "not ready"],
      ["disks"],
    ],
    [
      "a leader of an earlier term that responds too",
      [
        following(2, { term: 5, leader: 3 }),
        leading({ serving: false }),
        leading({ id: 3, term: 5, leader: 3 }),
      ],
      [WORKS, 3, "running"],
      [/^Nothing/],
    ],
  ];
  for (const [what, [own, ...others], title, advice] of cases) {
    it(`describes ${what}`, () => {
      assert(own !== undefined);
      const { verdict } = describeCluster(fresh(own, ...others), own);
      assertMentions(verdict.title, ...title);
      assertMentions(verdict.advice.join(" "), ...advice);
    });
  }

  it("links to members that may know more about the cluster", () => {
    const members = [member(1), member(2), member(3, silent)];
    const follower = following(2, { members });
    const { verdict } = describeCluster(fresh(follower), follower);
    assertEquals([verdict.health, verdict.pages], ["warning", [1]]);
    const alone = following(2, {
      leader: null,
      members: [1, 2, 3].map((id) =>
        member(id, { clientAddress: null, lastContactMs: 9_000 })
      ),
    });
    const reports: Reports = new Map([
      [1, { ...leading(), ageMs: 9_000 }],
      ...fresh(alone),
    ]);
    const cut = describeCluster(reports, alone);
    assertEquals(cut.verdict.pages, [1, 3]);
    const text = JSON.stringify(cut.members);
    for (const id of [1, 2, 3]) {
      assert(text.includes(`"clientAddress":"10.0.0.${id}:8001"`), text);
    }
  });

  it("says that writes fail if all recent writes have failed", () => {
    const failed = { count: 0, totalMs: 0, failed: 3 };
    const worked = { count: 1, totalMs: 5, failed: 0 };
    const none = { count: 0, totalMs: 0, failed: 0 };
    const reasons = ["880 log entries are waiting to be stored by a quorum"];
    const evaluate = (
      own: Slot,
      other: Slot,
      changes: Partial<Report> = {},
    ) => {
      const slots = (
        slot: Slot,
      ) => [...Array(SLOTS - 2).fill(null), slot, null];
      const leader = leading({ reasons, writes: slots(own) });
      const follower = following(2, { writes: slots(other), ...changes });
      const reports = fresh(leader, follower, following(3));
      return describeCluster(reports, leader).verdict;
    };
    const verdict = evaluate(failed, failed);
    assertMatch(verdict.title, FAILS);
    assertEquals([verdict.health, verdict.reasons], ["bad", reasons]);
    assertEquals(evaluate(failed, worked).health, "good");
    // Writes through a member without a leader fail. Writes through the other
    // members succeed.
    assertMentions(
      evaluate(none, failed, { leader: null }).title,
      WORKS,
      3,
      "running",
    );
  });

  it("names a group without a leader", () => {
    const own = leading();
    const groups = [
      { group: 1, leader: 1 },
      { group: 7, name: "shop", leader: null },
    ];
    const { verdict } = describeCluster(fresh(own), own, groups);
    assertMentions(verdict.title, WORKS, "group shop", "no leader");
    assertEquals(verdict.health, "warning");
  });
});

describe("the data of the dashboard", () => {
  it("adds up the requests of all members, including a member that is down", () => {
    const slot = { count: 4, totalMs: 20, failed: 2 };
    const slots = [...Array(SLOTS - 1).fill(null), slot];
    const reports: Reports = new Map([
      [1, { ...leading({ writes: slots }), ageMs: 0 }],
      [2, { ...following(2, { writes: slots }), ageMs: 0 }],
      [3, { ...following(3, { writes: slots }), ageMs: 2 * SLOT_MS + 1 }],
    ]);
    const { failed, ms, rate } = sumTraffic(reports, "writes");
    assertEquals(rate.length, SLOTS);
    assertEquals(rate.slice(-4), [0, 2, 0, 4]);
    assertEquals(ms.slice(-4), [null, 5, null, 5]);
    assertEquals(failed, 2);
  });

  it("shows an event only once if several members report it", () => {
    const event = (id: number, at: number, text: string) => ({
      ...{ id, at, text },
    });
    const reports = fresh(
      leading({ events: [event(1, 10, "new leader"), event(1, 40, "later")] }),
      following(2, { events: [event(2, 20, "new leader")] }),
    );
    const texts = mergeEvents(reports).map(({ at, text }) => `${at} ${text}`);
    assertEquals(texts, ["40 later", "10 new leader"]);
  });
});
