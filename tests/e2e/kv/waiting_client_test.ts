/**
 * Tests a program on Node that only waits for a lock. The tests run only on
 * Deno, which can bundle the client.
 */
import { after, before, describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import { Trio } from "../../examples/kv/support/trio.ts";
import { bundle } from "../../../tools/programs.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";

const PROGRAM = `
import { KvClient } from "./client.mjs";
const kv = new KvClient({ endpoints: [process.argv[2]] });
await kv.withLock({ name: "job", owner: "waiting" }, () => console.log("works"));
`;

let folder = "";
let trio: Trio;
before(async () => {
  trio = await Trio.start({ timeoutMs: 20_000, realIo: true });
  folder = temporaryDirectory();
  bundle("-o", `${folder}/client.mjs`, "contrib/etcd/client/mod.ts");
  await Deno.writeTextFile(`${folder}/program.mjs`, PROGRAM);
});
after(async () => {
  await trio.stop();
});

describe("KvClient.withLock() on Node", () => {
  it("keeps the program running while it waits", async () => {
    const lock = await trio.call("/locks/job", {
      method: "POST",
      body: JSON.stringify({ owner: "first", ttlMs: 60_000 }),
    });
    const { token } = JSON.parse(lock.text);
    // The program begins to wait after its fifth request.
    let count = 0;
    const server = Deno.serve(
      { port: 0, onListen: () => {} },
      async (request) => {
        const response = await trio.members[0]?.app.fetch(request);
        if (++count === 6) {
          await trio.call(`/locks/job?token=${token}`, { method: "DELETE" });
        }
        return response ?? Response.error();
      },
    );
    const { code, stdout } = await new Deno.Command("node", {
      args: [`${folder}/program.mjs`, `http://127.0.0.1:${server.addr.port}`],
      stderr: "inherit",
    }).output();
    assertEquals([code, new TextDecoder().decode(stdout)], [0, "works\n"]);
    await server.shutdown();
  });
});
