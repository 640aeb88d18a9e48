import { assert, assertEquals, assertMatch } from "@std/assert";
import * as fc from "fast-check";
import { describe, it, mock } from "node:test";
import { type KvCommand, KvMachine } from "@balsa/raft/machines/kv";
import { JSON_FORMAT } from "../../../etcd/json.ts";
import { EtcdStore } from "../../../etcd/store.ts";
import { Watches } from "../../../etcd/watch.ts";
import { range, Status, watch } from "../../support/etcd/client.ts";
import { onOneMember, withMembers } from "../../support/etcd/cluster.ts";

const ALL = { key: Uint8Array.of(0), rangeEnd: Uint8Array.of(0) };
const put = (key: string) =>
  ({ type: "put", key, value: new Uint8Array() }) as const;
/** Removes all keys that begin with `k`. */
const removal = {
  type: "txn",
  then: [{ type: "deleteRange", key: "k", end: "l" }],
} as const;

describe("watches of EtcdServer", () => {
  it(
    "keep all 64 bits of the ids that the client chooses",
    onOneMember(async ({ client }) => {
      const stream = client.stream(watch);
      const ids = [2n ** 63n - 1n, 2n ** 63n - 2n] as const;
      for (const watchId of ids) {
        stream.send({ createRequest: { ...ALL, watchId } });
      }
      stream.send({ cancelRequest: { watchId: ids[0] } });
      await stream.until((responses) => responses.length === 3);
      assertEquals(stream.responses.map(({ watchId }) => watchId), [
        ...ids,
        ids[0],
      ]);
      stream.close();
    }),
  );

  it(
    "get a progress notification before the server stops, if they are idle",
    onOneMember(async ({ client, group, server }) => {
      const stream = client.stream(watch);
      const [quiet, busy] = ["quiet", "busy"].map((key) =>
        new TextEncoder().encode(key)
      );
      stream.send({ createRequest: { key: quiet } });
      stream.send({ createRequest: { key: busy } });
      stream.send({ createRequest: { key: quiet, startRevision: 100 } });
      await stream.until((responses) => responses.length === 3);
      await group.propose(put("busy"));
      await stream.until((responses) => responses.length === 4);
      void server.close();
      assertEquals((await stream.ended)?.code, Status.Unavailable);
      const [event, ...rest] = stream.responses.slice(3);
      assertEquals(
        rest.map((
          { events, header, watchId },
        ) => [watchId, header?.revision, events]),
        [[0, event?.header?.revision, []]],
      );
    }),
  );

  it(
    "end their stream when no watch is left and the client sends no more requests",
    onOneMember(async ({ client, group }) => {
      const createRequest = { key: new TextEncoder().encode("a") };
      const [open, closed] = [client.stream(watch), client.stream(watch)];
      for (const stream of [open, closed]) {
        stream.send({ createRequest });
        stream.send({ createRequest });
        stream.send({ cancelRequest: { watchId: 0 } });
      }
      open.endRequests();
      closed.send({ cancelRequest: { watchId: 1 } });
      closed.endRequests();
      assertEquals(await closed.ended, undefined);
      await group.propose(put("a"));
      await open.until((responses) => responses.at(-1)?.events.length === 1);
      open.close();
    }),
  );

  it(
    "report changes that are applied and compacted in the same batch",
    onOneMember(async ({ client, group }) => {
      const stream = client.stream(watch);
      stream.send({ createRequest: ALL });
      await stream.until((responses) => responses.length === 1);
      const compact = { type: "compact", revision: 2 } as const;
      const commands = [put("a"), put("b"), compact, put("c")];
      await group.propose({ type: "batch", commands });
      await stream.until((responses) =>
        responses.at(-1)?.canceled === true ||
        responses.at(-1)?.header?.revision === 4
      );
      const events = stream.responses.flatMap(({ events }) => events);
      assertEquals(events.map(({ kv }) => kv?.modRevision), [2, 3, 4]);
      stream.close();
    }),
  );

  it(
    "are cancelled as compacted if they start at the latest revision and its changes are gone",
    onOneMember(async ({ client, group }) => {
      await client.call(range, ALL);
      await group.propose(put("a"));
      await group.propose({ type: "compact", revision: 2 });
      const stream = client.stream(watch);
      for (const startRevision of [2, 3]) {
        stream.send({ createRequest: { ...ALL, startRevision } });
      }
      await stream.until((responses) => responses.length >= 2);
      await group.propose(put("b"));
      await stream.until((responses) => responses.at(-1)?.events.length === 1);
      const ended = stream.responses.filter(({ canceled }) => canceled);
      assertEquals(
        ended.map(({ compactRevision, watchId }) => [watchId, compactRevision]),
        [[0, 3]],
      );
      assertEquals(stream.responses.at(-1)?.watchId, 1);
      stream.close();
    }),
  );

  it(
    "report changes batched with a deletion that overflows the history",
    onOneMember(async ({ client, group }) => {
      await client.call(range, ALL);
      const then = Array.from({ length: 30 }, (_, at) => put(`k${at}`));
      await group.propose({ type: "txn", then });
      const stream = client.stream(watch);
      stream.send({ createRequest: ALL });
      await stream.until((responses) => responses.length === 1);
      const commands = [put("a"), removal, put("b"), put("c")];
      await group.propose({ type: "batch", commands });
      await stream.until((responses) =>
        responses.at(-1)?.canceled === true ||
        responses.at(-1)?.header?.revision === 6
      );
      const events = stream.responses.flatMap(({ events }) => events);
      assertEquals(
        events.map(({ kv }) => kv?.modRevision),
        [3, ...Array(30).fill(4), 5, 6],
      );
      stream.close();
    }, { history: 10 }),
  );

  it(
    "do not report the store's initialization, even if two members propose it",
    onOneMember(async ({ client, group }) => {
      const stream = client.stream(watch);
      stream.send({ createRequest: ALL });
      await stream.until((responses) => responses.length === 1);
      // The machine of the other member has not applied the first change yet.
      const machine = new KvMachine();
      await new EtcdStore({ group, machine }).catchUp();
      await group.propose(put("a"));
      await stream.until((responses) =>
        responses.at(-1)?.header?.revision === 2
      );
      const events = stream.responses.flatMap(({ events }) => events);
      assertEquals(events.map(({ kv }) => kv?.modRevision), [2]);
      stream.close();
    }),
  );

  it(
    "are refused as compacted if their start revision is negative",
    onOneMember(async ({ client }) => {
      const stream = client.stream(watch);
      stream.send({ createRequest: { ...ALL, startRevision: -1 } });
      await stream.until((responses) => responses.length === 1);
      const { canceled, cancelReason, created, watchId } =
        stream.responses[0] ?? {};
      assertEquals([watchId, created, canceled], [-1, true, true]);
      assertMatch(cancelReason ?? "", /^etcdserver: mvcc: .* compacted$/);
    }),
  );

  for (const history of [10_000, "manual"] as const) {
    it(`can resume on another member after 12,000 writes to other keys, with the history ${history}`, () =>
      withMembers(2, async (first, second) => {
        assert(first !== undefined && second !== undefined);
        const key = new TextEncoder().encode("quiet");
        const stream = first.client.stream(watch);
        stream.send({ createRequest: { key, progressNotify: true } });
        // The member responds to this request after all earlier changes.
        const createAnother = async (watchId: number) => {
          stream.send({ createRequest: { key, watchId } });
          await stream.until((all) => all.some((it) => it.watchId === watchId));
        };
        await createAnother(7);
        const commands = Array.from({ length: 1_000 }, () => put("busy"));
        for (let count = 0; count < 12; count++) {
          await first.group.propose({ type: "batch", commands });
        }
        await createAnother(8);
        const of = (id: number) =>
          stream.responses.filter((it) => it.watchId === id);
        assertEquals(of(7).length, 1, "it has not asked for notifications");
        // The first member fails without a final notification. With manual
        // compaction, even a watch without notifications survives.
        const id = history === "manual" ? 7 : 0;
        const startRevision = (of(id).at(-1)?.header?.revision ?? 0) + 1;
        await second.group.propose(put("quiet"));
        const next = second.client.stream(watch);
        next.send({ createRequest: { key, startRevision } });
        await next.until((responses) => responses.length === 2);
        assertEquals(next.responses[1]?.events[0]?.kv?.key, key);
      }, { history, progressMs: 600_000 }));
  }

  it(
    "are refused while their shared memory budget is exhausted",
    onOneMember(async ({ group, machine }) => {
      await group.propose(put("a"));
      const all = new Watches(new EtcdStore({ group, machine }), 600_000);
      let last = "";
      const open = () =>
        all.method.open(JSON_FORMAT, {
          send: (response) =>
            Promise.resolve(void (last = JSON.stringify(response))),
          end: (error) => assertEquals(error, undefined),
        });
      const [greedy, other] = [open(), open()];
      const request = { createRequest: { key: btoa("a"), startRevision: 2 } };
      for (let at = 0; at < 10_001; at++) await greedy.receive(request);
      assertEquals(all.count, 10_001);
      // Simulate a quarter of a million more watches.
      all.bytes += 250 * 1024 * 1024;
      await other.receive(request);
      assertMatch(last, /"canceled":true.*too many watches/);
      greedy.close();
      await other.receive(request);
      assertEquals(all.count, 1);
      other.close();
    }),
  );

  it("report no progress before their start revision", () =>
    withMembers(1, async (member) => {
      assert(member !== undefined);
      const { group, machine } = member;
      const { method } = new Watches(new EtcdStore({ group, machine }), 5_000);
      /** The names of the fields of each response. */
      const responses: string[][] = [];
      mock.timers.enable({ apis: ["setInterval"] });
      const receiver = method.open(JSON_FORMAT, {
        send(response) {
          responses.push(Object.keys(response ?? {}));
          return Promise.resolve();
        },
        end: (error) => assertEquals(error, undefined),
      });
      const askForProgress = async () => {
        mock.timers.tick(5_000);
        await receiver.receive({ progress_request: {} });
        return responses.splice(0);
      };
      const key = btoa("b");
      const withoutWatches = await askForProgress();
      await receiver.receive({
        create_request: { key, start_revision: 2, progress_notify: true },
      });
      const before = await askForProgress();
      await group.propose(put("a"));
      const after = await askForProgress();
      receiver.close();
      mock.timers.reset();
      assertEquals(withoutWatches, []);
      assertEquals(before, [["header", "created"]]);
      assertEquals(after, [["header"], ["header", "watch_id"]]);
    }));

  it("wake only for their own keys, and outlive the history of all others", () =>
    withMembers(1, async (member) => {
      assert(member !== undefined);
      const key = fc.stringMatching(/^[a-d]{1,3}$/);
      const range = fc.tuple(key, fc.option(key)).map(([from, to]) => ({
        from,
        to: to !== null && to > from ? to : `${from}\0`,
      }));
      const streams = fc.array(fc.array(range, { maxLength: 3 }), {
        minLength: 8,
      });
      const batches = fc.array(fc.array(key, { minLength: 1, maxLength: 6 }), {
        minLength: 10,
      });
      const property = fc.property(
        streams,
        batches,
        async (streams, batches) => {
          const machine = new KvMachine();
          const apply = (commands: readonly KvCommand[]) =>
            machine.apply(
              commands.map((command) => ({ index: 1, term: 1, command })),
            );
          apply([{ type: "setHistory", changes: 2, bytes: 1_000 }]);
          const store = new EtcdStore({ group: member.group, machine });
          store.prepare = () => Promise.resolve();
          const { method } = new Watches(store, 60_000);
          const clients = await Promise.all(streams.map(async (ranges) => {
            const seen: string[] = [];
            const receiver = method.open(JSON_FORMAT, {
              send(response) {
                const { canceled, events = [], watch_id: id = 0 } = Object(
                  response,
                );
                if (canceled) seen.push("canceled");
                for (const { kv } of events) {
                  seen.push(`${id} ${kv.mod_revision}`);
                }
                return Promise.resolve();
              },
              end: (error) => assertEquals(error, undefined),
            });
            for (const { from, to } of ranges) {
              await receiver.receive({
                create_request: {
                  key: btoa(from),
                  range_end: btoa(to),
                  start_revision: 1,
                },
              });
            }
            return { ranges, receiver, seen };
          }));
          const reads = mock.method(machine, "changesAfter");
          try {
            for (const keys of batches) {
              const first = machine.revision + 1;
              const earlier = reads.mock.callCount();
              apply(keys.map(put));
              await new Promise((next) => setTimeout(next));
              let matchCount = 0;
              for (const { ranges, seen } of clients) {
                const expected = ranges.flatMap(({ from, to }, id) =>
                  keys.flatMap((key, at) =>
                    key >= from && key < to ? [`${id} ${first + at}`] : []
                  )
                );
                assertEquals(seen.splice(0).sort(), expected.sort());
                if (expected.length > 0) matchCount++;
              }
              // One read finds the streams.
              assertEquals(reads.mock.callCount() - earlier, 1 + matchCount);
            }
          } finally {
            for (const { receiver } of clients) receiver.close();
          }
          assertEquals(machine.watchers.size, 0);
        },
      );
      await fc.assert(property, { numRuns: 15, seed: 1 });
    }));

  it("yield to the event loop while matching a large number of changes", () =>
    withMembers(1, async (member) => {
      assert(member !== undefined);
      const { group, machine } = member;
      const { method } = new Watches(new EtcdStore({ group, machine }), 5_000);
      let tick = 0;
      const timer = setInterval(() => tick += 1, 0);
      let reported = -1;
      const receiver = method.open(JSON_FORMAT, {
        send(response) {
          if (JSON.stringify(response).includes("events")) reported = tick;
          return Promise.resolve();
        },
        end: (error) => assertEquals(error, undefined),
      });
      await group.propose(put("a"));
      const digits = { key: btoa("0"), "range_end": btoa(":") };
      for (let count = 0; count < 500; count++) {
        await receiver.receive({
          create_request: { ...digits, filters: ["NOPUT"] },
        });
      }
      await receiver.receive({ create_request: { key: btoa("999") } });
      const commands = Array.from({ length: 1_000 }, (_, at) => put(`${at}`));
      let applied = -1;
      void machine.changed().then(() => applied = tick);
      await group.propose({ type: "batch", commands });
      while (reported === -1) await new Promise((next) => setTimeout(next));
      receiver.close();
      clearInterval(timer);
      assert(reported > applied, `${reported} > ${applied}`);
    }));

  for (const isFirst of [true, false]) {
    const moment = isFirst ? "before" : "after";
    it(`end as compacted if the history loses their changes ${moment} they have read the first ones`, () =>
      withMembers(1, async (member) => {
        assert(member !== undefined);
        const { group } = member;
        // The watches read at most 50,000 changes before they let timers run.
        const count = 50_001;
        const machine = new KvMachine();
        const apply = (...commands: readonly KvCommand[]) =>
          machine.apply(
            commands.map((command) => ({ index: 1, term: 1, command })),
          );
        apply(
          { type: "setHistory", changes: count, bytes: 1_000_000 },
          put("a"),
          { type: "delete", key: "a" },
          ...Array.from({ length: count - 2 }, () => put("a")),
        );
        const store = new EtcdStore({ group, machine });
        // This machine is not that of the group, so it never gets a cluster ID.
        store.prepare = () => Promise.resolve();
        const { method } = new Watches(store, 5_000);
        const responses: string[] = [];
        const receiver = method.open(JSON_FORMAT, {
          send(response) {
            responses.push(JSON.stringify(response));
            return Promise.resolve();
          },
          end: (error) => assertEquals(error, undefined),
        });
        const create = (key: string) =>
          receiver.receive({
            create_request: {
              key: btoa(key),
              start_revision: 1,
              filters: ["NOPUT"],
            },
          });
        // This watch uses up the budget of the current turn.
        if (isFirst) await create("other");
        // This timer was set first, so it fires before the watch's.
        setTimeout(() =>
          apply({ type: "compact", revision: count - 1 }, put("a"))
        );
        await create("a");
        receiver.close();
        const events = responses.filter((response) =>
          response.includes("DELETE")
        );
        assertEquals(events.length, isFirst ? 0 : 1);
        assertMatch(responses.at(-1) ?? "", /"compact_revision":"50001"/);
      }));
  }
});
