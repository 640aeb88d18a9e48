import { assert, assertEquals, assertMatch } from "@std/assert";
import { describe, it } from "node:test";
import { until } from "../../../../../tests/support/waiting.ts";
import { describeOutcome, put, rpc, watch } from "../../support/etcd/client.ts";
import {
  cutOff,
  type EtcdMember,
  onOneMember,
  withMembers,
} from "../../support/etcd/cluster.ts";

const key = Uint8Array.of(97);

/** Returns the status and the body of the response. */
async function get(
  { server }: EtcdMember,
  path: string,
  init?: RequestInit,
): Promise<string> {
  const response = await fetch(`http://127.0.0.1:${server.port}${path}`, init);
  return `${response.status} ${await response.text()}`;
}

describe("the health checks on the port for etcd clients", () => {
  it(
    "need no token, and write nothing",
    onOneMember(async (member) => {
      assertEquals(await get(member, "/livez"), "200 ok\n");
      assertEquals(await get(member, "/readyz"), "200 ok\n");
      assertEquals(
        await get(member, "/health"),
        '200 {"health":"true","reason":""}',
      );
      assertEquals(member.machine.revision, 0);
    }, { authenticate: () => false }),
  );

  it("report a member without a leader as alive, but not as ready", () =>
    withMembers(3, async (...members) => {
      const member = await cutOff(members);
      assertEquals(
        await get(member, "/livez?verbose"),
        "200 [+]serializable_read ok\nok\n",
      );
      assertMatch(
        await get(member, "/readyz"),
        /^503 (\[\+\].*\n){2}\[-\]linearizable_read failed: etcdserver: .*\n\[\+\]non_learner ok\n/,
      );
      assertMatch(await get(member, "/readyz/linearizable_read"), /^503 \[-\]/);
      assertEquals(
        await get(member, "/readyz?exclude=linearizable_read"),
        "200 ok\n",
      );
      assertMatch(await get(member, "/health"), /^503 .*"RAFT NO LEADER"/);
      assertMatch(await get(member, "/health?serializable=true"), /^200 /);
    }, { timeoutMs: 50 }));

  it(
    "report a full store, and a member that is about to stop",
    onOneMember(async (member) => {
      await member.client.call(put, { key, value: new Uint8Array(20_000) });
      await until(() => member.machine.isFull);
      assertMatch(await get(member, "/health"), /^503 .*"ALARM NOSPACE"/);
      assertMatch(await get(member, "/health?exclude=NOSPACE"), /^200 /);
      member.group.drain();
      assertMatch(await get(member, "/readyz"), /^503 [^]*server stopped/);
    }, { maxStateBytes: 10_000 }),
  );
});

describe("the metrics on the port for etcd clients", () => {
  it(
    "need the token, and count the calls of gRPC and of the gateway",
    onOneMember(async (member) => {
      const { client } = member;
      const token = { token: "secret" };
      assertMatch(await get(member, "/metrics"), /^401 /);
      await client.call(put, { key }, token);
      await describeOutcome(client.call(put, { key }, { token: "wrong" }));
      await describeOutcome(
        client.call(rpc("KV/Odd", "Empty", "Empty"), {}, token),
      );
      await get(member, "/v3/kv/put", {
        method: "POST",
        headers: { authorization: "secret" },
        body: JSON.stringify({ key: btoa("a") }),
      });
      const stream = client.stream(watch, token);
      stream.send({ createRequest: { key } });
      await stream.until((responses) => responses.length === 1);
      const samples = async () => {
        const headers = { authorization: "Bearer secret" };
        const text = await get(member, "/metrics", { headers });
        return text.match(/(?<=^balsa_kv_etcd_)(calls|watches|\w+_count).*/gm);
      };
      assertEquals(await samples(), [
        'calls_total{method="Put",code="OK"} 2',
        'calls_total{method="Put",code="Unauthenticated"} 1',
        'calls_total{method="other",code="Unimplemented"} 1',
        'call_duration_seconds_count{method="Put"} 3',
        "watches 1",
      ]);
      stream.close();
      await until(async () => (await samples())?.includes("watches 0"));
      const canceled = 'calls_total{method="Watch",code="Canceled"} 1';
      assert((await samples())?.includes(canceled));
    }, { authenticate: (password) => password === "secret" }),
  );
});
