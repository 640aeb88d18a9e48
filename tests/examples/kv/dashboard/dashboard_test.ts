/** Tests the page of the dashboard, its stream, and what it says. */
import { assert, assertEquals, assertMatch } from "@std/assert";
import type { GroupEvent } from "@balsa/raft";
import { createHash } from "node:crypto";
import { after, before, describe, it } from "node:test";
import { gunzipSync } from "node:zlib";
import { KvApp, type KvGroup } from "../../../../examples/kv/server/app.ts";
import {
  type Report,
  Reporter,
  type Slot,
  SLOT_MS,
  SLOTS,
} from "../../../../examples/kv/dashboard/report.ts";
import {
  describeCluster,
  mergeEvents,
  type Reports,
  sumTraffic,
} from "../../../../examples/kv/dashboard/view.ts";
import { EventReader } from "../support/event_reader.ts";
import { assertError, Trio } from "../support/trio.ts";
import { sleep } from "../../../support/waiting.ts";
import {
  assertEachMentions,
  assertMentions,
  type Fact,
} from "../../../support/messages.ts";

/** Returns the report of member 1 in a cluster of three, which it leads. */
function leading(changes: Partial<Report> = {}): Report {
  return {
    format: 3,
    ...{ id: 1, role: "leader", term: 4, leader: 1, serving: true },
    ...{ commitIndex: 20, lastIndex: 20, snapshotBytes: 0, at: 0 },
    ...{ reasons: [], transfers: [], events: [], stopped: null, unready: null },
    ...{ reads: [], writes: [], snapshotProblem: null },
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
    version: null,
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

describe("the verdict of the dashboard", () => {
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
      "a member whose snapshots fail",
      [
        leading(),
        following(2, { snapshotProblem: "no space left on device" }),
        following(3),
      ],
      [WORKS, "member 2", "snapshots"],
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
      ["member 4", "--join", "remove"],
    ],
    [
      "a new member that knows no cluster yet",
      [following(4, { leader: null, serving: false, members: [] })],
      [4, "not joined"],
      ["member 4", "--join", "Wait"],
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
      "a follower whose HTTP requests to the others fail",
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
    const reasons = ["880 log entries wait until a quorum has stored them"];
    const judge = (own: Slot, other: Slot, changes: Partial<Report> = {}) => {
      const slots = (
        slot: Slot,
      ) => [...Array(SLOTS - 2).fill(null), slot, null];
      const leader = leading({ reasons, writes: slots(own) });
      const follower = following(2, { writes: slots(other), ...changes });
      const reports = fresh(leader, follower, following(3));
      return describeCluster(reports, leader).verdict;
    };
    const verdict = judge(failed, failed);
    assertMatch(verdict.title, FAILS);
    assertEquals([verdict.health, verdict.reasons], ["bad", reasons]);
    assertEquals(judge(failed, worked).health, "good");
    // Writes through a member without a leader fail. Writes through the other
    // members succeed.
    assertMentions(
      judge(none, failed, { leader: null }).title,
      WORKS,
      3,
      "running",
    );
  });

  it("names a group without a leader", () => {
    const own = leading();
    const groups = [
      { group: 1, leader: 1, isFull: false },
      { group: 7, leader: null, isFull: false },
    ];
    const { verdict } = describeCluster(fresh(own), own, groups);
    assertMentions(verdict.title, WORKS, "group 7", "no leader");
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

describe("the dashboard", () => {
  let trio: Trio;
  before(async () => {
    trio = await Trio.start({ timeoutMs: 10_000 });
  });
  after(() => trio.stop());

  /** Starts another HTTP interface for the first member. */
  function appWith(
    options: Partial<ConstructorParameters<typeof KvApp>[0]>,
    group = trio.members[0]?.group,
  ): KvApp {
    const [first] = trio.members;
    assert(first !== undefined && group !== undefined);
    const app = new KvApp({ timeoutMs: 10_000, ...options });
    app.attach(group, first.machine);
    return app;
  }

  async function open(app: KvApp, authorization = ""): Promise<EventReader> {
    const url = "http://127.0.0.1/dashboard/stream";
    const request = new Request(url, { headers: { authorization } });
    return new EventReader(await app.fetch(request));
  }

  /** Returns the lines of a member whose group reports these events. */
  async function linesOf(events: readonly GroupEvent[]): Promise<string[]> {
    const group = trio.members[0]?.group;
    assert(group !== undefined);
    const source = async function* () {
      yield* events;
    };
    const fake: KvGroup = new Proxy(group, {
      get(target, name) {
        if (name === "events") return source;
        const value: unknown = Reflect.get(target, name, target);
        return typeof value === "function" ? value.bind(target) : value;
      },
    });
    const reporter = new Reporter();
    await reporter.follow(fake);
    return reporter.report(fake, []).events.map(({ text }) => text);
  }

  it("reports each outage of a member", async () => {
    const peer = { type: "peer", id: 2 } as const;
    const connected = { ...peer, state: "connected", reason: null } as const;
    const lost = { ...peer, state: "unreachable", reason: "timeout" } as const;
    const lines = await linesOf([connected, lost, lost, connected, lost]);
    const problem = [/^Problem/, "member 2", "timeout"];
    assertEachMentions(lines, ["started"], problem, problem);
  });

  it("reports only the first of several failed snapshots", async () => {
    const failed = (index: number): GroupEvent => {
      const reason = `cannot write /data/${index}.snapshot`;
      return { type: "snapshotProblem", index, code: "snapshotFailed", reason };
    };
    const taken = {
      type: "snapshot",
      index: 7,
      term: 1,
      kind: "taken",
    } as const;
    const lines = await linesOf([failed(5), failed(6), taken, failed(8)]);
    // The paths of the server are not shown.
    assertEachMentions(lines, ["started"], [/^Problem/, " 5.snapshot"], [
      "taken",
      7,
    ], [/^Problem/, " 8.snapshot"]);
  });

  it("is one page that allows only its own script, style and server", async () => {
    const { headers, text } = await trio.call("/");
    assertEquals(headers.get("content-type"), "text/html; charset=utf-8");
    const policy = headers.get("content-security-policy") ?? "";
    assertMatch(policy, /^default-src 'none'; /);
    for (const name of ["script", "style"]) {
      const [, content = ""] =
        new RegExp(`<${name}[^>]*>(.+)</${name}>`, "s").exec(text) ?? [];
      const digest = createHash("sha256").update(content).digest("base64");
      assert(policy.includes(`; ${name}-src 'sha256-${digest}';`), name);
    }
    assertEquals(text.match(/(?:src|href)="(?!#|data:,")/g), null);
    const gzip = { headers: { "accept-encoding": "gzip, br" } };
    const compressed = await trio.call("/", gzip);
    assertEquals(compressed.headers.get("content-encoding"), "gzip");
    assertEquals(gunzipSync(compressed.bytes).toString(), text);
  });

  it("sends the state and the events, and then the state each second", async () => {
    const [first] = trio.members;
    assert(first !== undefined);
    const reader = await open(first.app);
    const [state, events, next] = [
      await reader.next(),
      await reader.next(),
      await reader.next(),
    ];
    await reader.cancel();
    assertEquals([state?.type, next?.type], ["state", "state"]);
    assert(events?.type === "events" && Array.isArray(events.data));
    assertMatch(JSON.stringify(events.data), /is the leader of term/);
    assertMatch(JSON.stringify(state?.data), /"title":"Writes /);
  });

  it("computes the state once for all pages, and only while one is open", async () => {
    const group = trio.members[0]?.group;
    assert(group !== undefined);
    let count = 0;
    const counted: KvGroup = new Proxy(group, {
      get(target, name) {
        if (name === "explain") count += 1;
        const value: unknown = Reflect.get(target, name, target);
        return typeof value === "function" ? value.bind(target) : value;
      },
    });
    const app = appWith({}, counted);
    const readers = await Promise.all([1, 2, 3, 4, 5].map(() => open(app)));
    for (let update = 1; update <= 3; update++) {
      for (const reader of readers) {
        // The second event of each page contains the events.
        if (update === 2) await reader.next();
        await reader.next();
      }
    }
    assert(count <= 4, `${count} computations for 3 updates`);
    for (const reader of readers) await reader.cancel();
    await sleep(1_100);
    const last = count;
    await sleep(2_200);
    assertEquals(count, last);
    app.close();
  });

  it("needs the token of a client for the state, but not for the page", async () => {
    let tokens = ["token-of-clients"];
    const app = appWith({ tokens: { client: () => tokens } });
    const page = await app.fetch(new Request("http://127.0.0.1/"));
    assertEquals(page.status, 200);
    await page.body?.cancel();
    const url = "http://127.0.0.1/dashboard/stream";
    const refused = await app.fetch(new Request(url));
    assertEquals(refused.status, 401);
    await refused.body?.cancel();
    const reader = await open(app, "Bearer token-of-clients");
    assertEquals((await reader.next())?.type, "state");
    // The stream ends when the token is not valid any more.
    tokens = ["another-token"];
    while (await reader.next() !== undefined);
    app.close();
  });

  it("refuses to show the state to a page of another server", async () => {
    const headers = { "sec-fetch-site": "cross-site" };
    const answer = await trio.call("/dashboard/stream", { headers });
    assertError(answer, 403, "foreignPage");
    assertEquals((await trio.call("/", { headers })).status, 200);
  });

  it("ends all streams when the server begins to close", async () => {
    const app = appWith({});
    const reader = await open(app);
    await reader.next();
    app.endWatches();
    while (await reader.next() !== undefined);
    app.close();
  });

  it("counts requests for keys, but not those of operators", async () => {
    const counts = async () => {
      const { text } = await trio.call("/dashboard/report");
      const { reads, writes }: Report = JSON.parse(text);
      return [reads, writes].map((slots) =>
        slots.reduce((sum, slot) => sum + (slot?.count ?? 0), 0)
      );
    };
    const paths = ["/status", "/healthz", "/kvs"];
    paths.push("/kv/a", "/kv?prefix=a", "/groups/1/kv/a");
    for (const path of paths) await trio.call(path);
    for (const path of ["/batch?consistency=stale", "/batch", "/leader"]) {
      await trio.call(path, { method: "POST", body: "{}" });
    }
    await trio.put("/kv/a", "x");
    // The report contains only time slots that are over.
    let found = [0, 0];
    while ((found[1] ?? 0) < 2) {
      await sleep(50);
      found = await counts();
    }
    assertEquals(found, [4, 2]);
  });
});
