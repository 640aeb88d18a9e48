/**
 * Injects one partial fault, and checks liveness while it lasts.
 *
 * @module
 */
import type { KvCluster } from "../../../support/e2e/examples/kv/cluster.ts";
import type { Network } from "../../../support/e2e/network.ts";
import { present } from "../../../support/present.ts";
import { sleep } from "../../../support/waiting.ts";
import { FAULTS, type PartialFault } from "./faults.ts";
import type { Case, Setup } from "./setups.ts";
import { MAX_GAP_MS, WRITE_MS, type Writer } from "./writer.ts";

/** A running cluster under load. */
export interface Site {
  readonly setup: Setup;
  readonly cluster: KvCluster;
  readonly network: Network;
  /** All members but the witness, which is never ready for clients. */
  readonly servers: readonly number[];
  readonly writers: readonly Writer[];
}

export interface Result {
  /** `Infinity` if writes did not resume. */
  readonly outageMs: number;
  readonly figures: readonly string[];
  readonly missed: readonly string[];
}

/** What happened during a fault. Times count from its start. */
interface Observation {
  /** The member whose clients cannot expect service. */
  readonly cutOff: number;
  readonly outageMs: number;
  /** The outage for the clients of `cutOff`. */
  readonly ownOutageMs: number;
  /** Since when `cutOff` has not been ready, without interruption. */
  readonly unreadyMs: number;
  /** When `cutOff` first reported `linkStalled`. */
  readonly reportedMs: number;
}

/** How long writes must keep succeeding before the fault may end. */
const STEADY_MS = 3_000;
/** A host offers leaderships to a peer 5 to 10 s after it has reconnected. */
const BALANCE_MS = 25_000;
/** Time for a member to serve again, or else to stop being ready and say why. */
const NOTICE_MS = 11_000;
/** Leaves room to see by how much a limit is missed. */
const GIVE_UP_MS = 18_000;
const POLL_MS = 250;

export async function runCase(site: Site, one: Case): Promise<Result> {
  const { cluster, network, servers } = site;
  const fault: PartialFault = FAULTS[one.fault];
  const leader = await untilConnected(site);
  const faulty = one.role === "leader"
    ? leader
    : present(servers.find((id) => id !== leader));
  const term = await cluster.term();
  const lossesAt = (faulty: number) =>
    cluster.ids.filter((peer) => peer !== faulty)
      .flatMap((peer) => fault.losses({ cluster, network, faulty, peer }));
  network.lose((fault.isEverywhere ? cluster.ids : [faulty]).flatMap(lossesAt));
  const seen = await observe(site, fault, faulty);
  const elections = await cluster.term() - term;
  const isLeading = (await cluster.view(seen.cutOff))?.role === "leader";
  const healedMs = await heal(site);

  const figures = [
    `outage ${seconds(seen.outageMs)}`,
    `${elections} elections`,
  ];
  const missed: string[] = [];
  const limit = (ms: number, limitMs: number, what: string) => {
    if (ms > limitMs) missed.push(`${what} within ${seconds(limitMs)}`);
  };
  const maxOutageMs = one.role === "leader" ? fault.maxOutageMs : MAX_GAP_MS;
  limit(seen.outageMs, maxOutageMs, "writes did not resume for good");
  if (one.role === "follower" && elections > 0) missed.push("the term changed");
  const name = `member ${seen.cutOff}`;
  if (fault.outcome === "reconnects") {
    figures.push(`${name} serves ${seconds(seen.ownOutageMs)}`);
    limit(seen.ownOutageMs, NOTICE_MS, `${name} did not serve again`);
  } else {
    figures.push(`${name} unready ${seconds(seen.unreadyMs)}`);
    limit(seen.unreadyMs, NOTICE_MS, `${name} did not stop being ready`);
    if (isLeading) missed.push(`${name} leads although it cannot replicate`);
  }
  if (fault.outcome === "stalled") {
    figures.push(`linkStalled ${seconds(seen.reportedMs)}`);
    limit(seen.reportedMs, NOTICE_MS, `${name} did not report linkStalled`);
  }
  figures.push(`healed ${seconds(healedMs)}`);
  limit(healedMs, NOTICE_MS, "after the fault, not all were ready and serving");
  return { outageMs: seen.outageMs, figures, missed };
}

