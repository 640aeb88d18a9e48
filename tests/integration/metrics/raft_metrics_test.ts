import { assert, assertEquals, assertMatch, assertRejects } from "@std/assert";
import { describe, it } from "node:test";
import {
  type GroupEvent,
  type GroupStatus,
  type MemberStatus,
  RaftHost,
  type RaftHostOptions,
  type Transport,
} from "@balsa/raft";
import { EMPTY_CONF } from "@balsa/raft/core";
import type { MeasuredGroup } from "../../../src/contracts/host_metrics.ts";
import { RaftMetrics } from "@balsa/raft/metrics";
import { MemoryNetwork, MemoryStorage } from "@balsa/raft/testing";
import { formatLabels } from "../../../src/metrics/text.ts";
import { Journal } from "../../support/host/machines.ts";
import { sleep, until } from "../../support/waiting.ts";

/** A running host with its metrics. */
interface Place {
  readonly host: RaftHost;
  readonly metrics: RaftMetrics;
}

/** Starts hosts in one network. */
async function startHosts(
  count: number,
  options: Partial<RaftHostOptions> = {},
): Promise<Place[]> {
  const network = new MemoryNetwork();
  const places: Place[] = [];
  for (let id = 1; id <= count; id++) {
    const metrics = new RaftMetrics();
    const host = await RaftHost.start({
      deployment: "metrics",
      address: `host-${id}:1`,
      storage: new MemoryStorage(),
      transport: network.transport(),
      tuning: { tickMs: 10 },
      metrics,
      ...options,
    });
    places.push({ host, metrics });
  }
  return places;
}

/** Starts a group with a member on each host. */
async function startGroup(places: readonly Place[], options: object = {}) {
  const members = places.map(({ host }, at) => ({
    id: at + 1,
    address: host.address,
  }));
  const groups = await Promise.all(
    places.map(({ host }, at) =>
      host.startGroup({
        group: 1,
        id: at + 1,
        members,
        machine: new Journal(),
        ...options,
      })
    ),
  );
  await Promise.all(groups.map(({ ready }) => ready));
  return groups;
}

/** Returns the value of a time series, or `undefined` if it does not exist. */
function valueOf(metrics: RaftMetrics, series: string): number | undefined {
  const line = metrics.text().split("\n").find((one) =>
    one.startsWith(`${series} `)
  );
  return line === undefined ? undefined : Number(line.split(" ").at(-1));
}

/** A member that has just sent a message. */
function follower(id: number): MemberStatus {
  return {
    id,
    state: null,
    matchIndex: null,
    address: `host-${id}:1`,
    clientAddress: null,
    role: "voter",
    lastContactMs: 0,
    lostLog: false,
    lagging: false,
    version: null,
  };
}

/** A group that does not run on a host. */
function fakeGroup(
  group: number,
  events: readonly GroupEvent[] = [],
  status: Partial<GroupStatus> = {},
): MeasuredGroup {
  return {
    group,
    pendingCount: 0,
    problems: () => [],
    status: () => ({
      group,
      id: 1,
      role: "follower",
      term: 1,
      leader: null,
      firstIndex: 1,
      snapshotIndex: 0,
      historyId: null,
      snapshotBytes: 0,
      draining: false,
      lastIndex: 0,
      stableIndex: 0,
      commitIndex: 0,
      appliedIndex: 0,
      logBytes: 0,
      stateBytes: null,
      maxStateBytes: null,
      conf: EMPTY_CONF,
      transferTarget: null,
      quiesced: false,
      members: [],
      staleMs: null,
      ready: false,
      versions: null,
      stopped: null,
      ...status,
    }),
    async *events() {
      yield* events;
      await new Promise(() => {});
    },
  };
}

