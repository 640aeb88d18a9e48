/**
 * Checks with real processes and the `balsa` command that a host deletes a tenant's
 * data if, and only if, the catalog records its end.
 */
import { assert, assertEquals, assertMatch, assertRejects } from "@std/assert";
import { Buffer } from "node:buffer";
import { globSync, readFileSync, rmSync } from "node:fs";
import { join } from "node:path";
import { it } from "node:test";
import { KvStorage, openSqliteKv } from "@balsa/raft/storage/kv";
import { encodeCbor } from "../../../src/codec/cbor.ts";
import { inspect } from "../../../src/recovery/inspect/inspect.ts";
import { inParallel } from "../../../src/util/tasks.ts";
import { bundleOf } from "../../../tools/programs.ts";
import { ProcessCluster } from "../../support/e2e/cluster.ts";
import { TestProcess } from "../../support/e2e/process.ts";
import { RpcClient } from "../../support/e2e/rpc.ts";
import { commandFor } from "../../support/e2e/runtimes.ts";
import { freePorts } from "../../support/ports.ts";
import { present } from "../../support/present.ts";
import { flip } from "../../support/recovery/logs.ts";
import { sleep } from "../../support/waiting.ts";
import type { Calls, HostOptions } from "./host.ts";

const BALSA = commandFor("deno", bundleOf("src/cli/main.ts"));
const HOST = commandFor("deno", bundleOf("tests/verify/catalog/host.ts"));
const ALL = [1, 2, 3];

class Hosts extends ProcessCluster {
  storage = "wal";
  settings = { deployment: "old", join: false, hasBug: false };
  servers = ALL;
  readonly #clients = new Map<number, RpcClient>();

  static async start(storage: string, hasBug = false): Promise<Hosts> {
    const ports = { raft: await freePorts(6), http: await freePorts(6) };
    const hosts = new Hosts({ ports, programs: [HOST] });
    hosts.storage = storage;
    hosts.settings.hasBug = hasBug;
    return await hosts.closeOnError(hosts.start(...ALL));
  }

  path(n: number): string {
    return join(this.memberDirectory(n), this.storage === "wal" ? "" : "a.db");
  }

  spawn(n: number): void {
    const options: HostOptions = {
      ...this.settings,
      address: this.address(n),
      members: this.servers.map((one) => this.address(one)),
      path: this.path(n),
      port: this.port(n, "http"),
    };
    const child = this.launch(n, [JSON.stringify(options)]);
    this.#clients.set(n, new RpcClient(child));
  }

  async start(...servers: number[]): Promise<void> {
    for (const n of servers) this.spawn(n);
    await Promise.all(servers.map((n) => this.call(n, "ready")));
  }

  async restart(...servers: number[]): Promise<void> {
    await this.kill(servers);
    await this.start(...servers);
  }

