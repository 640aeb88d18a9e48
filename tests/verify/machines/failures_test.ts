/** Kills real members whose handlers throw, roll dice and start timers. */
import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import { formatCursor } from "../../../src/codec/cursor.ts";
import type { FeedItem } from "../../../mod.ts";
import { until } from "../../support/waiting.ts";
import {
  IDS,
  ignoring,
  type MachineProcessCluster,
  type Service,
  startCluster,
} from "../../support/e2e/machines/cluster.ts";
import { Load } from "../../support/e2e/machines/load.ts";
import type { QueueEvent } from "../../support/e2e/machines/queue.ts";

describe("handlers that throw, or use the clock and random numbers", () => {
  it("count each acknowledged call once when the leader or all members are killed", async () => {
    await using cluster = await startCluster("first");
    await using load = new Load(cluster, ["gamble", "gamble", "gamble"]);
    for (const id of IDS) {
      await cluster.lead(id);
      await load.progress();
      await cluster.kill([id]);
      await load.progress();
      await cluster.start([id], "first");
    }
    // One member restarts from a snapshot, and the others from their logs.
    await cluster.member(2).call("snapshot");
    await load.progress();
    await cluster.kill(IDS);
    await cluster.start(IDS, "first");
    await load.progress();

    await load.assertLedger();
    load.errors.delete("killed");
    assertEquals(load.errors, new Set(["TypeError", "unlucky"]));
    assertEquals(cluster.warnings, ["handlerBug"]);
  });
});

/** Follows the change feed on one member after another. */
class Reader {
  readonly #sources: Service[] = [];

  get items(): FeedItem<QueueEvent>[] {
    return this.#sources.flatMap(itemsOf);
  }

  /** Resumes after the last event. The previous member must have ended. */
  resumeOn(service: Service): void {
    const after = this.items.at(-1)?.cursor ?? formatCursor(null, 0);
    this.#sources.push(service);
    service.call("watch", after).catch(ignoring("killed"));
  }

  events(type: QueueEvent["type"]): QueueEvent[] {
    return this.items.map(({ event }) => event)
      .filter((event) => event.type === type);
  }
}

function itemsOf({ notifications }: Service): FeedItem<QueueEvent>[] {
  return notifications.flatMap((output) =>
    output.type === "item" ? output.item : []
  );
}

const JOBS = 40;

/**
 * Claims all jobs, and calls `interrupt` while the claims expire one after
 * another. It must kill the leader, on which a reader follows the feed. Repeats
 * this if the processes were so slow that no claim was left for the next leader.
 */
async function assertExpiresOnce(
  interrupt: (cluster: MachineProcessCluster, leader: number) => Promise<void>,
): Promise<void> {
  await using cluster = await startCluster("queue");
  const all = Array.from({ length: JOBS }, (_, at) => at);
  await Promise.all(all.map(() => cluster.member(1).call("add", [])));
  const reader = new Reader();
  let source = await cluster.leader();
  reader.resumeOn(source);
  // A job whose claim expires early can be claimed again in the same round.
  const claims: ({ id: number } | null)[] = [];
  await until(async () => {
    const from = claims.length;
    await cluster.lead(source.id);
    const calls = all.map((at) => source.call("claim", 25 * at));
    claims.push(...await Promise.all(calls));
    await until(() => reader.events("expired").length > from + 5);
    await interrupt(cluster, source.id);
    source = cluster.member(source.id % IDS.length + 1);
    reader.resumeOn(source);
    await until(() => reader.events("expired").length >= from + JOBS);
    const terms = reader.events("expired").slice(from).map(({ term }) => term);
    return new Set(terms).size > 1;
  });

  // The timers fire in order, so none is left when this one has fired.
  claims.push(await source.call("claim", 0));
  await until(() => reader.events("expired").length >= claims.length);
  await cluster.assertAgreement();
  const expected = claims.map((claim) => claim?.id).sort();
  for (const type of ["claimed", "expired"] as const) {
    assertEquals(reader.events(type).map(({ id }) => id).sort(), expected);
  }
  const other = cluster.member(source.id % IDS.length + 1);
  const unbroken = new Reader();
  unbroken.resumeOn(other);
  await until(() => unbroken.items.length >= reader.items.length);
  assertEquals(reader.items, unbroken.items);
}

describe("a claim with a timeout", () => {
  it("expires once if the leader is killed, and its reader sees each event once", () =>
    assertExpiresOnce(async (cluster, leader) => {
      await cluster.kill([leader]);
      await cluster.start([leader], "queue");
    }));

  it("expires once if all members are killed, and its reader sees each event once", () =>
    assertExpiresOnce(async (cluster) => {
      await cluster.kill(IDS);
      await cluster.start(IDS, "queue");
    }));
});
