import { assert, assertEquals } from "@std/assert";
import { describe, it } from "node:test";
import { gzipSync } from "node:zlib";
import { encodeFrame } from "../../../etcd/protobuf.ts";
import {
  describeOutcome,
  put,
  Status,
  type TestClient,
  watch,
} from "../../support/etcd/client.ts";
import { onOneMember } from "../../support/etcd/cluster.ts";

const KIB = 1024;

/**
 * Sends a request of this length, from 17 KiB to 2 MiB. Returns the outcome.
 */
function send(client: TestClient, length: number): Promise<string> {
  const request = { key: Uint8Array.of(97), value: new Uint8Array(length - 7) };
  return describeOutcome(client.call(put, request));
}

describe("the etcd request size limit", () => {
  it(
    "matches etcd's errors and thresholds",
    onOneMember(async ({ client }) => {
      const sizes = [100 * KIB - 17, 100 * KIB - 16, 612 * KIB, 612 * KIB + 1];
      assertEquals(await Promise.all(sizes.map((it) => send(client, it))), [
        "ok",
        `${Status.InvalidArgument} etcdserver: request is too large`,
        `${Status.InvalidArgument} etcdserver: request is too large`,
        `${Status.ResourceExhausted} grpc: received message larger than max (626689 vs. 626688)`,
      ]);
    }, { maxRequestBytes: 100 * KIB }),
  );

  it(
    "applies to compressed requests after their decompression",
    onOneMember(async ({ client }) => {
      const key = Uint8Array.of(97);
      const gzip = (frame: Uint8Array) => gzipSync(frame.subarray(5));
      const [small, large] = [99, 101].map((size) =>
        gzip(
          encodeFrame("PutRequest", { key, value: new Uint8Array(size * KIB) }),
        )
      );
      assert(small !== undefined && large !== undefined);
      // The last four bytes declare the length.
      const lying = Uint8Array.of(...large.subarray(0, -4), 9, 0, 0, 0);
      const headers = { "grpc-encoding": "gzip" };
      const codes = [small, large, lying].map(async (bytes) => {
        const call = client.stream(put, headers);
        call.sendCompressed(bytes);
        call.endRequests();
        return (await call.ended)?.code;
      });
      assertEquals(await Promise.all(codes), [
        undefined,
        Status.InvalidArgument,
        Status.InvalidArgument,
      ]);
      const stream = client.stream(watch, headers);
      const createRequest = { key, startRevision: 1 };
      stream.sendCompressed(
        gzip(encodeFrame("WatchRequest", { createRequest })),
      );
      await stream.until((responses) => responses.length === 2);
      const events = stream.responses[1]?.events ?? [];
      assertEquals(events.map(({ kv }) => kv?.value.length), [99 * KIB]);
    }, { maxRequestBytes: 100 * KIB }),
  );
});
