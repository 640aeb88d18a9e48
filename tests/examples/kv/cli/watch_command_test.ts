import { assertEquals } from "@std/assert";
import { text } from "node:stream/consumers";
import { describe, it } from "node:test";
import { KV } from "../../../../contrib/etcd/cli/commands.ts";
import { runAs, withServer } from "../../../cli/run.ts";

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
  await withServer(async (request, response) => {
    if (request.url === "/readyz") return response.end();
    const stream = streams[ids.length];
    ids.push(JSON.parse(await text(request)).watches[0].from);
    if (stream === undefined) response.writeHead(410);
    else response.setHeader("content-type", "text/event-stream");
    response.end(stream);
  }, async (address) => {
    errors.push((await runAs(KV, ["watch", "a", "--endpoint", address])).err);
  });
  return { ids, errors };
}

describe("kv watch", () => {
  it("resumes from the last progress event, because older revisions may be compacted", async () => {
    const ready = 'event: ready\nid: 3\ndata: {"newest":3,"refused":[]}\n\n';
    const { ids } = await requestsFor([
      `${ready}:\n\nevent: progress\nid: 9\ndata: {}\n\n`,
      ready,
    ]);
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
