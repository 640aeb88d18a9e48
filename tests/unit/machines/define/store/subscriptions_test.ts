import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import * as z from "zod";
import { defineMachine, HandlerError, Table } from "../../../../../mod.ts";
import type { Subscriber } from "../../../../../src/contracts/named_calls.ts";
import { isSame } from "../../../../../src/util/is_same.ts";
import { scaled } from "../../../../support/effort.ts";
import {
  accepting,
  Leader,
  snapshotBytes,
  toStream,
} from "../../../../support/machines/define/support.ts";
import { type Draw, drawFrom } from "../../../../support/random.ts";

const state = {
  motto: "",
  names: new Table<string, number>(),
  notes: new Table({
    key: z.tuple([z.string(), z.int()]),
    row: z.object({ tag: z.int(), text: z.string() }),
    indexes: { byTag: { on: [0, "tag"] }, byText: { on: ["text"] } },
  }),
};

type Work = (given: typeof state) => unknown;

/** Functions are not plain data, so calls refer to them by position. */
const works: Work[] = [];
const newMachine = defineMachine({
  state,
  commands: {
    run: {
      input: accepting<number>(),
      run: (state, at) => void works[at]?.(state),
    },
  },
  queries: { read: (given, at: number) => works[at]?.(given as typeof state) },
});

function write(leader: Leader, work: Work): void {
  leader.call("run", works.push(work) - 1);
}

class Reader implements Subscriber {
  wakeCount = 0;
  unsubscribe?: () => void;
  readonly read: (subscriber?: Subscriber) => unknown;
  last: unknown;

  constructor({ machine }: Leader, work: Work) {
    const input = works.push(work) - 1;
    this.read = (subscriber) =>
      machine.query({ name: "read", input, subscriber });
    this.last = this.read(this);
  }

  wake(): void {
    this.wakeCount++;
  }
}

function drawQuery(draw: Draw): Work {
  const [tenant, id, limit] = [`t${draw(3)}`, draw(6), draw(4)];
  const reverse = draw(2) === 0;
  const queries: Work[] = [
    ({ motto }) => motto,
    ({ names }) => [...names.entries({ prefix: tenant, limit, reverse })],
    ({ names }) => names.has(`${tenant}${id}`),
    ({ notes }) => notes.size,
    ({ notes }) => notes.count({ prefix: [], from: [tenant, id] }),
    ({ notes }) => [...notes.entries({ prefix: [tenant], limit, reverse })],
    (
      { notes },
    ) => [...notes.keys({ prefix: [], after: [tenant, id], limit, reverse })],
    ({ notes }) => notes.index("byTag").get(tenant, id % 3),
    ({ notes }) => notes.index("byTag").count({ prefix: [tenant, id % 3] }),
    ({ notes }) => notes.index("byText").count({ prefix: [`${id % 3}`] }),
    ({ notes }) => [...notes.index("byText").values({ limit, reverse })],
    ({ notes }) => {
      if (notes.get([tenant, id])) throw new HandlerError("banned");
    },
  ];
  return queries[draw(queries.length)] as Work;
}

function drawWrite(draw: Draw): Work {
  const [tenant, id] = [`t${draw(3)}`, draw(6)];
  const row = { tag: draw(3), text: `${draw(3)}` };
  const writes: Work[] = [
    (state) => state.motto = row.text,
    ({ names }) => names.set(`${tenant}${id}`, row.tag),
    ({ names }) => names.deleteRange({ prefix: tenant }),
    ...Array<Work>(6).fill(({ notes }) => notes.set([tenant, id], row)),
    ({ notes }) => notes.delete([tenant, id]),
    ({ notes }) => notes.deleteRange({ prefix: [tenant] }),
    ({ notes }) => notes.deleteRange({ from: [tenant, id], to: ["t2", 2] }),
    ({ notes }) => id === 0 && notes.clear(),
  ];
  return writes[draw(writes.length)] as Work;
}

describe("A subscriber", () => {
  it("is woken, once, whenever the reply to its query changes", () => {
    for (let seed = 0; seed < scaled(3); seed++) {
      const draw = drawFrom(seed);
      const leader = new Leader(newMachine);
      const readers = Array.from(
        { length: 40 },
        () => new Reader(leader, drawQuery(draw)),
      );
      for (let step = 0; step < 80; step++) {
        const writes = Array.from(
          { length: 1 + draw(3) },
          () => drawWrite(draw),
        );
        write(leader, (state) => writes.forEach((work) => work(state)));
        for (const reader of readers) {
          assert(reader.wakeCount <= 1);
          if (reader.wakeCount === 1) reader.last = reader.read(reader);
          else assert(isSame(reader.read(), reader.last), `seed ${seed}`);
          reader.wakeCount = 0;
        }
      }
    }
  });

  it("is not woken by a write beside, between or beyond what it has read", () => {
    const leader = new Leader(newMachine);
    const put = (tenant: string, id: number, tag = id) =>
      write(
        leader,
        ({ notes }) =>
          notes.set([tenant, id], { tag, text: `${Math.random()}` }),
      );
    for (const id of [1, 2, 5, 9]) put("a", id);
    const readers = ([
      ({ notes }) => [...notes.values({ prefix: ["a"], limit: 2 })],
      ({ notes }) => [notes.get(["a", 1]), notes.get(["a", 9])],
      ({ notes }) => notes.index("byTag").first({ prefix: ["a"] }),
      ({ notes }) => notes.index("byTag").count({ prefix: ["a", 5] }),
      ({ notes }) => notes.first({ prefix: ["a"], offset: 1 }),
      (
        { notes },
      ) => [
        ...notes.index("byTag").keys({
          prefix: ["a"],
          from: ["a", 5],
          reverse: true,
        }),
      ],
    ] satisfies Work[]).map((work) => new Reader(leader, work));
    put("b", 1);
    put("a", 3);
    put("a", 5);
    write(leader, ({ notes }) => notes.deleteRange({ prefix: ["b"] }));
    write(leader, (state) => state.motto = "new");
    assertEquals(readers.map(({ wakeCount }) => wakeCount), Array(6).fill(0));
    put("a", 1, 5);
    assertEquals(readers.map(({ wakeCount }) => wakeCount), Array(6).fill(1));
  });

  it("is woken by any row of a query that has read thousands", () => {
    const leader = new Leader(newMachine);
    write(leader, () => {});
    const ids = Array.from({ length: 2_000 }, (_, id) => id);
    for (const id of [0, 700, 1_999]) {
      const reader = new Reader(
        leader,
        ({ names }) => ids.map((id) => names.has(`${id}`)),
      );
      write(leader, ({ names }) => names.set(`${id}`, 1));
      assertEquals(reader.wakeCount, 1);
    }
  });

  it("is woken by a snapshot, unless it has unsubscribed", async () => {
    const leader = new Leader(newMachine);
    write(leader, () => {});
    const readers = [0, 1].map(() => new Reader(leader, () => 0));
    readers[1]?.unsubscribe?.();
    await leader.machine.restore(toStream(await snapshotBytes(leader.machine)));
    assertEquals(readers.map(({ wakeCount }) => wakeCount), [1, 0]);
  });
});
