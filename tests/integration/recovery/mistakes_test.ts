/**
 * Runs the steps of both recovery runbooks in a random order: twice, on the wrong
 * server, and with the options of an earlier step. Each step must either lead to the
 * one new cluster, or be refused without destroying anything.
 *
 * @module
 */
import { existsSync, mkdirSync, renameSync } from "node:fs";
import { writeFile } from "node:fs/promises";
import { describe, it } from "node:test";
import { assert, assertEquals, assertMatch, assertRejects } from "@std/assert";
import { isRaftError, RaftError, type Storage } from "@balsa/raft";
import { KvMachine } from "@balsa/raft/machines/kv";
import { startMember } from "@balsa/raft/member";
import { forceNewClusterFrom, ToolError } from "@balsa/raft/recovery";
import { WalStorage } from "@balsa/raft/storage/wal";
import { databaseStorage } from "../../../src/recovery/files/database_file.ts";
import { inspect } from "../../../src/recovery/inspect/inspect.ts";
import { balsa } from "../../support/cli/run.ts";
import { scaled } from "../../support/effort.ts";
import { present } from "../../support/present.ts";
import { below, seededRandom } from "../../support/random.ts";
import {
  addressOf,
  contents,
  fill,
  type KvGroup,
  type Site,
  withSite,
} from "../../support/recovery/support.ts";
import { until } from "../../support/waiting.ts";

const KINDS = ["wal", "sqlite", "deno-kv"] as const;
const SERVERS = [1, 2, 3];
/** The server that both plans were made for. */
const CHOSEN = 3;
const OLD = "orders";
const NEW = "orders-2";
const STEP_COUNT = 14;

/** Three servers that have lost their cluster, and the commands of an operator. */
class Servers {
  /** The folder in which each server has run a member of the new deployment. */
  readonly usedNames = new Map<number, string>();
  readonly #site: Site;
  readonly #kind: typeof KINDS[number];
  readonly #members = new Map<number, KvGroup>();
  /** Stops the member of a server, or its search for a cluster. */
  readonly #stops = new Map<number, () => Promise<void>>();
  #storageId = "";
  #movedCount = 0;

  constructor(site: Site, kind: typeof KINDS[number]) {
    this.#site = site;
    this.#kind = kind;
  }

  /** The running members of the new deployment. */
  get members(): KvGroup[] {
    return [...this.#members.values()];
  }

  async loseCluster(): Promise<void> {
    const members = await Promise.all(
      SERVERS.map((server) => this.#start(server, "old", { deployment: OLD })),
    );
    const first = present(members[0]);
    await fill(first, "old", 2);
    await writeFile(this.#site.path("backup"), (await first.backup()).chunks());
    for (const member of members) await contents(member);
    await Promise.all(members.map((member) => member.stop()));
    this.#storageId = (await inspect(this.#path(CHOSEN, "old"))).storageId;
  }

  /** Starts a server in the new deployment, and waits unless it has to search. */
  async start(server: number, name: string): Promise<void> {
    await this.stop(server);
    const path = this.#path(server, name);
    const found = existsSync(path)
      ? await inspect(path).catch(() => {})
      : undefined;
    const stopping = new AbortController();
    const { signal } = stopping;
    const starting = this.#start(server, name, { join: true, signal }).then(
      (member) => {
        this.#members.set(server, member);
        this.usedNames.set(server, name);
      },
      (error) => {
        if (!signal.aborted) requireRefusal(error);
      },
    );
    this.#stops.set(server, async () => {
      stopping.abort();
      await starting;
      await this.#members.get(server)?.stop();
      this.#members.delete(server);
    });
    if (found?.groups.some(({ lastIndex }) => lastIndex > 0)) await starting;
  }

  async stop(server: number): Promise<void> {
    await this.#stops.get(server)?.();
    this.#stops.delete(server);
  }

