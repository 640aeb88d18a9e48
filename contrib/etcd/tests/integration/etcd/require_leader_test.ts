import { assertEquals, assertRejects } from "@std/assert";
import { describe, it } from "node:test";
import { until } from "../../../../../tests/support/waiting.ts";
import {
  CallError,
  put,
  Status,
  status,
  watch,
} from "../../support/etcd/client.ts";
import { cutOff, withMembers } from "../../support/etcd/cluster.ts";

const HAS_LEADER = { hasleader: "true" };
const key = Uint8Array.of(97);

describe("calls that require a leader", () => {
  it("wait for the end of an election", () =>
    withMembers(3, async (...members) => {
      await members[0]?.client.call(put, { key });
      const { client, network } = await cutOff(members);
      const stream = client.stream(watch, HAS_LEADER);
      stream.send({ createRequest: { key, startRevision: 3 } });
      await stream.until((responses) => responses.length === 1);
      const written = client.call(put, { key }, HAS_LEADER);
      assertEquals((await client.call(status, {}, HAS_LEADER)).leader, 0);
      network.heal();
      await written;
      await stream.until((responses) => responses[1]?.events.length === 1);
    }, { noLeaderMs: 600_000, timeoutMs: 600_000 }));

  it("end on a member that stays cut off, while other streams continue", () =>
    withMembers(3, async (...members) => {
      await members[0]?.client.call(put, { key });
      const [strict, lenient] = [HAS_LEADER, {}].map((headers) =>
        members[0]?.client.stream(watch, headers)
      );
      const { client, group, network, server } = await cutOff(members);
      assertEquals((await strict?.ended)?.message, "etcdserver: no leader");
      await assertRejects(
        () => client.call(status, {}, HAS_LEADER),
        CallError,
        "etcdserver: no leader",
      );
      const response = await fetch(
        `http://127.0.0.1:${server.port}/v3/maintenance/status`,
        {
          method: "POST",
          headers: { "grpc-metadata-hasleader": "true" },
        },
      );
      assertEquals(
        [response.status, (await response.json()).code],
        [503, Status.Unavailable],
      );
      lenient?.send({ createRequest: { key, startRevision: 2 } });
      await lenient?.until((responses) => responses.length === 2);
      network.heal();
      await until(() => group.status().leader !== null);
      await client.call(status, {}, HAS_LEADER);
    }, { noLeaderMs: 1 }));
});
