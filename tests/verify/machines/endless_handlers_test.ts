/** Remote calls that never return, against three real processes. */
import { describe, it } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { assert, assertEquals } from "@std/assert";
import type { Problem } from "../../../mod.ts";
import { connect } from "../../../src/rpc/client.ts";
import { bundleOf } from "../../../tools/programs.ts";
import { ProcessCluster } from "../../support/e2e/cluster.ts";
import {
  commandFor,
  type Runtime,
  RUNTIMES,
} from "../../support/e2e/runtimes.ts";
import { freePorts } from "../../support/ports.ts";
import type { newWalker } from "./endless_member.ts";

const IDS = [1, 2, 3];
/** On a busy computer, a loop needs longer to use up its CPU time. */
const PATIENT = { timeoutMs: 120_000 };

class Walkers extends ProcessCluster {
  readonly client = connect<typeof newWalker>(IDS.map((id) => this.url(id)));

  static async start(runtime: Runtime): Promise<Walkers> {
    const program = bundleOf("tests/verify/machines/endless_member.ts");
    const ports = await freePorts(6);
    const cluster = new Walkers({
      programs: [commandFor(runtime, program)],
      ports: { raft: ports.slice(0, 3), http: ports.slice(3) },
    });
    return await cluster.closeOnError(cluster.#launchAll());
  }

  async listStopped(): Promise<unknown[]> {
    const lists = await Promise.all(IDS.map(async (id): Promise<Problem[]> => {
      const response = await fetch(`${this.url(id)}/problems`);
      return await response.json();
    }));
    const stopped = lists.flat().filter(({ code }) => /^handler/.test(code));
    return [...new Set(stopped.map(({ subject }) => subject))].sort();
  }

  async #launchAll(): Promise<void> {
    for (const id of IDS) {
      this.launch(id, [JSON.stringify({
        id,
        members: IDS.map((it) => this.address(it)),
        directory: this.memberDirectory(id),
        port: this.port(id, "http"),
      })]);
    }
    await this.until(
      "all members",
      () => this.listStopped().catch(() => false),
    );
    await this.client.queries.total(undefined, PATIENT);
  }
}

const codeOf = (call: Promise<unknown>) => call.catch(({ code }) => code);

for (const runtime of RUNTIMES) {
  describe(`a group on ${runtime}`, () => {
    it("fails a query and a command that never return, even 100 at once", async (t) => {
      await using cluster = await Walkers.start(runtime);
      const { commands, queries } = cluster.client;
      let total = 0;
      for (const count of [1, 100]) {
        for (const call of [queries.walk, commands.add]) {
          const startedAt = performance.now();
          const calls = Array.from(
            { length: count },
            () => call({ step: 0 }, PATIENT),
          );
          const codes = await Promise.all(calls.map(codeOf));
          assertEquals(new Set(codes), new Set(["tooSlow"]));
          assertEquals(await commands.add({ step: 1 }, PATIENT), total += 10);
          const ms = Math.round(performance.now() - startedAt);
          t.diagnostic(`${count} calls and the next write took ${ms} ms`);
        }
      }
      assertEquals(await queries.total(undefined, PATIENT), total);
      assertEquals(await cluster.listStopped(), ["add", "walk"]);
    });

    it("fails no call while its processes are paused beyond the limit", async () => {
      await using cluster = await Walkers.start(runtime);
      const input = { step: 1, end: 1e7 };
      let isPausing = true;
      const load = Promise.all(IDS.map(async () => {
        while (isPausing) {
          assert(
            await cluster.client.queries.walk(input, PATIENT) === input.end,
          );
        }
      }));
      for (let round = 0; round < 3; round++) {
        await Promise.race([load, sleep(500)]);
        for (const id of IDS) cluster.process(id).send("SIGSTOP");
        await sleep(1_200);
        for (const id of IDS) cluster.process(id).send("SIGCONT");
      }
      isPausing = false;
      await load;
      assertEquals(await cluster.listStopped(), []);
    });
  });
}
