/** Tests the TCP sockets that use Deno's own API. */
import { assertRejects } from "@std/assert";
import { it } from "node:test";
import { denoSockets } from "../../../transports/tcp/sockets_deno.ts";

it("a pending write fails when its connection is destroyed, even if Deno leaves it pending", async () => {
  const { connect } = Deno;
  const stuck: Partial<Deno.TcpConn> = {
    remoteAddr: { transport: "tcp", hostname: "127.0.0.1", port: 1 },
    setNoDelay() {},
    write: () => new Promise(() => {}),
    close() {},
  };
  Object.assign(Deno, { connect: () => Promise.resolve(stuck) });
  try {
    const at = "127.0.0.1:1";
    const channel = await denoSockets.dial(at, new AbortController().signal);
    const write = channel.write(new Uint8Array(1));
    channel.destroy();
    await assertRejects(() => write, Error, "it was destroyed");
  } finally {
    Object.assign(Deno, { connect });
  }
});
