/** Remote calls that never return, and long pauses, against real processes. */
import { describe, it } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { assert, assertEquals } from "@std/assert";
import { isRaftError, type Problem } from "../../../mod.ts";
import { connect } from "../../../src/rpc/client.ts";
import { bundleOf } from "../../../tools/programs.ts";
import { ProcessCluster } from "../../support/e2e/cluster.ts";
import { type Command, TestProcess } from "../../support/e2e/process.ts";
import {
  commandFor,
  type Runtime,
  RUNTIMES,
} from "../../support/e2e/runtimes.ts";
import { scaled } from "../../support/effort.ts";
import { freePorts } from "../../support/ports.ts";
import type { newWalker } from "./endless_member.ts";

/** On a busy computer, a loop needs longer to use up its CPU time. */
const PATIENT = { timeoutMs: 120_000 };

/** A member that is silent for this long is frozen. */
const FROZEN_MS = 5_000;

/** Restarts a member that has crashed, as a supervisor would. */
class Walkers extends ProcessCluster {
  readonly #children = new Map<number, TestProcess>();
  readonly #crashes: string[] = [];

  static async start(
    runtime: Runtime,
    { alwaysGuard = false, size = 3 } = {},
  ): Promise<Walkers> {
    const program = bundleOf("tests/verify/machines/endless_member.ts");
    const ports = await freePorts(6);
    const cluster = new Walkers({
      programs: [],
      ports: { raft: ports.slice(0, 3), http: ports.slice(3) },
    });
    const ids = [1, 2, 3].slice(0, size);
    return await cluster.closeOnError(
      cluster.#launchAll(commandFor(runtime, program), ids, alwaysGuard),
    );
  }

  override get live(): number[] {
    return [...this.#children.keys()];
  }

  signalAll(signal: NodeJS.Signals): void {
    for (const child of this.#children.values()) child.send(signal);
  }

  override async close(): Promise<void> {
    const children = [...this.#children.values()];
    this.#children.clear();
    await Promise.all(children.map((child) => child.signal("SIGKILL")));
  }

  connect() {
    return connect<typeof newWalker>(this.live.map((id) => this.url(id)));
  }

  /** Lists the problems of handlers, the crashes, and `frozen` for each silent member. */
  async listProblems(): Promise<string[]> {
    const lists = await Promise.all(this.live.map(async (id) => {
      const signal = AbortSignal.timeout(FROZEN_MS);
      const response = await fetch(`${this.url(id)}/problems`, { signal })
        .catch(() => {});
      if (!response) return ["frozen"];
      const problems: Problem[] = await response.json();
      return problems.map(({ code, subject }) => `${code} ${subject}`)
        .filter((it) => /^(?:handler|call)/.test(it));
    }));
    return [...lists.flat(), ...this.#crashes];
  }

  #supervise(id: number, command: Command): void {
    const child = new TestProcess(command);
    this.#children.set(id, child);
    void child.ended.then(({ code, err, signal }) => {
      if (!this.#children.has(id)) return;
      this.#crashes.push(
        `crashed with ${signal ?? code}: ${
          /^error.*/im.exec(err) ?? "no message"
        }`,
      );
      this.#supervise(id, command);
    });
  }

  async #launchAll(
    program: Command,
    ids: number[],
    alwaysGuard: boolean,
  ): Promise<void> {
    for (const id of ids) {
      this.#supervise(id, [
        ...program,
        JSON.stringify({
          id,
          alwaysGuard,
          members: ids.map((it) => this.address(it)),
          directory: this.memberDirectory(id),
          port: this.port(id, "http"),
        }),
      ]);
    }
    await this.until(
      "all members",
      async () => (await this.listProblems()).length === 0,
    );
    await this.connect().queries.total(undefined, PATIENT);
  }
}

const codeOf = (call: Promise<unknown>) => call.catch(({ code }) => code);

