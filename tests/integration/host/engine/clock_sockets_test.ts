import { once } from "node:events";
import { type AddressInfo, connect, createServer, type Socket } from "node:net";
import { it } from "node:test";
import { assert } from "@std/assert";
import { systemClock } from "../../../../src/util/clock.ts";

/** Deno reads the sockets after 61 immediates in a row, at the latest. */
const MAX_CALLBACKS = 40;

it("the system clock lets the runtime read sockets while callbacks schedule each other", async () => {
  const clock = systemClock();
  const server = createServer();
  server.listen(0, "127.0.0.1");
  await once(server, "listening");
  const accepted = once(server, "connection");
  const { port } = server.address() as AddressInfo;
  const client = connect(port, "127.0.0.1");
  const [socket]: Socket[] = await accepted;
  assert(socket !== undefined);
  let hasArrived = false;
  socket.once("data", () => hasArrived = true);
  client.write("message");
  const count = await new Promise<number>((resolve) => {
    let callbacks = 0;
    const work = () => {
      callbacks++;
      const endsAt = clock.now() + 2;
      while (clock.now() < endsAt);
      if (hasArrived || callbacks === 200) resolve(callbacks);
      else clock.schedule(work);
    };
    clock.schedule(work);
  });
  client.destroy();
  server.close();
  assert(count < MAX_CALLBACKS, `the message arrived after ${count} callbacks`);
});
