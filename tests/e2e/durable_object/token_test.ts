/** Replays the URL token of one Durable Object, as a reader of access logs could. */
import { once } from "node:events";
import { connect } from "node:net";
import { it } from "node:test";
import { assertEquals } from "@std/assert";
import { withToken } from "../../../transports/websocket/token.ts";
import { bundleWorker } from "../../support/e2e/bundle_worker.ts";
import { Workerd } from "./workerd.ts";

/** Requests a WebSocket, and returns the status. */
async function upgrade(edge: Workerd, path: string): Promise<number> {
  const { host, hostname, port } = await edge.url();
  const socket = connect(Number(port), hostname);
  try {
    socket.write([
      `GET ${path} HTTP/1.1`,
      `host: ${host}`,
      "connection: upgrade",
      "upgrade: websocket",
      `sec-websocket-key: ${btoa("sixteen bytes...")}`,
      "sec-websocket-version: 13",
      "\r\n",
    ].join("\r\n"));
    return Number(`${await once(socket, "data")}`.split(" ")[1]);
  } finally {
    socket.destroy();
  }
}

it("creates no object but the one that the token was made for", async () => {
  const [url, secret] = ["wss://w.example/raft", crypto.randomUUID()];
  await using edge = new Workerd(
    await bundleWorker(new URL("./group_worker.ts", import.meta.url)),
    { OPTIONS: { url, secret } },
  );
  const { search } = new URL(withToken(`${url}/weur`, secret));
  for (const name of ["enam", "oc", "weur-2", "weur-987654", "weur/enam"]) {
    assertEquals(await upgrade(edge, `/raft/${name}${search}`), 403, name);
  }
  assertEquals(await upgrade(edge, `/raft/registry${search}`), 404);
  assertEquals(await upgrade(edge, "/raft/weur"), 403);
  assertEquals((await edge.counts()).constructors, 0);
  assertEquals(await upgrade(edge, `/raft/weur${search}`), 101);
});