for (const runtime of RUNTIMES) {
  describe(`a group on ${runtime}`, () => {
    for (
      const [name, timeoutMs] of [["add", 10_000], ["walk", 10_000], [
        "walk",
        400,
      ]] as const
    ) {
      it(`loses at most one member to an endless ${name} that is sent twice with a timeout of ${timeoutMs} ms`, async (t) => {
        await using cluster = await Walkers.start(runtime);
        const { commands, queries } = cluster.connect();
        // The client learns which member leads.
        for (let count = 0; count < 3; count++) await commands.add({ step: 1 });
        // A linearizable query could time out before it runs, which proves nothing.
        const consistency = timeoutMs < 1_000 ? "stale" : "linearizable";
        const send = () =>
          codeOf(
            name === "add"
              ? commands.add({ step: 0 }, { timeoutMs })
              : queries.walk({ step: 0 }, { consistency, timeoutMs }),
          );
        let isSending = true;
        const sent = send().then(send).finally(() => isSending = false);
        const writer = cluster.connect();
        let longestMs = 0;
        for (let total = 40; isSending; total += 10, await sleep(50)) {
          const startedAt = performance.now();
          assertEquals(await writer.commands.add({ step: 1 }, PATIENT), total);
          longestMs = Math.max(longestMs, performance.now() - startedAt);
        }
        t.diagnostic(
          `${await sent}; the longest write took ${Math.round(longestMs)} ms`,
        );
        // A starved member is silent until its guard fires, but a frozen one forever.
        const problems = await cluster.until("two live members", async () => {
          const all = await cluster.listProblems();
          const lost = all.filter((it) => /^(?:frozen|crashed)/.test(it));
          return lost.length <= 1 && all;
        });
        assert(problems.includes(`handlerStopped ${name}`), `${problems}`);
        await writer.commands.add({ step: 1 }, PATIENT);
      });
    }

    it("loses no member with alwaysGuard, even to 100 endless calls at once", async (t) => {
      await using cluster = await Walkers.start(runtime, { alwaysGuard: true });
      const { commands, queries } = cluster.connect();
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
      // On a busy computer, a loop is interrupted before it is found guilty.
      const problems = (await cluster.listProblems()).filter((it) =>
        !it.startsWith("handlerInterrupted")
      );
      assertEquals(
        new Set(problems),
        new Set(["handlerStopped add", "handlerStopped walk"]),
      );
    });
  });
}

/** Returns the problems that the pauses have caused. Every call must take effect once. */
async function pauseUnderLoad(
  runtime: Runtime,
  size: number,
  report: (text: string) => void,
): Promise<string[]> {
  await using cluster = await Walkers.start(runtime, { size });
  const { commands, queries } = cluster.connect();
  const input = { step: 1, end: 1e6 };
  let isPausing = true;
  let total = 0;
  let retryCount = 0;
  // A member that runs for 6% of the time is overloaded, and may say so.
  const persist = async <T>(call: () => Promise<T>): Promise<T> => {
    for (;; retryCount++, await sleep(500)) {
      try {
        return await call();
      } catch (error) {
        // Three members can also lose their leader.
        const isExpected = isRaftError(error) &&
          (error.code === "overloaded" || size > 1 && error.retryable);
        if (!isExpected) throw error;
      }
    }
  };
  const load = Promise.all(Array.from({ length: 8 }, async () => {
    for (; isPausing; total += input.end) {
      assertEquals(
        await persist(() => queries.walk(input, PATIENT)),
        input.end,
      );
      const options = { ...PATIENT, idempotencyKey: crypto.randomUUID() };
      await persist(() => commands.add(input, options));
    }
  }));
  for (let round = 0; round < scaled(200); round++) {
    // Pauses that follow each other closely are the most dangerous ones on Deno.
    await Promise.race([load, sleep([200, 5, 30, 80][round % 4])]);
    cluster.signalAll("SIGSTOP");
    await sleep(1_300);
    cluster.signalAll("SIGCONT");
  }
  isPausing = false;
  await load;
  assertEquals(await queries.total(undefined, PATIENT), total);
  const problems = await cluster.listProblems();
  report(
    `${size} on ${runtime}: ${
      total / input.end
    } writes, ${retryCount} retries, problems: [${problems}]`,
  );
  return problems;
}

describe("long pauses under load", () => {
  it("lose no write, and interrupt no handler of a sole member", async (t) => {
    await Promise.all(RUNTIMES.map(async (runtime) => {
      const [sole, trio] = await Promise.all(
        [1, 3].map((size) =>
          pauseUnderLoad(runtime, size, (text) => t.diagnostic(text))
        ),
      );
      assertEquals(sole, [], runtime);
      // Paused peers are silent, which turns the guard on. Deno can deliver its
      // interruption too late, and then ends the process.
      const known = runtime === "deno"
        ? /^handlerInterrupted|execution terminated/
        : /^handlerInterrupted/;
      assertEquals(trio?.filter((it) => !known.test(it)), []);
    }));
  });
});