  async forceByCommand(server: number): Promise<void> {
    await run(
      ...["force-new-cluster", this.#path(server, "old"), "--id=4", "--yes"],
      ...[`--deployment=${NEW}`, `--storage-id=${this.#storageId}`],
    );
  }

  async forceFromCode(server: number): Promise<void> {
    const storage = this.#storage(server, "old");
    await forceNewClusterFrom({
      from: { storage, deployment: OLD, storageId: this.#storageId },
      storage: this.#storage(server, "new"),
      deployment: NEW,
      id: 4,
    }).catch(requireRefusal);
  }

  /** Restores on a server, for the member at the address of `planned`. */
  async restore(server: number, name: string, planned: number): Promise<void> {
    await run(
      ...["restore", this.#site.path("backup"), `--deployment=${NEW}`],
      ...[`--data=${this.#path(server, name)}`, `--storage=${this.#kind}`],
      `--address=${addressOf(planned)}`,
    );
  }

  moveAside(server: number, name: string): void {
    const path = this.#site.path(`${server}/${name}`);
    mkdirSync(path, { recursive: true, mode: 0o700 });
    renameSync(path, `${path}-${this.#movedCount++}`);
  }

  /** Starts a server, and rejects if that is refused. */
  startOrReject(server: number, name: string): Promise<KvGroup> {
    return this.#start(server, name, { join: true });
  }

  #start(
    server: number,
    name: string,
    options: { deployment?: string; join?: boolean; signal?: AbortSignal },
  ): Promise<KvGroup> {
    return startMember({
      deployment: NEW,
      ...options,
      address: addressOf(server),
      members: SERVERS.map(addressOf),
      storage: this.#storage(server, name),
      machine: new KvMachine(),
      transport: this.#site.network.transport(),
      tuning: { tickMs: 10 },
      limits: { timeoutMs: 20_000 },
      log: false,
    });
  }

  #path(server: number, name: string): string {
    const file = this.#kind === "wal" ? "" : "/raft.db";
    return this.#site.path(`${server}/${name}${file}`);
  }

  #storage(server: number, name: string): Storage {
    const path = this.#path(server, name);
    return this.#kind === "wal"
      ? new WalStorage({ directory: path })
      : databaseStorage(this.#kind, path);
  }
}

/** Runs a command, which must succeed or refuse. */
async function run(...args: string[]): Promise<void> {
  const { code, err } = await balsa(...args);
  assert([0, 2, 3].includes(code), err);
}

function requireRefusal(error: unknown): void {
  // Data of another server makes a host listen on that server's address.
  if (error instanceof ToolError || isRaftError(error, "listenFailed")) return;
  if (!isRaftError(error, "identityMismatch")) throw error;
}

function withServers(
  kind: typeof KINDS[number],
  test: (servers: Servers) => Promise<void>,
): Promise<void> {
  return withSite(async (site) => {
    const servers = new Servers(site, kind);
    try {
      await servers.loseCluster();
      await test(servers);
    } finally {
      for (const server of SERVERS) await servers.stop(server);
    }
  });
}

/**
 * Stops a random server, runs a random step on it, and starts it again. Once a member
 * has run on it, the server keeps that path and its data.
 */
async function runStep(
  servers: Servers,
  random: () => number,
): Promise<string> {
  const pick = <T>(items: readonly T[]) =>
    present(items[below(random, items.length)]);
  const server = pick([...SERVERS, CHOSEN]);
  await servers.stop(server);
  const { usedNames } = servers;
  const name = usedNames.get(server) ?? pick(["old", "new"]);
  const steps = {
    restart() {},
    forceByCommand: () => servers.forceByCommand(server),
    forceFromCode: () => servers.forceFromCode(server),
    restoreAsPlanned: () => servers.restore(server, name, CHOSEN),
    restoreWithOwnAddress: () => servers.restore(server, name, server),
    moveAside: () => usedNames.has(server) || servers.moveAside(server, name),
  };
  const [what, step] = pick(Object.entries(steps));
  await step();
  await servers.start(server, name);
  return `${what} on ${server}/${name}`;
}

describe("An operator's mistakes during a recovery", () => {
  for (let seed = 1; seed <= scaled(30); seed++) {
    const kind = present(KINDS[seed % KINDS.length]);

    it(`create one cluster, and lose none of its writes (${kind}, seed ${seed})`, () =>
      withServers(kind, async (servers) => {
        const random = seededRandom(seed);
        const journal: string[] = [];
        const keys = ["old0", "old1"];
        for (let step = 0; step < STEP_COUNT; step++) {
          journal.push(await runStep(servers, random));
          // Two clusters would each miss the other's writes.
          for (const [at, member] of servers.members.entries()) {
            const found = [...(await contents(member)).keys()];
            assertEquals(found, keys.toSorted(), journal.join("\n"));
            await fill(member, `${step}-${at}-`, 1);
            keys.push(`${step}-${at}-0`);
          }
        }
      }));
  }

  it("start no member that was restored for another server", () =>
    withServers("wal", async (servers) => {
      await servers.restore(1, "new", CHOSEN);
      await assertRejects(
        () => servers.startOrReject(1, "new"),
        RaftError,
        "restored for the member at",
      );
    }));

  it("stop the second cluster to restart, if they have missed each other", () =>
    withServers("wal", async (servers) => {
      for (const server of [1, 2]) {
        await servers.restore(server, "new", server);
        await servers.start(server, "new");
        await fill(present(servers.members[0]), `${server}`, 1);
        await servers.stop(server);
      }
      await servers.start(2, "new");
      await assertRejects(
        () => servers.startOrReject(1, "new"),
        RaftError,
        "second cluster",
      );
    }));

  const recoveries = {
    restored: (servers: Servers) => servers.restore(CHOSEN, "new", CHOSEN),
    forced: (servers: Servers) => servers.forceFromCode(CHOSEN),
  };
  for (const [how, recover] of Object.entries(recoveries)) {
    it(`stop a running second cluster when the first one returns (${how})`, () =>
      withServers("wal", async (servers) => {
        await servers.restore(1, "new", 1);
        await recover(servers);
        {
          await using first = await servers.startOrReject(1, "new");
          await using _joined = await servers.startOrReject(2, "new");
          await until(() => first.status().conf.voters.length === 2);
          await fill(first, "first", 1);
        }
        await using second = await servers.startOrReject(CHOSEN, "new");
        await Promise.all([1, 2].map((server) => servers.start(server, "new")));
        assertMatch((await second.closed).message, /second cluster/);
        await fill(present(servers.members[0]), "more", 1);
      }));
  }

  it("start at most one of two clusters, even at the same time", () =>
    withServers("wal", async (servers) => {
      await servers.forceFromCode(CHOSEN);
      await servers.restore(1, "new", 1);
      await Promise.all([CHOSEN, 1].map((at) => servers.start(at, "new")));
      assert(servers.members.length < 2);
      await servers.start(CHOSEN, "new");
      await servers.start(1, "new");
      assertEquals(servers.members.length, 1);
    }));
});
