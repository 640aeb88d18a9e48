import { assert, assertEquals } from "@std/assert";
import { describe, it } from "node:test";
import { JSON_FORMAT } from "../../../etcd/json.ts";
import { kvMethods } from "../../../etcd/kv.ts";
import { PROTOBUF } from "../../../etcd/protobuf.ts";
import type { Format } from "../../../etcd/service.ts";
import { EtcdStore, keyValue } from "../../../etcd/store.ts";
import { onOneMember } from "../../support/etcd/cluster.ts";

const encoder = new TextEncoder();
const LIMIT = 4_100;

/** Returns a function that tells whether timers have run since this call. */
function watchTimers(): () => boolean {
  let hasRun = false;
  setTimeout(() => hasRun = true, 0);
  return () => hasRun;
}

describe("a long range of EtcdServer", () => {
  it(
    "lets timers run while the server reads and encodes it",
    onOneMember(async ({ group, machine }) => {
      const value = new Uint8Array(1);
      for (let first = 0; first < 5_000; first += 1_000) {
        const commands = Array.from(
          { length: 1_000 },
          (_, at) => ({ type: "put", key: `${first + at}`, value }) as const,
        );
        await group.propose({ type: "batch", commands });
      }
      const store = new EtcdStore({ group, machine });
      await store.catchUp();
      const found = [...machine.entries({ key: "1", end: "5" })];
      const response = {
        header: store.header(),
        kvs: found.slice(0, LIMIT).map((item) => keyValue(item)),
        more: true,
        count: found.length,
      };
      assertEquals([found[0]?.key, found.at(-1)?.key], ["1", "4999"]);

      const range = kvMethods(store).Range;
      assert(range?.type === "unary");
      const entries = machine.entries.bind(machine);
      const check = async <D>(format: Format<D>) => {
        let hasPaused = () => false;
        machine.entries = (range) => {
          hasPaused = watchTimers();
          return entries(range);
        };
        const encode: typeof format.encode = (name, message) => {
          assert(hasPaused());
          hasPaused = watchTimers();
          return format.encode(name, message);
        };
        const request = format.encode("RangeRequest", {
          key: encoder.encode("1"),
          rangeEnd: encoder.encode("5"),
          limit: LIMIT,
        });
        const { signal } = new AbortController();
        assertEquals(
          await range.respond({ ...format, encode }, request, { signal }),
          format.encode("RangeResponse", response),
        );
      };
      await check(JSON_FORMAT);
      await check({
        ...PROTOBUF,
        decode: (name, frame) => PROTOBUF.decode(name, frame.subarray(5)),
      });
    }),
  );
});

describe("a range with a sort target but no order", () => {
  it(
    "sorts all keys before it applies the limit, unlike etcd",
    onOneMember(async ({ group, machine }) => {
      for (const key of "dcba") {
        await group.propose({ type: "put", key, value: new Uint8Array(1) });
      }
      const range = kvMethods(new EtcdStore({ group, machine })).Range;
      assert(range?.type === "unary");
      const request = JSON_FORMAT.encode("RangeRequest", {
        key: encoder.encode("a"),
        rangeEnd: encoder.encode("z"),
        limit: 1,
        sortTarget: "CREATE",
      });
      const { signal } = new AbortController();
      const response = await range.respond(JSON_FORMAT, request, { signal });
      const { kvs } = JSON_FORMAT.decode("RangeResponse", response);
      assertEquals(kvs.map(({ key }) => String.fromCharCode(...key)), ["d"]);
    }),
  );
});