describe("RaftMetrics", () => {
  it("measures each stage of the leader's writes, and measures every write if writes are rare", async () => {
    const [place] = await startHosts(1);
    assert(place !== undefined);
    const { host, metrics } = place;
    const [group] = await startGroup([place]);
    for (let count = 0; count < 3; count++) {
      await group?.propose("a");
      await sleep(110);
    }
    for (const stage of ["queue", "disk", "quorum", "apply"]) {
      const series = `balsa_raft_write_stage_seconds_count{stage="${stage}"}`;
      assertEquals(valueOf(metrics, series), 3, stage);
    }
    await host.stop();
  });

  it("samples one in 16 writes under load", async () => {
    const metrics = new RaftMetrics();
    metrics.add(fakeGroup(1, [{ type: "role", role: "leader", term: 1 }]));
    await sleep(0);
    const start = performance.now();
    let count = 0;
    for (let write = 0; write < 16_000; write++) {
      if (metrics.startWrite(1) !== null) count++;
    }
    const most = 1_000 + Math.ceil((performance.now() - start) / 100);
    assert(count >= 1_000 && count <= most, `measured ${count} writes`);
  });

  it("measures the disk of every member", async () => {
    const places = await startHosts(3);
    const [group] = await startGroup(places);
    const name = "balsa_raft_disk_write_seconds_count";
    const before = places.map(({ metrics }) => valueOf(metrics, name) ?? 0);
    await group?.propose("a");
    await Promise.all(places.map(async ({ metrics }, at) => {
      await until(() => (valueOf(metrics, name) ?? 0) > (before[at] ?? 0));
    }));
    await Promise.all(places.map(({ host }) => host.stop()));
  });

  it("omits the lag of a member that has not responded to the new leader", () => {
    const member = (
      id: number,
      state: "probe" | "replicate" | "snapshot",
      matchIndex: number,
    ) => ({ ...follower(id), state, matchIndex });
    const metrics = new RaftMetrics();
    const members = [
      member(1, "replicate", 50),
      member(2, "probe", 0),
      member(3, "probe", 30),
      member(4, "snapshot", 0),
    ];
    metrics.add(fakeGroup(1, [], { role: "leader", lastIndex: 50, members }));
    const lags = metrics.text().match(/^balsa_raft_member_lag_entries\{.*$/gm);
    assertEquals(lags, [
      'balsa_raft_member_lag_entries{group="1",member="3"} 20',
      'balsa_raft_member_lag_entries{group="1",member="4"} 50',
    ]);
  });

  it("omits the last contact in a quiesced group", () => {
    const metrics = new RaftMetrics();
    for (const quiesced of [false, true]) {
      const status = { leader: 2, members: [follower(2)], quiesced };
      metrics.add(fakeGroup(quiesced ? 2 : 1, [], status));
    }
    const contacts = metrics.text()
      .match(/^balsa_raft_member_last_contact_seconds\{.*$/gm);
    assertEquals(contacts, [
      'balsa_raft_member_last_contact_seconds{group="1",member="2"} 0',
    ]);
  });

  it("labels the groups with the names that the program chooses", () => {
    const names = new Map([[1, "users"], [3, 'a"b']]);
    const metrics = new RaftMetrics({
      nameOf: (group) => names.get(group) ?? null,
    });
    for (const group of [1, 2, 3]) metrics.add(fakeGroup(group));
    const terms = metrics.text().match(/^balsa_raft_term\{.*$/gm);
    assertEquals(terms, [
      'balsa_raft_term{group="users"} 1',
      'balsa_raft_term{group="a\\"b"} 1',
    ]);
  });

  it("shows the lag and the state of each follower on the leader only", async () => {
    const places = await startHosts(3, { tuning: { tickMs: 50 } });
    const groups = await startGroup(places);
    await groups[0]?.propose("a");
    const leader = groups.findIndex((one) => one.status().role === "leader");
    const other = (leader + 1) % 3;
    const labels = `group="1",member="${other + 1}"`;
    const [own, foreign] = [places[leader], places[other]];
    assert(own !== undefined && foreign !== undefined);
    const state = `balsa_raft_member_state{${labels},state="replicate"}`;
    // The proposal needed only one of the followers.
    await groups[other]?.barrier();
    assertEquals(valueOf(own.metrics, state), 1);
    assertEquals(valueOf(foreign.metrics, state), undefined);
    const lag = valueOf(
      own.metrics,
      `balsa_raft_member_lag_entries{${labels}}`,
    );
    assert(lag === 0 || lag === 1, `the lag is ${lag}`);
    const contacts = foreign.metrics.text()
      .match(/^balsa_raft_member_last_contact_seconds\{.*\}/gm);
    assertEquals(contacts, [
      `balsa_raft_member_last_contact_seconds{group="1",member="${
        leader + 1
      }"}`,
    ]);
    assertEquals(valueOf(own.metrics, 'balsa_raft_groups{role="leader"}'), 1);
    assertEquals(valueOf(own.metrics, "balsa_raft_groups_without_leader"), 0);
    await Promise.all(places.map(({ host }) => host.stop()));
  });

  it("counts failed writes and reads by their error codes", async () => {
    const places = await startHosts(2);
    const [place, lost] = places;
    assert(place !== undefined && lost !== undefined);
    const [group] = await startGroup(places, {
      limits: { maxPendingCount: 1 },
    });
    assert(group !== undefined);
    await lost.host.stop();
    const short = { timeoutMs: 100 };
    const waiting = assertRejects(() => group.propose("a", short));
    await assertRejects(() => group.propose("b", short));
    await waiting;
    await assertRejects(() => group.read(null, short));
    const text = place.metrics.text();
    const failed =
      /^balsa_raft_failed_calls_total\{call="(\w+)",code="(\w+)"\}/gm;
    const codes = [...text.matchAll(failed)].map(([, call, code]) =>
      `${call} ${code}`
    );
    assert(codes.includes("write overloaded"), `${codes}`);
    assertMatch(codes.join(), /write (timeout|noLeader)/);
    assertMatch(codes.join(), /read (timeout|noLeader)/);
    await place.host.stop();
  });

  it("counts each connection attempt that a peer refuses", async () => {
    const transport: Transport = {
      start(_identity, handler) {
        for (const reason of ["wrongDeployment: a", "wrongDeployment: b"]) {
          handler.peerState("host-2:1", { type: "handshakeRefused", reason });
        }
        return Promise.resolve();
      },
      send: () => true,
      sendSnapshot: () => Promise.resolve(),
      close: () => Promise.resolve(),
    };
    const [place] = await startHosts(1, { transport });
    assert(place !== undefined);
    const series =
      'balsa_raft_refused_total{what="ownConnection",reason="handshakeRefused"}';
    assertEquals(valueOf(place.metrics, series), 2);
    await place.host.stop();
  });

  it("removes the time series of a group that has stopped", async () => {
    const [place] = await startHosts(1);
    assert(place !== undefined);
    const { host, metrics } = place;
    const [group] = await startGroup([place]);
    assertEquals(valueOf(metrics, 'balsa_raft_ready{group="1"}'), 1);
    await group?.stop();
    assertEquals(valueOf(metrics, 'balsa_raft_ready{group="1"}'), undefined);
    assertEquals(
      valueOf(metrics, 'balsa_raft_stopped_total{code="stopped"}'),
      1,
    );
    await host.stop();
  });

  it("has time series for at most 100 groups, and counts all groups", () => {
    const metrics = new RaftMetrics();
    for (let group = 10_000; group >= 1; group--) metrics.add(fakeGroup(group));
    const shown = metrics.text().match(/^balsa_raft_term\{.*$/gm) ?? [];
    assertEquals(shown.length, 100);
    assertEquals(shown.at(-1), 'balsa_raft_term{group="100"} 1');
    const followers = valueOf(metrics, 'balsa_raft_groups{role="follower"}');
    assertEquals(followers, 10_000);
  });

  it("has time series for any group that stands out, even if many others have a fault", () => {
    const peer = (own: object) => ({ members: [{ ...follower(2), ...own }] });
    const changes: Partial<GroupStatus>[] = [
      { leader: null },
      { ready: false },
      { term: 7 },
      { commitIndex: 500 },
      { snapshotBytes: 1e9 },
      { stateBytes: 9, maxStateBytes: 10 },
      peer({ lostLog: true }),
      peer({ state: "probe" }),
      { ...peer({ matchIndex: 1 }), lastIndex: 20_000 },
    ];
    for (const common of changes) {
      const metrics = new RaftMetrics();
      const statuses = Array.from({ length: 300 }, (_, at) => {
        const status = { leader: 1, ready: true, logBytes: 100 };
        metrics.add(fakeGroup(at + 1, [], status));
        return status;
      });
      metrics.text();
      const rare = changes.filter((change) => change !== common);
      for (const [at, status] of statuses.entries()) {
        Object.assign(status, rare[299 - at] ?? common);
      }
      // A scrape by a second server must not reset the rates.
      metrics.text();
      const shown = metrics.text().match(/(?<=_term\{group=")\d+/g) ?? [];
      assertEquals(shown.length, 100);
      assertEquals(shown.at(-rare.length), `${301 - rare.length}`);
    }
  });

  it("shows the 100 groups with the lowest numbers, as named by `nameOf`", () => {
    const metrics = new RaftMetrics({
      nameOf: (group) => group <= 100 ? null : 301 - group,
    });
    for (let group = 1; group <= 300; group++) metrics.add(fakeGroup(group));
    const shown = metrics.text().match(/^balsa_raft_term\{.*$/gm) ?? [];
    assertEquals(shown.length, 100);
    assertEquals(shown[0], 'balsa_raft_term{group="1"} 1');
    assertEquals(shown.at(-1), 'balsa_raft_term{group="100"} 1');
  });

  it("starts counters at 0, so that Prometheus notices the first event", () => {
    const metrics = new RaftMetrics();
    for (
      const series of [
        "elections_total",
        'snapshots_total{kind="installed"}',
        'snapshot_transfer_bytes_total{direction="sent"}',
      ]
    ) {
      assertEquals(valueOf(metrics, `balsa_raft_${series}`), 0, series);
    }
  });

  it("does not double-count snapshot bytes from cumulative progress events", async () => {
    const metrics = new RaftMetrics();
    const sent = (bytes: number, index = 5): GroupEvent => ({
      type: "snapshotProgress",
      kind: "sending",
      index,
      id: 2,
      bytes,
      total: 100,
    });
    const events = [sent(40), sent(70), sent(100), sent(10, 6), sent(30, 6)];
    metrics.add(fakeGroup(1, events));
    const series = 'balsa_raft_snapshot_transfer_bytes_total{direction="sent"}';
    // Each event takes a few microtasks.
    await sleep(0);
    assertEquals(valueOf(metrics, series), 130);
  });
});

describe("formatLabels()", () => {
  it("escapes quotes, backslashes and line breaks", () => {
    assertEquals(
      formatLabels({ a: 'x"\\\ny', b: 1 }),
      '{a="x\\"\\\\\\ny",b="1"}',
    );
    assertEquals(formatLabels({}), "");
  });
});
