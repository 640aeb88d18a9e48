/** Many remote readers must cost little time and memory, whatever they do. */
import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import * as z from "zod";
import { defineMachine } from "../../../mod.ts";
import { limitTime } from "../../support/machines/define/support.ts";
import { MAX_RESUMED_PER_TURN } from "../../../src/host/limits/turn_budget.ts";
import type { GroupOptions } from "../../../src/host/options.ts";
import {
  CHUNK_BYTES,
  MAX_CACHE_BYTES,
} from "../../../src/rpc/server/event_cache.ts";
import { rpcApp } from "../../../src/rpc/mod.ts";
import { PING_MS } from "../../../src/rpc/protocol.ts";
import { joinBytes } from "../../../src/util/bytes.ts";
import { FeedReader } from "../../support/host/feeds.ts";
import { busiestTurn } from "../../support/host/turns.ts";
import { memberAt, withWorld, type World } from "../../support/host/world.ts";
import { present } from "../../support/present.ts";
import { Random } from "../../support/random.ts";

const newEmitter = defineMachine({
  state: {},
  event: z.object({ text: z.string() }),
  commands: {
    emit: {
      input: z.object({ count: z.int(), text: z.string() }),
      run(_, { count, text }, ctx) {
        for (let n = 0; n < count; n++) ctx.emit({ text });
      },
    },
  },
});

/** Reads a response like an HTTP server whose socket can fill up. */
class Socket {
  readonly chunks: Uint8Array[] = [];
  isClosed = false;
  readonly #reader: ReadableStreamDefaultReader<Uint8Array>;

  constructor({ body }: Response) {
    this.#reader = present(body ?? undefined).getReader();
  }

  /** The cursors and texts of the complete events. */
  get items(): { cursor: string; event: unknown }[] {
    const messages = new TextDecoder().decode(joinBytes(this.chunks))
      .split("\n\n").slice(0, -1).filter((it) => !it.startsWith("event: "));
    return messages.map((message) => {
      const [id = "", data = ""] = message.split("\ndata: ");
      return { cursor: id.slice("id: ".length), event: JSON.parse(data) };
    });
  }

  async read(chunkCount = Infinity): Promise<void> {
    while (chunkCount-- > 0 && !this.isClosed) {
      const { value } = await this.#reader.read();
      if (value === undefined) this.isClosed = true;
      else this.chunks.push(value);
    }
  }
}

async function start(
  world: World,
  options: Pick<GroupOptions<never, never, never, never>, "group" | "limits">,
) {
  const machine = newEmitter();
  const eventsOf = present(machine.eventsOf).bind(machine);
  const counts = { decoded: 0, encoded: 0 };
  machine.eventsOf = (effect) =>
    eventsOf(effect).map(({ text }) => (counts.decoded++, {
      get text() {
        counts.encoded++;
        return text;
      },
    }));
  const { host } = world.place(1);
  const member = await world.value(
    host.startGroup({ ...options, id: 1, members: [memberAt(1)], machine }),
  );
  await world.value(member.ready);
  // Handlers are timed by the real clock, even in a world.
  limitTime(machine, 600_000);
  let callerCount = 0;
  // Two apps of one member share their work too.
  const apps = [1, 2].map(() =>
    rpcApp(member, { expose: ["$watch"], authorize: () => `${callerCount++}` })
  );
  const open = async (count: number, chunkCount?: number, after?: string) => {
    const path = after === undefined ? "/v1" : `/v1?after=${after}`;
    const sockets = await Promise.all(Array.from(
      { length: count },
      async (_, at) => new Socket(await present(apps[at % 2]).request(path)),
    ));
    for (const socket of sockets) socket.read(chunkCount).catch(() => {});
    await world.settle();
    return sockets;
  };
  const emit = (count: number, text: string) =>
    member.commands.emit({ count, text });
  return { counts, emit, member, open };
}

function test(
  name: string,
  run: (world: World) => Promise<void>,
): void {
  it(name, () =>
    withWorld(1, async (world) => {
      await run(world);
      // Lets the feeds end, and drops the stalled ones.
      await world.value(world.place(1).host.stop());
      await world.advance(2 * PING_MS);
    }));
}

const countChunks = (sockets: readonly Socket[]) =>
  sockets.reduce((sum, { chunks }) => sum + chunks.length, 0);

