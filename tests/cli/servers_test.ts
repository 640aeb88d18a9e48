import { assertEquals, assertRejects } from "@std/assert";
import { describe, it } from "node:test";
import { ExitError } from "../../src/cli/exit.ts";
import { Servers } from "../../src/cli/servers.ts";
import { withServer } from "./run.ts";

describe("CLI requests", () => {
  for (const method of ["POST", "DELETE"]) {
    it(`send a ${method} only once if its connection breaks`, async () => {
      let changes = 0;
      await withServer((request, response) => {
        const isLost = request.method === method && ++changes === 1;
        if (isLost) request.socket.destroy();
        else response.end("{}");
      }, async (endpoint) => {
        // The runtimes repeat a request only if its connection was used before.
        // With several endpoints, a request for `/readyz` comes first.
        const servers = new Servers({ endpoints: `${endpoint},${endpoint}` });
        const send = () => servers.call("/groups", { method });
        await assertRejects(send, ExitError, "Cannot reach");
      });
      assertEquals(changes, 1);
    });
  }
});
