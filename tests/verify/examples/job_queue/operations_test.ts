/** Operates real processes of examples/job_queue, compiled. */
import { cpSync, renameSync, rmSync } from "node:fs";
import { describe, it } from "node:test";
import { assertEquals, assertRejects } from "@std/assert";
import { bundleOf } from "../../../../tools/programs.ts";
import { present } from "../../../support/present.ts";
import { TestProcess } from "../../../support/e2e/process.ts";
import { commandFor } from "../../../support/e2e/runtimes.ts";
import type { Stats } from "../../../support/e2e/examples/job_queue/history.ts";
import { withCluster } from "../../../support/e2e/examples/job_queue/operator.ts";
import type { Balsa } from "../../../support/e2e/examples/job_queue/servers.ts";

const CLI = bundleOf("src/cli/main.ts");
const balsa: Balsa = (args) =>
  new TestProcess(commandFor("deno", CLI, ...args)).ended;

describe("a cluster of the compiled job queue", () => {
  it("grows from 1 to 3 to 5 members, replaces a disk, restarts without a failed request, and is restored", () =>
    withCluster({ balsa }, async ({ clients, operator, servers }) => {
      servers.env.DRAIN_MS = "1500";
      const ids = async () =>
        (await operator.settle()).map(({ id }) => id).sort();
      await operator.grow(servers.all.slice(0, 1));
      await operator.grow(servers.all.slice(1, 3));
      clients.start();
      await clients.progress();
      await operator.grow(servers.all.slice(3, 5));
      assertEquals(await ids(), [1, 2, 3, 4, 5]);

      // This server has bootstrapped the group, and must not do so again.
      await operator.wipe(present(servers.all[0]));
      assertEquals(await ids(), [2, 3, 4, 5, 6]);

      // Requests to the killed member may still be in flight.
      await clients.stop();
      clients.failures.length = 0;
      clients.start();
      const restarted = await operator.restartAll();
      await clients.progress();
      assertEquals(new Set(restarted), new Set(servers.all));
      assertEquals(clients.failures, []);

      await operator.backUpAndRestore();
      assertEquals(await ids(), [1, 2, 3, 4, 5]);
      await clients.progress();
      await operator.finish();
    }));
});

describe("the client history checker", () => {
  it("fails if the only member's disk is silently rolled back", () =>
    withCluster({}, async ({ clients, operator, servers }) => {
      const server = present(servers.all[0]);
      const whileDown = async (change: () => void) => {
        await servers.end(server.id, "SIGTERM");
        change();
        servers.start(server);
        await operator.settle();
      };
      const old = `${server.data}.old`;
      await operator.grow([server]);
      await whileDown(() => cpSync(server.data, old, { recursive: true }));
      clients.start();
      await servers.until(
        "finish a job",
        async () => (await clients.read<Stats>("stats")).done > 0,
      );
      await clients.stop();

      await whileDown(() => {
        rmSync(server.data, { recursive: true });
        renameSync(old, server.data);
      });

      await assertRejects(() => operator.finish(), Error, "was lost");
    }));
});
