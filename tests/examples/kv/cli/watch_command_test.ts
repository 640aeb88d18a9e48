import { assertEquals } from "@std/assert";
import { createServer } from "node:http";
import { text } from "node:stream/consumers";
import { describe, it } from "node:test";
import { Log } from "../../../../examples/kv/util/log.ts";
import { Servers } from "../../../../examples/kv/http/servers.ts";
import { runWatch } from "../../../../examples/kv/cli/watch_command.ts";

/**
 * Runs the command against a server that sends these streams, one for each
 * connection, and then refuses the next request. Returns the `from` of each
 * request, and the lines of standard error.
 */
async function requestsFor(
  streams: readonly string[],
): Promise<{ ids: unknown[]; errors: string[] }> {
  const ids: unknown[] = [];
  const errors: string[] = [];
  const server = createServer(async (request, response) => {
    if (request.url === "/readyz") return response.end();
    const stream = streams[ids.length];
    ids.push(JSON.parse(await text(request)).watches[0].from);
    if (stream === undefined) response.writeHead(410);
    else response.setHeader("content-type", "text/event-stream");
    response.end(stream);
  });
  await new Promise<void>((resolve) => {
    server.listen(0, "127.0.0.1", () => resolve());
  });
  const address = server.address();
  const port = typeof address === "object" ? address?.port : undefined;
  const servers = new Servers({ endpoints: `127.0.0.1:${port}` });
  await runWatch(servers, { keys: { prefix: "a" } }, {
    out: () => {},
    err: (line) => void errors.push(line),
    write: () => Promise.resolve(),
    log: new Log(() => {}),
    droppedLines: 0,
    written: () => Promise.resolve(),
  });
  server.closeAllConnections();
  server.close();
  return { ids, errors };
}

describe("kv watch", () => {
  it("continues after the id of the last comment, because the history may lack older revisions", async () => {
    const ready = 'event: ready\nid: 3\ndata: {"newest":3,"refused":[]}\n\n';
    const { ids } = await requestsFor([`${ready}:\n\n:\nid: 9\n\n`, ready]);
    assertEquals(ids, [undefined, 9, 9]);
  });

  it("prints why the member has refused the watch", async () => {
    const error = { code: "compacted", message: "Too old" };
    const data = JSON.stringify({ newest: 3, refused: [{ watch: 0, error }] });
    const { errors } = await requestsFor([`event: ready\ndata: ${data}\n\n`]);
    assertEquals(errors, [
      "Too old; servers with a higher --history keep more changes",
    ]);
  });
});
