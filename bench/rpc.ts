/**
 * Compares remote calls with a hand-written route, which has no timeouts and
 * cannot be retried safely.
 *
 * @module
 */
import { connect } from "@balsa/raft/client";
import { MemberCluster } from "./member_cluster.ts";
import type { newStore } from "./rpc_member.ts";
import type { Context } from "./servers.ts";
import { spread, type Table } from "./stats.ts";

type Put = (row: { key: number; value: string }) => Promise<unknown>;

export async function measureRpc(context: Context): Promise<Table[]> {
  await using cluster = await MemberCluster.start(context, "rpcMember", {});
  const url = `http://127.0.0.1:${await cluster.ask(
    await cluster.leader(),
    "port",
  )}`;
  const { put } = connect<typeof newStore>(`${url}/rpc`).commands;
  const byHand: Put = async (row) => {
    const response = await fetch(`${url}/put`, {
      method: "POST",
      headers: { "content-type": "application/json" },
      body: JSON.stringify(row),
    });
    return await response.json();
  };
  const rows = [];
  for (const inFlight of [64, 1]) {
    const rates = [];
    for (let round = 0; round <= context.rounds; round++) {
      const hand = await measureRate(byHand, inFlight, context);
      const client = await measureRate(put, inFlight, context);
      // The first round is the warm-up.
      if (round > 0) rates.push({ client, hand });
    }
    rows.push([
      `${inFlight}`,
      spread(rates.map(({ hand }) => hand)),
      spread(rates.map(({ client }) => client)),
      spread(rates.map(({ client, hand }) => 100 * client / hand)),
    ]);
  }
  const head = ["in flight", "calls/s by hand", "calls/s with the client", "%"];
  return [{ title: "Remote calls", head, rows }];
}

async function measureRate(
  put: Put,
  inFlight: number,
  { seconds }: Context,
): Promise<number> {
  const value = "v".repeat(64);
  const startedAt = performance.now();
  const elapsed = () => (performance.now() - startedAt) / 1_000;
  let count = 0;
  await Promise.all(Array.from({ length: inFlight }, async () => {
    while (elapsed() < seconds) await put({ key: count++ % 1_000, value });
  }));
  return count / elapsed();
}