  call<K extends keyof Calls>(
    n: number,
    name: K,
    ...args: Parameters<Calls[K]>
  ) {
    return present(this.#clients.get(n)).request(name, args) as Promise<
      Awaited<ReturnType<Calls[K]>>
    >;
  }

  startBalsa(n: number, line: string): TestProcess {
    const env = { BALSA_ENDPOINT: this.url(n) };
    const command = [...BALSA, ...line.split(" ")];
    return new TestProcess(command, { cwd: this.directory, env });
  }

  /** Runs `balsa` against server `n`, and returns its output. */
  async balsa(n: number, line: string, { fails = false } = {}) {
    const { code, err, out } = await this.startBalsa(n, line).end();
    const details = [line, out, err, ...this.log.slice(-40)].join("\n");
    assertEquals(code !== 0, fails, details);
    return `${out}\n${err}`;
  }

  /** Creates a tenant that has its name as its only key, and returns its number. */
  async create(name: string): Promise<number> {
    await this.balsa(1, `groups create ${name}`);
    await this.call(1, "put", name, name);
    return present(await this.call(1, "numberOf", name));
  }

  /** Waits until a call returns `expected` on all running hosts. */
  async untilAll<K extends keyof Calls>(
    expected: unknown,
    name: K,
    ...args: Parameters<Calls[K]>
  ): Promise<void> {
    for (const n of this.live) {
      let actual: unknown;
      await this.until(`see ${name} on server ${n}`, async () => {
        actual = await this.call(n, name, ...args).catch(String);
        return JSON.stringify(actual) === JSON.stringify(expected);
      }).catch(({ message }) => assertEquals(actual, expected, message));
    }
  }

  /** Follows docs/runbooks/lost-quorum.md up to the start of server 3. */
  async force(flags = ""): Promise<string> {
    const { storageId } = await inspect(this.path(3));
    const plan = await this.balsa(
      3,
      `force-new-cluster ${this.path(3)} --id 9 --deployment new ` +
        `--storage-id ${storageId} --yes${flags}`,
    );
    for (const n of [1, 2]) {
      rmSync(this.memberDirectory(n), { recursive: true });
    }
    Object.assign(this.settings, { deployment: "new", join: true });
    await this.start(3);
    return plan;
  }

  /** Ends the catalog's log on server 3 before it stores this stage. */
  async cutCatalog(stage: object): Promise<void> {
    const path = this.path(3);
    const bytes = Buffer.from(encodeCbor(stage));
    if (this.storage === "wal") {
      const file = present(globSync(`${path}/*.wal`).sort()[0]);
      flip(file, readFileSync(file).indexOf(bytes));
      return void await this.balsa(3, `repair ${path} --yes`);
    }
    // `repair` reads only the write-ahead log.
    const storage = new KvStorage({ open: () => openSqliteKv({ path }) });
    await storage.open({ deployment: "old" });
    const { hardState, lastIndex } = present(await storage.readGroup(1));
    const range = { group: 1, from: 1, through: lastIndex, maxBytes: 1e9 };
    const log = await storage.read(range);
    const commit = log.findIndex((entry) =>
      entry.type === "command" && Buffer.from(entry.data).includes(bytes)
    );
    const entries = log.slice(commit - 1, commit);
    await storage.write([
      { group: 1, entries, hardState: { ...hardState, commit } },
    ]);
    await storage.close();
  }

  /** Stops a tenant with an entry that `apply` cannot handle. */
  async poison(name: string): Promise<void> {
    await assertRejects(() => this.call(1, "put", name, "poison"));
    // The third member may never learn that the entry is committed.
    const failures = () => this.linesWith(`${name} failed: machineFailed`);
    await this.until("stop the tenant", () => failures().length >= 2);
  }

  linesWith(text: string): string[] {
    return this.log.filter((line) => line.includes(text));
  }
}

async function keepsRestoredTenants(storage: string) {
  await using hosts = await Hosts.start(storage);
  await hosts.create("template");
  await hosts.balsa(1, "groups backup template file");
  const names = Array.from({ length: 40 }, (_, at) => `tenant-${at}`);
  await inParallel(names, 4, async (name) => {
    await hosts.balsa(1, `groups restore ${name} file --from template`);
    await hosts.call(1, "put", name, name);
  });
  const assertIntact = async () => {
    for (const name of names) {
      await hosts.untilAll(["template", name], "keys", name);
    }
    await hosts.untilAll(stored, "stored");
  };
  const stored = await hosts.call(1, "stored");
  await assertIntact();
  await hosts.kill();
  await hosts.force();
  for (const joining of [[], [], [], [1, 2], [], []]) {
    await hosts.start(...joining);
    await assertIntact();
    await hosts.restart(...hosts.live);
  }
  await assertIntact();
  assertEquals(hosts.linesWith("removed the data"), []);
}

/**
 * The catalog loses the last step of a creation or replacement of "acme", and all of
 * a later creation and replacement.
 */
async function keepsUnclaimed(storage: string, lost: string, hasOld: boolean) {
  await using hosts = await Hosts.start(storage);
  const replace = async (name: string) => {
    await hosts.balsa(1, `groups backup ${name} ${name}.old`);
    await hosts.balsa(1, `groups restore ${name} ${name}.old --replace`);
  };
  const replaced = lost === "creation" ? ["other"] : ["other", "acme"];
  for (const name of replaced) {
    await hosts.create(name);
    await hosts.untilAll([name], "keys", name);
  }
  if (hasOld) await hosts.kill([2]);
  await (lost === "creation" ? hosts.create("acme") : replace("acme"));
  await hosts.create("later");
  await replace("other");
  const numbers = new Map<string, number>();
  for (const name of ["acme", "later", "other"]) {
    await hosts.call(1, "put", name, "recent");
    await hosts.untilAll([name, "recent"], "keys", name);
    numbers.set(name, present(await hosts.call(1, "numberOf", name)));
  }
  await hosts.kill();
  await hosts.cutCatalog({
    stage: "active",
    group: numbers.get("acme"),
    ...lost === "replacement" && { isRestored: true },
  });
  const plan = await hosts.force(hasOld ? ` --other ${hosts.path(2)}` : "");
  assertMatch(plan, /"acme".*kept but not served/);
  await hosts.restart(3);
  await hosts.restart(3);

  for (const [name, number] of numbers) {
    const mention = new RegExp(`"${name}".*number:${number}`);
    await hosts.until(
      `see a problem for ${name}`,
      async () => mention.test((await hosts.call(3, "problems")).join("\n")),
    );
    assertMatch(await hosts.balsa(3, "groups"), mention);
    const error = await hosts.balsa(3, `groups create ${name}`, {
      fails: true,
    });
    assertMatch(error, /already exists/);
    if (replaced.includes(name)) continue;
    assertMatch(error, mention);
    const create = () => hosts.call(3, "createIfMissing", name);
    await assertRejects(create, Error, `number:${number}`);
  }
  // The survivor brings back the first tenant alone, and a new host the others.
  for (const [name, number] of numbers) {
    const n = present(hosts.live[0]);
    const isListed = replaced.includes(name);
    await hosts.balsa(n, `groups backup number:${number} ${name}.new`);
    if (isListed && !hasOld) {
      await hosts.balsa(n, `groups delete ${name} --force --yes`);
    }
    const flags = isListed && hasOld ? " --replace" : "";
    await hosts.balsa(n, `groups restore ${name} ${name}.new${flags}`);
    await hosts.balsa(n, `groups delete number:${number} --yes`);
    if (n !== 3) continue;
    await hosts.start(1, 2);
    await hosts.untilAll(3, "voters", present(numbers.get("later")));
  }
  await hosts.restart(...ALL);
  const stored = [1];
  for (const name of numbers.keys()) {
    await hosts.untilAll([name, "recent"], "keys", name);
    stored.push(present(await hosts.call(1, "numberOf", name)));
  }
  await hosts.untilAll(stored, "stored");
  await hosts.untilAll([], "problems");
}

async function refusesToReplaceStopped(storage: string) {
  await using hosts = await Hosts.start(storage, true);
  const group = await hosts.create("acme");
  await hosts.balsa(1, "groups backup acme file");
  await hosts.call(1, "put", "acme", "recent");
  await hosts.poison("acme");
  // The second attempt meets a group that has failed during its start.
  for (const restarted of [[], ALL]) {
    await hosts.restart(...restarted);
    const startedAt = performance.now();
    for (const n of ALL) {
      const line = "groups restore acme file --replace";
      assertMatch(await hosts.balsa(n, line, { fails: true }), /old group/);
    }
    // Each host gives the old group at most 10 seconds.
    assert(performance.now() - startedAt < 40_000);
  }
  hosts.settings.hasBug = false;
  await hosts.restart(...ALL);
  await hosts.balsa(1, "ready --wait 30s");
  await sleep(3_000);
  await hosts.untilAll(["acme", "poison", "recent"], "keys", "acme");
  await hosts.untilAll([1, group], "stored");
}

async function keepsRemovedHosts(storage: string) {
  await using hosts = await Hosts.start(storage, true);
  const group = await hosts.create("acme");
  await hosts.create("healthy");
  await hosts.poison("acme");
  for (const n of ALL) {
    hosts.servers = [...hosts.servers, n + 3];
    await hosts.start(n + 3);
    const untilVoters = (count: number) =>
      hosts.until(
        `see ${count} voters`,
        async () => await hosts.call(n + 3, "voters", 1) === count,
      );
    await untilVoters(4);
    // The command waits for the stopped tenant, so the operator interrupts it.
    await using removal = hosts.startBalsa(n + 3, `remove ${hosts.address(n)}`);
    await untilVoters(3);
    await sleep(3_000);
    assert(removal.isRunning);
    hosts.servers = hosts.servers.slice(1);
  }
  // The cluster fails if a host exits. Each reports why it stays after a minute.
  await hosts.kill([1, 2]);
  for (const n of [1, 2]) hosts.spawn(n);
  await sleep(30_000);
  for (const n of ALL) {
    await hosts.process(n).line(/keeps running.*acme/, "err");
  }
  hosts.settings.hasBug = false;
  await hosts.restart(4, 5, 6);
  await hosts.kill(ALL);
  const ends = ALL.map((n) => {
    hosts.spawn(n);
    return hosts.end(n, () => {});
  });
  for (const { code, err } of await Promise.all(ends)) {
    assertEquals(code, 3, err);
  }
  await hosts.untilAll(3, "voters", group);
  await hosts.untilAll(["acme", "poison"], "keys", "acme");
  await hosts.untilAll(["healthy"], "keys", "healthy");
}

async function freesSpace(storage: string) {
  await using hosts = await Hosts.start(storage);
  const kept = await hosts.create("kept");
  await hosts.create("gone");
  await hosts.balsa(1, "groups backup kept file");
  await hosts.call(1, "put", "kept", "recent");
  await hosts.call(1, "hold", "kept");
  const line = "groups restore kept file --replace";
  const restoring = hosts.balsa(1, line, { fails: true });
  const draft = await hosts.until(
    "see the draft",
    async () => (await hosts.call(3, "stored"))[3],
  );
  await hosts.untilAll(3, "voters", draft);
  await hosts.kill([3]);
  const cancel = `groups delete number:${draft}`;
  assertMatch(await hosts.balsa(2, "groups"), new RegExp(`"kept".*${cancel}`));
  await hosts.balsa(1, `${cancel} --yes`);
  await hosts.call(1, "release");
  assertMatch(await restoring, /canceled/);
  await hosts.balsa(1, "groups delete gone --yes");
  await hosts.untilAll([1, kept], "stored");
  await hosts.start(3);
  await hosts.untilAll([1, kept], "stored");
  await hosts.untilAll(["kept", "recent"], "keys", "kept");
  await hosts.untilAll([], "problems");
  for (const n of ALL) {
    await hosts.process(n).line(/removed .*"gone".* deleted/, "err");
    await hosts.process(n).line(RegExp(`removed .*${draft}.* canceled`), "err");
  }
  assertEquals(hosts.linesWith("onProblem"), []);
  await hosts.kill();
  for (const n of ALL) {
    const { groups } = await inspect(hosts.path(n));
    assertEquals(groups.map(({ group }) => group), [1, kept]);
  }
}

for (const storage of ["wal", "sqlite"]) {
  it(`${storage}: keeps 40 restored tenants after a lost quorum`, () =>
    keepsRestoredTenants(storage));
  it(`${storage}: keeps a tenant whose creation is lost as unclaimed`, () =>
    keepsUnclaimed(storage, "creation", false));
  it(`${storage}: keeps a tenant whose replacement is lost as unclaimed`, () =>
    keepsUnclaimed(storage, "replacement", false));
  it(`${storage}: keeps both copies if another survivor has the replaced one`, () =>
    keepsUnclaimed(storage, "replacement", true));
  it(`${storage}: refuses to replace a tenant that a bug has stopped`, () =>
    refusesToReplaceStopped(storage));
  it(`${storage}: keeps removed hosts running while a stopped tenant needs them`, () =>
    keepsRemovedHosts(storage));
  it(`${storage}: frees the space of a deleted tenant and a canceled restore`, () =>
    freesSpace(storage));
}