export function seconds(ms: number): string {
  return ms === Infinity ? "never" : `${(ms / 1_000).toFixed(1)} s`;
}

/**
 * Waits until the leader has a data and a control connection to and from each
 * server, or a fault could miss them. Returns the leader.
 */
async function untilConnected(site: Site): Promise<number> {
  const { cluster, network, servers } = site;
  // The traffic shows which connection is which.
  await untilAcknowledged(site, 4);
  const hasBoth = (from: number, to: number) =>
    network.connections(from, cluster.address(to)).length === 2;
  return await cluster.until("find both connections of each link", async () => {
    const leader = await cluster.leader();
    return servers.filter((id) => id !== leader)
      .every((id) => hasBoth(leader, id) && hasBoth(id, leader)) && leader;
  }, POLL_MS);
}

async function untilAcknowledged(site: Site, count: number): Promise<void> {
  const sinceMs = performance.now();
  await site.cluster.until(
    "write through all members",
    () => site.writers.every((writer) => writer.count(sinceMs) >= count),
  );
}

/** Returns the time until all members are ready and serve writes. */
async function heal(site: Site): Promise<number> {
  site.network.heal();
  const sinceMs = performance.now();
  await untilAcknowledged(site, 1);
  await site.cluster.caughtUp(site.servers);
  return performance.now() - sinceMs;
}

/** Watches a fault that has just begun, until the cluster has settled. */
async function observe(
  site: Site,
  fault: PartialFault,
  faulty: number,
): Promise<Observation> {
  const { cluster, setup, writers } = site;
  const sinceMs = performance.now();
  const { outcome } = fault;
  const minMs = setup.groups ? BALANCE_MS : fault.minMs ?? 0;
  const outageOf = (chosen: readonly Writer[]) =>
    Math.max(...chosen.map((writer) => writer.outageMs(sinceMs)));
  let [cutOff, unreadyMs, reportedMs] = [faulty, Infinity, Infinity];
  for (;;) {
    await sleep(POLL_MS);
    const previous = cutOff;
    if (outcome === "stalled") cutOff = await findStalled(site, faulty);
    if (cutOff !== previous) unreadyMs = reportedMs = Infinity;
    const { isReady, isReported } = await inspect(cluster.url(cutOff));
    const nowMs = performance.now() - sinceMs;
    unreadyMs = isReady ? Infinity : Math.min(unreadyMs, nowMs);
    if (isReported) reportedMs = Math.min(reportedMs, nowMs);

    const othersMs = outageOf(
      writers.filter((it) => fault.isEverywhere || it.member !== cutOff),
    );
    const ownMs = outageOf(writers.filter((it) => it.member === cutOff));
    const lastChangeMs = Math.max(
      othersMs,
      outcome === "reconnects" ? ownMs : unreadyMs,
    );
    const isSettled = nowMs >= Math.max(minMs, lastChangeMs + STEADY_MS) &&
      (outcome !== "stalled" || reportedMs <= nowMs);
    if (!isSettled && nowMs < Math.max(minMs, GIVE_UP_MS)) continue;
    const ifOver = (ms: number) => ms < nowMs - WRITE_MS ? ms : Infinity;
    const [outageMs, ownOutageMs] = [ifOver(othersMs), ifOver(ownMs)];
    return { cutOff, outageMs, ownOutageMs, unreadyMs, reportedMs };
  }
}

/**
 * Returns the member that cannot exchange entries with a majority. A witness gets
 * entries without their data, which fit into small packets. A faulty leader can
 * therefore keep its quorum, and then its other peer is the one that stalls.
 */
async function findStalled(site: Site, faulty: number): Promise<number> {
  const keepsQuorum = site.setup.extras?.witness !== undefined &&
    (await site.cluster.view(faulty))?.role === "leader";
  return keepsQuorum
    ? present(site.servers.find((id) => id !== faulty))
    : faulty;
}

async function inspect(url: string) {
  const get = async (path: string) => {
    const signal = AbortSignal.timeout(NOTICE_MS);
    const response = await fetch(`${url}${path}`, { signal });
    return { status: response.status, text: await response.text() };
  };
  const [ready, why] = await Promise.all([get("/readyz"), get("/explain")]);
  return {
    isReady: ready.status !== 503,
    isReported: why.text.includes("linkStalled"),
  };
}
