import { assert, assertEquals } from "@std/assert";
import { after, before, describe, it } from "node:test";
import {
  changeAt,
  EventReader,
  put,
  readyAt,
  type ServerEvent,
} from "../../../support/event_reader.ts";
import {
  assertError,
  parseRevision,
  Trio,
  type TrioMember,
} from "../support/trio.ts";
import { below, seededRandom } from "../../../support/random.ts";
import { until } from "../../../support/waiting.ts";

/**
 * Opens a watch. Retries the request while the member responds with 503 because
 * it is behind and cannot reach the other members.
 */
async function open(
  { app }: TrioMember,
  from: number | string,
): Promise<EventReader> {
  const headers = { "last-event-id": `${from}` };
  for (;;) {
    const request = new Request("http://127.0.0.1/watch", { headers });
    const response = await app.fetch(request);
    if (response.status !== 503) return new EventReader(response);
  }
}

/** Retries an idempotent write until it succeeds, and returns its revision. */
async function write(
  trio: Trio,
  member: number,
  key: string,
  body = "",
): Promise<number> {
  const headers = { "idempotency-key": `${crypto.randomUUID()}/1` };
  for (;;) {
    const call = { method: "PUT", body, headers, member };
    const response = await trio.call(`/kv/${key}`, call);
    if (response.status === 200) return parseRevision(response.json);
    assertEquals(response.status, 503, response.text);
  }
}

describe("a watch", () => {
  let trio: Trio;
  before(async () => {
    trio = await Trio.start({ timeoutMs: 200, history: 100_000 });
  });
  after(() => trio.stop());

  it("continues on every member when the leader changes", async () => {
    const from = await write(trio, 1, "a");
    const readers = await Promise.all(
      trio.members.map((member) => open(member, from)),
    );
    for (const reader of readers) {
      assertEquals(await reader.next(), readyAt(from));
    }
    for (let round = 1; round <= 3; round++) {
      const { leader } = trio;
      const group = trio.members[leader - 1]?.group;
      await group?.transferLeadership(leader % 3 + 1);
      const revision = await write(trio, leader, "a", `${round}`);
      for (const reader of readers) {
        const event = await reader.next();
        assertEquals(event, changeAt(revision, put("a", `${round}`)));
      }
    }
    for (const reader of readers) await reader.cancel();
  });

  it("stays open on a member without a quorum, and then continues", async () => {
    const from = await write(trio, 1, "b");
    const { leader, follower } = trio;
    const member = trio.members[leader - 1];
    assert(member !== undefined);
    const before = await open(member, from);
    trio.isolate(leader);
    // A watch without `from` needs a quorum to read the current revision.
    const refused = await trio.call("/watch", { member: leader });
    assertEquals(refused.status, 503, refused.text);
    const during = await open(member, from);
    const revision = await write(trio, follower, "b", "new");
    trio.network.heal();
    for (const reader of [before, during]) {
      assertEquals(await reader.next(), readyAt(from));
      assertEquals(await reader.next(), changeAt(revision, put("b", "new")));
      await reader.cancel();
    }
  });

  it("shows every change exactly once to a client that reconnects to random members while leaders fail", async () => {
    const random = seededRandom(12);
    const anyMember = () => 1 + below(random, 3);
    let writes = 0;
    let isOver = false;
    const writer = async (key: string) => {
      while (!isOver) {
        const call = { method: "PUT", body: `${writes}`, member: anyMember() };
        const { status } = await trio.call(`/kv/${key}`, call);
        // An isolated member responds with 503. The write may still take
        // effect.
        if (status === 200) writes++;
      }
    };
    const faults = async () => {
      for (let round = 0; round < 8; round++) {
        const enough = writes + 20;
        const { leader } = trio;
        if (round % 2 === 0) trio.isolate(leader);
        else await transfer(trio, leader);
        await until(() => writes >= enough);
        trio.network.heal();
      }
      isOver = true;
    };
    const seen: (ServerEvent | undefined)[] = [];
    const client = async () => {
      let last = "0";
      let reconnects = 0;
      while (!JSON.stringify(seen.at(-1))?.includes(`"key":"end"`)) {
        const member = trio.members[anyMember() - 1];
        assert(member !== undefined);
        const reader = await open(member, last);
        assertEquals(await reader.next(), readyAt(Number(last)));
        seen.push(await reader.next());
        last = reader.lastId;
        await reader.cancel();
        reconnects++;
      }
      return reconnects;
    };
    const reconnects = client();
    await Promise.all([faults(), writer("x"), writer("y"), writer("z")]);
    const last = await write(trio, 1, "end");
    assert(await reconnects > 100);
    const machine = trio.members[0]?.machine;
    const decoder = new TextDecoder();
    const wanted = [...machine?.changesAfter(0) ?? []].map((found) =>
      changeAt(
        found.revision,
        ...found.changes.map((change) => {
          assert(change.type === "put");
          return put(change.item.key, decoder.decode(change.item.value));
        }),
      )
    );
    assertEquals(wanted.length, last);
    assertEquals(seen, wanted);
  });
});

/** Transfers the leadership. If this fails, another member may already lead. */
async function transfer(trio: Trio, leader: number): Promise<void> {
  const member = trio.members[leader - 1];
  await member?.group.transferLeadership().catch(() => {});
}

describe("a watch on a member that receives a snapshot", () => {
  const MISSED = 50;

  /** Resolves when the member has installed a snapshot. */
  async function installed({ group }: TrioMember): Promise<void> {
    for await (const event of group.events()) {
      if (event.type === "snapshot" && event.kind === "installed") return;
    }
    throw new Error("The member stopped");
  }

  /** Watches a member that misses some writes and then gets a snapshot. */
  async function watchMember(
    history: number,
    use: (reader: EventReader, trio: Trio, id: number) => Promise<void>,
  ): Promise<void> {
    const trio = await Trio.start({
      ...{ timeoutMs: 10_000, history },
      ...{ snapshotEntries: 20, snapshotTrailing: 0 },
    });
    const { follower, leader } = trio;
    const member = trio.members[follower - 1];
    const status = () => trio.members[leader - 1]?.group.status();
    assert(member !== undefined);
    const reader = await open(member, 0);
    assertEquals(await reader.next(), readyAt(0));
    assertEquals(await write(trio, leader, "a", "1"), 1);
    assertEquals(await reader.next(), changeAt(1, put("a", "1")));
    trio.isolate(follower);
    for (let n = 2; n <= 1 + MISSED; n++) {
      await write(trio, leader, "a", `${n}`);
    }
    const { lastIndex } = member.group.status();
    await until(() => (status()?.firstIndex ?? 0) > lastIndex + 1);
    const end = installed(member);
    trio.network.heal();
    await use(reader, trio, follower);
    await end;
    await trio.stop();
  }

  it("continues without a gap", async () => {
    await watchMember(1_000, async (reader) => {
      for (let n = 2; n <= 1 + MISSED; n++) {
        assertEquals(await reader.next(), changeAt(n, put("a", `${n}`)));
      }
      await reader.cancel();
    });
  });

  it("ends with the event `lagging` if the snapshot lacks the next change", async () => {
    await watchMember(5, async (reader, trio, member) => {
      const lagging = { type: "lagging", data: { revision: 1 } };
      assertEquals(await reader.next(), lagging);
      assertEquals(await reader.next(), undefined);
      const response = await trio.call("/watch?from=1", { member });
      assertError(response, 410, "compacted");
    });
  });
});
