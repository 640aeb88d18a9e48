/** Tests when a new machine stops asking to join. */
import { assertEquals, assertRejects } from "@std/assert";
import { createServer } from "node:http";
import { describe, it } from "node:test";
import { ExitError } from "../../../../examples/kv/util/exit.ts";
import { joinCluster } from "../../../../examples/kv/server/join.ts";
import { Log } from "../../../../examples/kv/util/log.ts";
import { processIo } from "../../../../examples/kv/util/process_io.ts";

/**
 * Asks a server that responds with a web page, until the machine gives up. Each
 * request takes four minutes. Returns the number of requests.
 */
async function requestsUntilFailure(status: number): Promise<number> {
  const { now } = performance;
  let count = 0;
  let stop: (reason: string) => void = () => {};
  const asked = new Promise<string>((resolve) => stop = resolve);
  const server = createServer((_, response) => {
    if (++count === 4) stop("the machine does not give up");
    response.writeHead(status).end("<html>");
  });
  await new Promise<void>((resolve) => {
    server.listen(0, "127.0.0.1", () => resolve());
  });
  const bound = server.address();
  const joinAt = `127.0.0.1:${typeof bound === "object" ? bound?.port : 0}`;
  const options = { address: "new:1", asked, deployment: "kv", joinAt };
  const io = { ...processIo, log: new Log(() => {}) };
  performance.now = () => now.call(performance) + count * 240_000;
  try {
    const error = await assertRejects(
      () => joinCluster(options, io),
      ExitError,
      `status ${status}`,
    );
    assertEquals(error.exitCode, 1);
    return count;
  } finally {
    performance.now = now;
    server.closeAllConnections();
    server.close();
  }
}

describe("A server that asks to join", () => {
  it("gives up at once if another program responds", async () => {
    assertEquals(await requestsUntilFailure(404), 1);
    assertEquals(await requestsUntilFailure(200), 1);
  });

  it("gives up if the cluster is unavailable for five minutes", async () => {
    assertEquals(await requestsUntilFailure(502), 2);
  });
});
