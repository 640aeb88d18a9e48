/** Contacts `HOST:PORT` in the given ways, and prints how each has ended. */
import process from "node:process";
import { connect, isRaftError } from "@balsa/raft/client";
import { fetchBackup } from "@balsa/raft/recovery";
import { WebSocketTransport } from "@balsa/raft/transports/websocket";
import type { newCounter } from "../../support/rpc/machine.ts";

const [host, file = "", ...ways] = process.argv.slice(2);
const headers = { authorization: "Bearer secret" };
const client = connect<typeof newCounter>(`http://${host}`, { headers });

async function dial(): Promise<never> {
  const { promise, reject } = Promise.withResolvers<never>();
  const transport = new WebSocketTransport({ secret: "s".repeat(64) });
  await transport.start(
    { address: "ws://own.invalid", deployment: "test" },
    {
      receive: () => {},
      refused: () => {},
      snapshot: () => Promise.resolve(),
      peerState: (_, state) => "reason" in state && reject(state.reason),
    },
  );
  transport.send(`ws://${host}`, []);
  return await promise;
}

const WAYS: Record<string, () => Promise<unknown>> = {
  call: () => client.commands.add(1),
  watch: () => client.watch()[Symbol.asyncIterator]().next(),
  live: () => client.live.total()[Symbol.asyncIterator]().next(),
  backup: () => fetchBackup({ url: `http://${host}/backup`, headers, file }),
  dial,
};

for (const way of ways) {
  const error = await WAYS[way]?.().catch((error) => error);
  console.log(`${way}: ${isRaftError(error) ? error.code : "other"}: ${error}`);
}
process.exit(0);