describe("remote feeds (H110)", () => {
  test("send 200 events to 500 readers with one write each, a few per turn", async (world) => {
    const { counts, emit, open } = await start(world, { group: 1 });
    const sockets = await open(500);
    void emit(200, "a");
    const most = await busiestTurn(
      world,
      () => countChunks(sockets),
      () => countChunks(sockets) >= 2 * 500,
    );
    assert(most <= MAX_RESUMED_PER_TURN, `${most} writes in a turn`);
    // Applying also asks for the events, to count them.
    assertEquals(counts, { decoded: 2 * 200, encoded: 200 });
    assertEquals(present(sockets.at(-1)).items.length, 200);
  });

  test("hold one copy of an event of 1 MB for 2,000 readers that stall", async (world) => {
    const { counts, emit, open } = await start(world, { group: 1 });
    const stalled = await open(2_000, 2);
    const [healthy] = await open(1);
    const text = "x".repeat(1e6);
    await world.value(emit(1, text));
    await world.settle();
    assertEquals(healthy?.items.map(({ event }) => event), [{ text }]);
    assertEquals(counts, { decoded: 2, encoded: 1 });
    const held = new Set(stalled.map(({ chunks }) => chunks[1]?.buffer));
    assertEquals([...held].map((it) => it?.byteLength), [CHUNK_BYTES]);
  });

  test("encode each event once for readers at any position", async (world) => {
    const { counts, emit, member, open } = await start(world, { group: 1 });
    const random = new Random(1);
    const local = new FeedReader(member.watch());
    for (const count of [1, 2_100, 3, 1_024, 1, 1, 40, 1_025, 2]) {
      const text = "é\n🌲".repeat(random.below(Math.ceil(20_000 / count)));
      await world.value(emit(count, text));
    }
    await world.settle();
    const items = local.items.map(({ cursor, event }) => ({
      cursor,
      event: { ...event },
    }));
    counts.decoded = counts.encoded = 0;
    const drawn = Array.from({ length: 8 }, () => random.below(items.length));
    for (const at of [...drawn, 1_023, 1_024, 1_025, 2_101, 0]) {
      const [socket] = await open(1, Infinity, items[at]?.cursor);
      assert(socket?.chunks.every(({ length }) => length <= CHUNK_BYTES));
      assertEquals(
        JSON.stringify(socket?.items),
        JSON.stringify(items.slice(at + 1)),
      );
    }
    const total = items.length - 1;
    assertEquals(counts, { decoded: total, encoded: total });
  });

  test("share one limit among groups, and let a dropped reader resume", async (world) => {
    const quiet = await start(world, { group: 1 });
    const busy = await start(world, { group: 2 });
    const stalled = present((await quiet.open(1, 3))[0]);
    const text = "x".repeat(100_000);
    await world.value(quiet.emit(1, "first"));
    await world.value(quiet.emit(1, text));
    const healthy = present((await busy.open(1))[0]);
    // JSON needs six bytes for this character.
    for (let bytes = 0; bytes < MAX_CACHE_BYTES; bytes += 6e6) {
      await world.value(busy.emit(1, "\0".repeat(1e6)));
    }
    await world.value(stalled.read());
    assertEquals([stalled.items.length, healthy.isClosed], [1, false]);
    const [resumed] = await quiet.open(1, Infinity, stalled.items[0]?.cursor);
    assertEquals(resumed?.items.map(({ event }) => event), [{ text }]);
  });

  test("put no ping into an event that is sent slowly", async (world) => {
    const { emit, open } = await start(world, { group: 1 });
    const slow = present((await open(1, 2))[0]);
    const text = "x".repeat(100_000);
    await world.value(emit(1, text));
    await world.advance(PING_MS + 500);
    void slow.read();
    await world.settle();
    assertEquals(slow.items.map(({ event }) => event), [{ text }]);
  });

  test("batch the writes to many readers, who lose nothing by the delay", async (world) => {
    const limits = { maxFeedEvents: 1 };
    const { emit, open } = await start(world, { group: 1, limits });
    const sockets = await open(300);
    for (let ms = 0; ms < 100; ms += 2) {
      void emit(1, `${ms}`);
      await world.advance(2);
    }
    await world.advance(100);
    assert(sockets.every(({ items }) => items.length === 50));
    // Each event alone would take 15,000 writes.
    assert(countChunks(sockets) < 2_000, `${countChunks(sockets)} writes`);
  });
});
