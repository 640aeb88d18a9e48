/** Tests the TCP sockets that use Deno's own API. */
import { assertRejects } from "@std/assert";
import { it } from "node:test";
import { setTimeout } from "node:timers/promises";
import { denoSockets } from "../../../transports/tcp/sockets_deno.ts";

it("a pending write fails when its connection is destroyed", async () => {
  using listener = Deno.listen({ hostname: "127.0.0.1", port: 0 });
  const at = `127.0.0.1:${listener.addr.port}`;
  const channel = await denoSockets.dial(at, new AbortController().signal);
  using _silent = await listener.accept();
  const write = channel.write(new Uint8Array(64 << 20));
  // Let the write fill the buffers of both sockets.
  await setTimeout(200);
  channel.destroy();
  await assertRejects(() => write);
});
