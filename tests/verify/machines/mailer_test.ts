/** Indexes, live queries and tasks in three real processes that crash. */
import { after, before, describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { isRaftError, type Problem } from "../../../mod.ts";
import { connect } from "../../../src/rpc/client/mod.ts";
import { bundleOf, executableOf } from "../../../tools/programs.ts";
import { type Command, TestProcess } from "../../support/e2e/process.ts";
import { commandFor } from "../../support/e2e/runtimes.ts";
import { freePorts } from "../../support/ports.ts";
import { present } from "../../support/present.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";
import { until } from "../../support/waiting.ts";
import type { newMailer } from "./mailer_member.ts";

const SOURCE = "tests/verify/machines/mailer_member.ts";
const IDS = [1, 2, 3];
const LONG_TIMEOUT = { timeoutMs: 60_000 };
const POLLING = { everyMs: 100 };

/** Restarts every member that is killed, as a service manager would. */
class Mailers {
  killCount = 0;
  /** The output of the task functions, each line prefixed with the member's id. */
  readonly lines: string[] = [];
  readonly processes = new Map<number, TestProcess>();
  readonly #directory = temporaryDirectory();
  readonly #ports: readonly number[];
  #isClosed = false;

  constructor(ports: readonly number[], programs: readonly Command[]) {
    this.#ports = ports;
    for (const id of IDS) void this.#supervise(id, present(programs[id - 1]));
  }

  url(id: number): string {
    return `http://127.0.0.1:${this.#ports[id + 2]}`;
  }

  connect(ids: readonly number[]) {
    return connect<typeof newMailer>(ids.map((id) => this.url(id)));
  }

  /** Returns `undefined` if the member is down or the request has failed. */
  request<T>(id: number, method: string, path: string): Promise<T | undefined> {
    return fetch(this.url(id) + path, { method })
      .then((response) => response.json())
      .catch(() => undefined);
  }

  async close(): Promise<void> {
    this.#isClosed = true;
    const all = [...this.processes.values()];
    await Promise.all(all.map((child) => child.signal("SIGKILL")));
  }

  async #supervise(id: number, program: Command): Promise<void> {
    const options = JSON.stringify({
      id,
      members: IDS.map((it) => `127.0.0.1:${this.#ports[it - 1]}`),
      directory: `${this.#directory}/${id}`,
      port: this.#ports[id + 2],
    });
    while (!this.#isClosed) {
      const child = new TestProcess([...program, options]);
      this.processes.set(id, child);
      child.onLine("out", (line) => this.lines.push(`${id}: ${line}`));
      const { err, signal } = await child.ended;
      assertEquals(signal, "SIGKILL", err);
      this.killCount++;
    }
  }
}

/** Follows the receipts, which must grow towards `expected`, until they are complete. */
async function follow(
  { live }: ReturnType<Mailers["connect"]>,
  expected: readonly string[],
): Promise<void> {
  let count = 0;
  await until(async () => {
    try {
      for await (const page of live.receipts()) {
        count = Math.max(count, page.length);
        assertEquals(page.map(({ to }) => to), expected.slice(0, count));
        if (count === expected.length) break;
      }
    } catch (error) {
      // On a busy computer, a start can outlast the timeout of a live query.
      if (!isRaftError(error) || !error.retryable) throw error;
    }
    return count === expected.length;
  }, { limitMs: 300_000 });
}

describe("a group of a Bun executable, Node and Bun", () => {
  let cluster: Mailers;
  before(async () => {
    cluster = new Mailers(await freePorts(6), [
      [executableOf(SOURCE)],
      commandFor("node", bundleOf(SOURCE)),
      commandFor("bun", bundleOf(SOURCE)),
    ]);
  });
  after(() => cluster.close());

  it("repeats the task of each killed leader, and shows its result live", async () => {
    const client = cluster.connect(IDS);
    const expected = IDS.map((id) => `hangs ${id}`);
    const killLeaders = async () => {
      for (const id of IDS) {
        const to = `hangs ${id}`;
        await until(() => cluster.request(id, "POST", "/lead"), POLLING);
        await client.commands.mail([to], LONG_TIMEOUT);
        const line = await until(() =>
          cluster.lines.find((it) => it.endsWith(to))
        );
        cluster.processes.get(Number.parseInt(line))?.send("SIGKILL");
        await until(async () => {
          const { length } = await client.queries.receipts(
            undefined,
            LONG_TIMEOUT,
          );
          return length >= id;
        }, POLLING);
      }
    };
    await Promise.all([killLeaders(), follow(client, expected)]);
    // Each member has rebuilt its index, and serves live queries.
    for (const id of IDS) await follow(cluster.connect([id]), expected);
  });

  it("quarantines a task that keeps crashing its process, and completes the others", async (t) => {
    const { commands, queries } = cluster.connect(IDS);
    const others = Array.from({ length: 20 }, (_, at) => `user ${29 - at}`);
    cluster.killCount = 0;
    const [id = ""] = await commands.mail(["crashes", ...others], LONG_TIMEOUT);
    const { message } = await until(async () => {
      const problems = await cluster.request<Problem[]>(1, "GET", "/problems");
      return problems?.find(({ code }) => code === "timerQuarantined");
    }, POLLING);
    assert(message.includes(id), message);
    // An election on a busy computer can use up an attempt too.
    assert(cluster.killCount <= 3, `${cluster.killCount} crashes`);
    t.diagnostic(`quarantined after ${cluster.killCount} crashes`);
    const received = await until(async () => {
      const all = await queries.receipts(undefined, LONG_TIMEOUT);
      const users = all.map(({ to }) => to).filter((to) => /^user/.test(to));
      return users.length >= others.length && users;
    }, POLLING);
    assertEquals(received, others.toSorted());
  });
});
