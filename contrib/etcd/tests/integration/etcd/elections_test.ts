import { assertEquals, assertRejects } from "@std/assert";
import { describe, it } from "node:test";
import type { MessageName } from "../../../etcd/messages.ts";
import { CallError, type Rpc, Status } from "../../support/etcd/client.ts";
import { onOneMember } from "../../support/etcd/cluster.ts";

const name = new TextEncoder().encode("a");

function method<Q extends MessageName, A extends MessageName>(
  name: string,
  request: Q,
  response: A,
): Rpc<Q, A> {
  return { path: `/v3electionpb.Election/${name}`, request, response };
}

const find = method("Leader", "LeaderRequest", "LeaderResponse");
const campaign = method("Campaign", "CampaignRequest", "CampaignResponse");
const proclaim = method("Proclaim", "ProclaimRequest", "ProclaimResponse");
const observe = method("Observe", "LeaderRequest", "LeaderResponse");
const resign = method("Resign", "ResignRequest", "ResignResponse");

/** Java clients compare the whole text. */
async function assertFails(
  call: Promise<unknown>,
  message: string,
): Promise<void> {
  const error = await assertRejects(() => call, CallError);
  assertEquals(
    [error.code, error.message],
    [Status.FailedPrecondition, message],
  );
}

describe("elections of EtcdServer", () => {
  it(
    "let a former leader resign again, but not proclaim a value",
    onOneMember(async ({ client }) => {
      const { leader } = await client.call(campaign, { name });
      const value = new Uint8Array(1);
      await client.call(proclaim, { leader, value });
      const { kv } = await client.call(find, { name });
      assertEquals(kv?.value, value);
      await client.call(resign, { leader });
      await client.call(resign, { leader });
      await assertFails(
        client.call(proclaim, { leader, value }),
        "election: not leader",
      );
      await assertFails(client.call(find, { name }), "election: no leader");
    }),
  );

  it(
    "let a stream observe only one election",
    onOneMember(async ({ client }) => {
      const stream = client.stream(observe);
      stream.send({ name });
      stream.send({ name });
      assertEquals((await stream.ended)?.code, Status.InvalidArgument);
    }),
  );
});
