/** Tests the page of the dashboard and its stream. */
import { assert, assertEquals, assertMatch, assertRejects } from "@std/assert";
import { createHash } from "node:crypto";
import { after, before, describe, it, mock } from "node:test";
import { gunzipSync } from "node:zlib";
import type { GroupEvent } from "@balsa/raft";
import { adminApp } from "@balsa/raft/admin";
import { MAX_PAGES } from "../../../../src/admin/dashboard/dashboard.ts";
import { Reporter } from "../../../../src/admin/dashboard/report.ts";
import { Traffic } from "../../../../src/admin/dashboard/traffic.ts";
import { findProblemList } from "../../../../src/contracts/problem_list.ts";
import { HostView } from "../../../../src/admin/cluster/host_view.ts";
import {
  assertEachMentions,
  assertMentions,
} from "../../../support/messages.ts";
import { present } from "../../../support/present.ts";
import { trickyTexts } from "../../../support/tricky_text.ts";
import { sleep } from "../../../support/waiting.ts";
import {
  call,
  InMemoryCluster,
  openStream,
  TOKEN,
  untilShown,
} from "../../../support/admin/cluster.ts";

describe("the dashboard", () => {
  const cluster = new InMemoryCluster();
  before(() => cluster.start(3));
  after(() => cluster.stop());

  /** Returns the lines of a member whose group reports these events. */
  async function linesOf(events: readonly GroupEvent[]): Promise<string[]> {
    const { host, member } = cluster.at(1);
    const reporter = new Reporter(new HostView(host, 1), new Traffic());
    await reporter.follow({
      id: 1,
      async *events() {
        yield* events;
      },
    });
    return reporter.report(member).events.map(({ text }) => text);
  }

  it("reports each outage of a member", async () => {
    const peer = { type: "peer", id: 2 } as const;
    const connected = { ...peer, state: "connected", reason: null } as const;
    const lost = { ...peer, state: "unreachable", reason: "timeout" } as const;
    const lines = await linesOf([connected, lost, lost, connected, lost]);
    const problem = [/^Warning/, "member 2"];
    assertEachMentions(lines, ["started"], problem, problem);
  });

  it("reports membership changes only once the member has caught up", async () => {
    const { conf } = cluster.at(1).member.status();
    const change = (...voters: number[]): GroupEvent => (
      { type: "membership", conf: { ...conf, voters }, index: 0 }
    );
    const lines = await linesOf([
      ...[change(), change(1, 2), change(1, 2, 3)],
      { type: "ready" },
      // Adding a learner does not change the voters.
      ...[change(1, 2, 3), change(1, 3)],
    ]);
    assertEachMentions(lines, ["started"], ["caught up"], [/voters are 1, 3$/]);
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
    assertEachMentions(
      lines,
      ["started"],
      [/^Warning/, "snapshotFailed"],
      ["taken", 7],
      [/^Warning/, "snapshotFailed"],
    );
  });

  it("reports no path from an event, a problem or a stop", async () => {
    const { host, member } = cluster.at(1);
    for (const path of await trickyTexts("/hidden", 20)) {
      const reason = { code: "storageFailed", message: path } as const;
      const lines = await linesOf([
        { type: "peer", id: 2, state: "connected", reason: null },
        { type: "peer", id: 2, state: "unreachable", reason: path },
        { type: "snapshotProblem", index: 1, code: "corrupt", reason: path },
        { type: "stopped", reason },
      ]);
      const remove = present(findProblemList(member))
        .add(() => [{ code: "custom", message: path }]);
      const reporter = new Reporter(new HostView(host, 1), new Traffic());
      const shown = JSON.stringify([lines, reporter.report(member)]);
      const explained = member.explain().reasons.join();
      remove();
      assertMentions(shown, "storageFailed", "custom");
      assert(!shown.includes("hidden"), shown);
      assertMentions(explained, "/hidden");
    }
  });

  it("is a single page whose CSP allows only its own script, style and origin", async () => {
    const { headers, text } = await call(cluster.at(1).app, "GET /");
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
    const compressed = await cluster.at(1).app.request("/", gzip);
    assertEquals(compressed.headers.get("content-encoding"), "gzip");
    const bytes = await compressed.arrayBuffer();
    assertEquals(gunzipSync(bytes).toString(), text);
    assertEquals(
      [headers, compressed.headers].map((one) => one.get("content-length")),
      [`${new Blob([text]).size}`, `${bytes.byteLength}`],
    );
  });

  it("sends the state and events on connect, then a state update every second", async () => {
    const reader = await openStream(cluster.at(1).app);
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

  it("refuses a page at the limit, until another one is closed", async () => {
    const app = adminApp(cluster.at(1).member, { insecure: true });
    const pages: Response[] = [];
    const open = async () => {
      pages.push(await app.request("/dashboard/stream"));
      return pages.at(-1)?.status;
    };
    try {
      while (pages.length < MAX_PAGES) assertEquals(await open(), 200);
      assertEquals(await open(), 503);
      await pages[0]?.body?.cancel();
      assertEquals(await open(), 200);
    } finally {
      for (const { body } of pages) await body?.cancel();
    }
  });

  it("computes the state once for all pages, and only while one is open", async () => {
    const { member } = cluster.at(1);
    const { mock: explain } = mock.method(member, "explain");
    const app = adminApp(member, { insecure: true });
    const readers = await Promise.all(
      [1, 2, 3, 4, 5].map(() => openStream(app)),
    );
    for (let update = 1; update <= 3; update++) {
      for (const reader of readers) {
        // The second event of each page contains the events.
        if (update === 2) await reader.next();
        await reader.next();
      }
    }
    assert(explain.callCount() <= 8, `${explain.callCount()} for 3 updates`);
    for (const reader of readers) await reader.cancel();
    await sleep(1_100);
    const last = explain.callCount();
    await sleep(2_200);
    assertEquals(explain.callCount(), last);
    explain.restore();
  });

  it("ends a stream whose token has been revoked", async () => {
    let tokens = [TOKEN];
    const app = adminApp(cluster.at(1).member, { token: () => tokens });
    const reader = await openStream(app);
    assertEquals((await reader.next())?.type, "state");
    tokens = ["another-token"];
    while (await reader.next() !== undefined);
  });

  it("shows the commands and queries of all members in its charts", async () => {
    await cluster.at(2).member.propose("a");
    await cluster.at(3).member.read(null);
    const counted =
      /"writes":\{"rate":\[[0,]*0\.5.*"reads":\{"rate":\[[0,]*0\.5/;
    await untilShown(cluster.at(1).app, counted);
  });

  it("counts a write that fails because of the cluster", async () => {
    const { app, member } = cluster.at(1);
    cluster.network.partition(["host-1:1"], ["host-2:1", "host-3:1"]);
    await assertRejects(() => member.propose("a", { timeoutMs: 100 }));
    cluster.network.heal();
    await untilShown(app, /"writes":\{[^}]*"failed":0\.5/);
  });

  it("shows a warning on all members if one member's disk hangs", async () => {
    let release = () => {};
    const released = new Promise<void>((resolve) => release = resolve);
    const { storage } = cluster.at(3);
    const write = storage.write.bind(storage);
    mock.method(storage, "write", async (...args: Parameters<typeof write>) => {
      await released;
      await write(...args);
    });
    try {
      await cluster.at(1).member.propose("b", { timeoutMs: 30_000 });
      await Promise.all(
        [1, 2, 3].map((id) =>
          untilShown(
            cluster.at(id).app,
            /"warning".*member 3 is not ready.*disk of member 3 has not/,
          )
        ),
      );
    } finally {
      release();
    }
    await untilShown(cluster.at(1).app, /All 3 members are running/);
  });

  it("ends all streams when a shutdown begins", async () => {
    const { app, member } = cluster.at(1);
    const reader = await openStream(app);
    await reader.next();
    member.drain();
    while (await reader.next() !== undefined);
  });
});
