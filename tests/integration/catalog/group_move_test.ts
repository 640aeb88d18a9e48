/** Moves a tenant between two clusters, each behind a round-robin proxy. */
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import process from "node:process";
import { describe, it, mock } from "node:test";
import { assert, assertEquals, assertRejects } from "@std/assert";
import { defineMachine, RaftError, Table } from "@balsa/raft";
import { adminApp, moveGroup, type MoveGroupOptions } from "@balsa/raft/admin";
import { type NamedGroupOptions, startCatalog } from "@balsa/raft/catalog";
import { connect } from "@balsa/raft/client";
import { restore } from "@balsa/raft/recovery";
import { rpcApp } from "@balsa/raft/rpc";
import { MemoryStorage } from "@balsa/raft/testing";
import { getRequestListener } from "@hono/node-server";
import { Hono } from "hono";
import * as z from "zod/mini";
import * as fc from "fast-check";
import { request } from "../../../src/catalog/list/changes.ts";
import {
  addressOf,
  type Hosts,
  withHosts,
} from "../../support/catalog/hosts.ts";
import { balsa, withServer } from "../../support/cli/run.ts";
import { assertMentions } from "../../support/messages.ts";
import { present } from "../../support/present.ts";
import { readAll } from "../../support/rsm/support.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";
import { sleep, until } from "../../support/waiting.ts";
import { suggest } from "../../../src/util/suggestions.ts";

const NAME = "acme";
const TOTAL = 22;
const BAD_GATEWAY =
  "<html>\r\n<body><center><h1>502 Bad Gateway</h1></center>nginx</body></html>";

const defineShop = (version: number) =>
  defineMachine({
    version,
    migrations: version === 2 ? { 2: {} } : {},
    state: { total: 0, files: new Table({ key: z.int(), row: z.string() }) },
    tasks: { charge: {} },
    event: z.int(),
    commands: {
      add: {
        input: z.int(),
        run(state, amount, ctx) {
          ctx.emit(amount);
          return state.total += amount;
        },
      },
      order: {
        run(_, __, ctx) {
          ctx.after(0, "charge");
          ctx.after(5_000, "add", 100);
        },
      },
      upload: {
        input: z.int(),
        run: ({ files }, key) => void files.set(key, "x".repeat(500_000)),
      },
    },
    queries: {
      total: (state) => state.total,
      files: ({ files }) => files.size,
    },
  });
const [newShop, newOldShop] = [defineShop(2), defineShop(1)];

type Forward = () => Promise<Response>;
type Cluster = Awaited<ReturnType<typeof startCluster>>;

interface ClusterOptions {
  readonly groupOptions?: NamedGroupOptions;
  readonly maxStateBytes?: number;
  /** The second voter runs an older release. */
  readonly isMixed?: boolean;
  /** How long a message between the hosts takes. */
  readonly delayMs?: number;
}

async function startCluster(
  hosts: Hosts,
  deployment: string,
  ids: readonly number[],
  { delayMs, groupOptions = {}, isMixed, maxStateBytes }: ClusterOptions = {},
) {
  const token = deployment.repeat(8);
  const tokenFile = join(temporaryDirectory(), "token");
  writeFileSync(tokenFile, token);
  /** The keys of the tasks that have started. They never finish. */
  const charges: string[] = [];
  const warnings: string[] = [];
  const log = { error() {}, warn: (line: string) => warnings.push(line) };
  const servers = await Promise.all(ids.map(async (id, at) => {
    const limits = { maxStateBytes };
    const transport = hosts.network.transport();
    if (delayMs) {
      const send = transport.send.bind(transport);
      transport.send = (...args) => !!setTimeout(send, delayMs, ...args);
    }
    const options = { deployment, limits, log, transport };
    const host = await hosts.startHost(id, options);
    const catalog = await startCatalog(host, {
      members: ids.map(addressOf),
      newMachine: () => isMixed && at === 1 ? newOldShop() : newShop(),
      groupOptions: () => groupOptions,
      onStart: ({ member }) =>
        void member.work({
          charge(_, { key, signal }) {
            charges.push(key);
            return new Promise((resolve) => signal.onabort = resolve);
          },
        }),
    });
    const rpc = rpcApp(host, {
      newMachine: newShop,
      expose: ["add", "total", "$watch"],
      authorize: ({ request }) => !request.headers.has("x-stranger") && "ada",
    });
    const app = new Hono().route("/tenants", rpc)
      .route("/admin", adminApp(catalog, { token }));
    return { app, catalog };
  }));
  const { catalog } = present(servers[0]);
  await catalog.ready;
  let turn = 0;
  const cluster = {
    catalog,
    charges,
    warnings,
    tokenFile,
    origin: `http://127.0.0.1:${ids[0]}`,
    get url() {
      return `${cluster.origin}/admin`;
    },
    headers: { authorization: `Bearer ${token}` },
    /** Tests replace this to lose, hold or repeat requests. */
    proxy: (_: Request, forward: Forward) => forward(),
    pickHost: () => turn++ % servers.length,
    fetch: (request: Request): Promise<Response> =>
      cluster.proxy(request, async () => {
        const { app } = present(servers[cluster.pickHost()]);
        return await app.fetch(request.clone());
      }),
    open: async () => present(await catalog.open(NAME)),
    lists: () => servers.map(({ catalog }) => catalog.list()),
    groups: (...args: string[]) => cluster.run("groups", ...args),
    run: (...args: string[]) =>
      balsa(...args, `--endpoint=${cluster.url}`, `--token-file=${tokenFile}`),
    connect: () => connect<typeof newShop>(`${cluster.origin}/tenants/${NAME}`),
  };
  return cluster;
}

/** The tenant starts in the east. Unless `realIo` is set, no socket is used. */
function withClusters(
  test: (east: Cluster, west: Cluster, hosts: Hosts) => Promise<void>,
  { realIo, ...ofWest }: ClusterOptions & { realIo?: boolean } = {},
): Promise<void> {
  return withHosts(0, async (hosts) => {
    const [east, west] = await Promise.all([
      startCluster(hosts, "east", [1, 2]),
      startCluster(hosts, "west", [3, 4], ofWest),
    ]);
    await (await east.catalog.create(NAME)).commands.add(TOTAL);
    if (!realIo) await withFetch([east, west], () => test(east, west, hosts));
    else await listen(east, () => listen(west, () => test(east, west, hosts)));
  }, { realIo });
}

async function withFetch(clusters: Cluster[], test: () => Promise<unknown>) {
  const { fetch } = globalThis;
  globalThis.fetch = async (url, init) => {
    const request = new Request(url, init);
    request.signal.throwIfAborted();
    const { origin, protocol } = new URL(request.url);
    if (protocol === "https:") throw new TypeError("The handshake has failed");
    const cluster = clusters.find((one) => one.origin === origin);
    return await (cluster?.fetch(request) ?? fetch(request));
  };
  await test().finally(() => globalThis.fetch = fetch);
}

function listen(cluster: Cluster, test: () => Promise<void>): Promise<void> {
  const options = { overrideGlobalObjects: false };
  return withServer(getRequestListener(cluster.fetch, options), (address) => {
    cluster.origin = `http://${address}`;
    return test();
  });
}

/** Handles the next request whose URL matches. */
function intercept(
  cluster: Cluster,
  pattern: RegExp,
  handle: (forward: Forward) => Promise<Response>,
): void {
  const { proxy } = cluster;
  cluster.proxy = (request, forward) => {
    if (!pattern.test(request.url)) return proxy(request, forward);
    cluster.proxy = proxy;
    return handle(forward);
  };
}

/** Stalls the disks of some hosts. Returns a function that lets them continue. */
function holdWrites({ disks }: Hosts, ids: readonly number[]): () => void {
  const { promise, resolve } = Promise.withResolvers<void>();
  for (const disk of ids.map((id) => present(disks.get(id)))) {
    const write = disk.write.bind(disk);
    mock.method(disk, "write", async (...args: Parameters<typeof write>) => {
      await promise;
      return await write(...args);
    });
  }
  return resolve;
}

function takeDown(cluster: Cluster): void {
  const init = { status: 502, headers: { "content-type": "text/html" } };
  cluster.proxy = () => Promise.resolve(new Response(BAD_GATEWAY, init));
}

function move(from: Cluster, to: Cluster, options?: Partial<MoveGroupOptions>) {
  return moveGroup(NAME, {
    from: { url: from.url, headers: from.headers },
    to: { url: to.url, headers: to.headers },
    ...options,
  });
}

function moveByCli(from: Cluster, to: Cluster, ...flags: string[]) {
  flags.push(`--to=${to.url}`, `--to-token-file=${to.tokenFile}`);
  return from.groups("move", NAME, ...flags);
}

/** Runs the last command that a message prints. */
function followAdvice(message: string) {
  const command = present(message.match(/(?<=`balsa )[^`]+/g)?.at(-1));
  const words = command.replaceAll("'", "").split(" ");
  return balsa(...words);
}

const BEFORE = { copy: /\/backup$/, upload: /last=yes/, finish: /\/finish$/ };

/** Kills a mover just before the copy, the end of the upload, or the last step. */
async function interrupt(
  from: Cluster,
  to: Cluster,
  step: keyof typeof BEFORE = "copy",
): Promise<void> {
  const controller = new AbortController();
  intercept(step === "upload" ? to : from, BEFORE[step], () => {
    controller.abort();
    return Promise.reject(controller.signal.reason);
  });
  await failure(move(from, to, { signal: controller.signal }), "groupMoving");
}

async function failure(call: Promise<unknown>, code: string) {
  const error = await assertRejects(() => call, RaftError);
  assertEquals(error.code, code, error.message);
  return error;
}

async function assertMoved(call: Promise<unknown>, outcome?: string) {
  const error = await failure(call, "groupMoved");
  assertEquals(error.movedTo, "west");
  if (outcome) assertEquals(error.outcome, outcome);
}

/** Asserts that exactly one of the clusters has the tenant, and accepts writes. */
async function assertHome(home: Cluster, other: Cluster, total = TOTAL) {
  assertEquals(await (await home.open()).commands.add(0), total);
  await other.catalog.member.barrier();
  assertEquals(other.catalog.list(), []);
}

async function assertFenced({ open }: Cluster): Promise<void> {
  await failure((await open()).commands.add(1), "groupMoving");
}

async function backUp(cluster: Cluster): Promise<string> {
  const file = join(temporaryDirectory(), "backup");
  assertEquals((await cluster.groups("backup", NAME, file)).err, "");
  return file;
}

/** Starts a cluster of one host from a backup of another cluster. */
async function recover(
  hosts: Hosts,
  original: Cluster,
  deployment: string,
  id: number,
): Promise<Cluster> {
  const file = join(temporaryDirectory(), "backup");
  assertEquals((await original.run("backup", file)).err, "");
  const storage = new MemoryStorage();
  const members = [{ id: 1, address: addressOf(id) }];
  await restore({ deployment, file, id: 1, members, storage });
  hosts.disks.set(id, storage);
  return await startCluster(hosts, deployment, [id]);
}

describe("A name with a slip", () => {
  const restoreAs = (cluster: Cluster, name: string, ...rest: string[]) =>
    cluster.groups("restore", name, ...rest, "--timers=keep");

  it("is refused for a new group, on every path", () =>
    withClusters(async (east) => {
      const file = await backUp(east);
      const whole = join(temporaryDirectory(), "backup");
      assertEquals((await east.run("backup", whole)).err, "");
      const slips = await fc.sample(
        fc.tuple(fc.constantFrom(..." \t\r\n\u00a0\ufeff\u200b"), fc.boolean())
          .map(([slip, isFirst]) => isFirst ? slip + NAME : NAME + slip),
        { numRuns: 4, seed: 1 },
      );
      for (const name of ["acme\r", "acme ", '"acme"', ...slips]) {
        for (const options of [{}, { ifMissing: true }, { force: true }]) {
          const create = () => east.catalog.create(name, options);
          await assertRejects(create, RangeError, "a plain name");
        }
        const runs = [
          await east.groups("create", name),
          await restoreAs(east, name, file),
          await restoreAs(east, name, file, `--from=${NAME}`),
          await restoreAs(east, name, whole, `--from=${NAME}`),
        ];
        for (const { err } of runs) assertMentions(err, "a plain name");
      }
      await east.catalog.create("Acme & Söhne's");
      const names = east.catalog.list().map(({ name }) => name);
      assertEquals(names, ["Acme & Söhne's", NAME]);
    }));

  it("stays usable if an earlier release has stored it", () =>
    withClusters(async (east, west) => {
      for (const name of ["acme\r", "acme "]) {
        await east.catalog.member.propose(request(name, undefined));
        const tenant = await east.catalog.create(name, { ifMissing: true });
        await tenant.commands.add(7);
        await failure(east.catalog.create(name), "groupExists");
        const file = join(temporaryDirectory(), "backup");
        const to = [`--to=${west.url}`, `--to-token-file=${west.tokenFile}`];
        const runs = [
          await east.groups("backup", name, file),
          await restoreAs(east, name, file, "--replace"),
          await restoreAs(east, `clean${name.charCodeAt(4)}`, file),
        ];
        assertEquals(await east.catalog.delete(name), true);
        runs.push(await restoreAs(east, name, file));
        runs.push(await east.groups("move", name, ...to));
        for (const { code, err } of runs) assertEquals(code, 0, err);
        assertEquals(await (await west.catalog.open(name))?.queries.total(), 7);
      }
    }));
});

describe("A move", () => {
  it("uploads in parts over sockets, as a restore does", () =>
    withClusters(async (east, west) => {
      const tenant = await east.open();
      for (let key = 0; key < 5; key++) await tenant.commands.upload(key);
      const file = await backUp(east);
      const { code, err, out } = await moveByCli(east, west);
      assertEquals(code, 0, err);
      assertMentions(out, '"west"', "Earlier backups");
      await assertHome(west, east);
      const restored = await west.groups("restore", "b", file, "--timers=drop");
      assertEquals(restored.code, 0, restored.err);
      for (const name of [NAME, "b"]) {
        assertEquals(await (await west.catalog.open(name))?.queries.files(), 5);
      }
    }, { realIo: true }));

  it("keeps timers, tasks and idempotency keys", () =>
    withClusters(async (east, west) => {
      const once = { idempotencyKey: "once" };
      await east.connect().commands.add(1, once);
      await (await east.open()).commands.order();
      await until(() => east.charges.length > 0);
      assertEquals(await move(east, west), "west");
      assertEquals(await west.connect().commands.add(1, once), TOTAL + 1);
      await assertHome(west, east, TOTAL + 1);
      await sleep(6_000);
      await assertHome(west, east, TOTAL + 101);
      assertEquals([east.charges.length, west.charges], [1, east.charges]);
    }));

  it("is remembered, so that only moving back or force reuses the name", () =>
    withClusters(async (east, west) => {
      const file = await backUp(east);
      const restore = (...flags: string[]) =>
        east.groups("restore", NAME, file, "--timers=keep", ...flags);
      await move(east, west);
      assertEquals(await move(east, west), "west");
      await assertMoved(move(east, west, { cancel: true }));
      await assertMoved(east.catalog.open(NAME));
      await assertMoved(east.catalog.create(NAME, { ifMissing: true }));
      for (const run of [restore, () => restore("--replace")]) {
        assertMentions((await run()).err, 'moved to "west"', "--force");
      }
      assertMentions((await east.groups("create", NAME)).err, "--force");
      assertMentions(
        (await restore("--replace", "--force")).err,
        "nothing to replace",
      );
      await assertHome(west, east);

      assertEquals(await move(west, east), "east");
      await assertHome(east, west);
      assertEquals((await west.groups("create", NAME, "--force")).err, "");
      await west.catalog.delete(NAME);
      assertEquals(await west.catalog.open(NAME), undefined);
      await move(east, west);
      assertEquals((await restore("--force")).err, "");
      assertEquals(await (await east.open()).queries.total(), TOTAL);
    }));

  it("survives `groups delete` at the wrong cluster, which only shows the loss", () =>
    withClusters(async (east, west) => {
      await move(east, west);
      for (const flags of [[], ["--force"]]) {
        const { code, out } = await west.groups("delete", NAME, ...flags);
        assertEquals(code, 3);
        assertMentions(out, NAME, '"west"', /it has \d/, "--yes");
      }
      assertMentions((await east.groups("delete", NAME)).err, "no group");
      await assertHome(west, east);
      assertEquals((await west.groups("delete", NAME, "--yes")).code, 0);
      assertEquals(await west.catalog.open(NAME), undefined);
    }));

  it("is over on every host when its command ends", () =>
    withClusters(async (east, west) => {
      const assertAgreed = () => assertEquals(...west.lists());
      for (const host of [0, 1]) {
        west.pickHost = () => host;
        await move(east, west);
        assertAgreed();
        await interrupt(west, east);
        await move(west, east, { cancel: true });
        assertAgreed();
        await move(west, east);
        assertAgreed();
      }
    }, { delayMs: 20 }));

  it("ends although a host of the source stays behind", () =>
    withClusters(async (east, _, hosts) => {
      const north = await startCluster(hosts, "north", [5, 6, 7]);
      north.pickHost = () => 0;
      await withFetch([north], async () => {
        await move(east, north);
        await north.catalog.member.transferLeadership(1);
        await (await north.open()).transferLeadership(1);
        const release = holdWrites(hosts, [7]);
        const moving = move(north, east).finally(release);
        assertEquals(await Promise.race([moving, sleep(8_000)]), "east");
      });
      await assertHome(east, north);
    }));

  it("is canceled if the destination refuses the copy", () =>
    withClusters(async (east, west) => {
      intercept(east, /\/begin$/, async (forward) => {
        await (await east.open()).commands.upload(1);
        return await forward();
      });
      const { message } = await failure(move(east, west), "storeFull");
      assertMentions(message, "canceled", '"east" serves');
      await assertHome(east, west);
    }, { maxStateBytes: 100_000 }));
});

describe("A move is refused before the fence", () => {
  type Attempt = (east: Cluster, west: Cluster) => Promise<unknown>;
  const quota = { maxStateBytes: 100_000 };
  const cases: [string, string, ClusterOptions, Attempt?][] = [
    [
      "a wrong token",
      "forbidden",
      {},
      (east, west) => move(east, { ...west, headers: east.headers }),
    ],
    ["the same cluster", "identityMismatch", {}, (east) => move(east, east)],
    ["swapped clusters", "unknownGroup", {}, (east, west) => move(west, east)],
    ["a name that is taken", "groupExists", {}, async (east, west) => {
      await west.catalog.create(NAME);
      await move(east, west);
    }],
    ["a destination that is down", "unreachable", {}, (east, west) => {
      takeDown(west);
      return move(east, west);
    }],
    ["an older release on one voter", "unsupportedFormat", { isMixed: true }],
    ["a host without room", "storeFull", quota],
    ["a smaller quota", "storeFull", { groupOptions: { limits: quota } }],
  ];
  for (const [what, code, options, attempt = move] of cases) {
    it(`for ${what}`, () =>
      withClusters(async (east, west) => {
        const tenant = await east.open();
        await tenant.commands.upload(1);
        // Each host of the destination gets to run the checks.
        await failure(attempt(east, west), code);
        await west.run("status");
        await west.catalog.delete(NAME);
        await failure(attempt(east, west), code);
        // A fence is permanent, so even a canceled move would have ended this member.
        assertEquals(await tenant.commands.add(0), TOTAL);
      }, options));
  }
});

describe("An unfinished move", () => {
  it("is reported by the command and by the source, which keeps the tenant", () =>
    withClusters(async (east, west) => {
      const file = await backUp(east);
      intercept(east, BEFORE.copy, (forward) => {
        process.emit("SIGINT");
        return forward();
      });
      const { code, err } = await moveByCli(east, west);
      assert(code !== 0);
      assertMentions(err, "unfinished", "refuses all calls", "--cancel");
      const advice = [
        '"west"',
        `balsa groups move ${NAME} --to=URL`,
        "--cancel",
      ];
      for (const command of ["explain", "groups"]) {
        assertMentions((await east.run(command)).out, "groupMoving", ...advice);
      }
      const replace = ["restore", NAME, file, "--replace", "--timers=keep"];
      for (const args of [["delete", NAME, "--yes"], replace]) {
        for (const flags of [[], ["--force"]]) {
          assertMentions((await east.groups(...args, ...flags)).err, ...advice);
        }
      }
      await assertFenced(east);
      assertEquals((await moveByCli(east, west, "--cancel")).err, "");
      await assertHome(east, west);
      assertEquals((await east.run("explain")).out, "this member can serve");
    }));

  for (const step of ["copy", "upload", "finish"] as const) {
    it(`is finished by a rerun after a kill before the ${step}`, () =>
      withClusters(async (east, west) => {
        await interrupt(east, west, step);
        await assertFenced(east);
        assertEquals(await move(east, west), "west");
        await assertHome(west, east);
      }));
  }

  it("is continued before the upload of a killed mover times out", async () => {
    const kill = fc.record({
      requests: fc.integer({ min: 1, max: 7 }),
      pauseMs: fc.constantFrom(0, 30, 2_000),
      cancels: fc.constantFrom(false, false, false, true),
    });
    const kills = fc.array(kill, { minLength: 1, maxLength: 3 });
    const property = fc.property(
      kills,
      (kills) =>
        withClusters(async (east, west) => {
          const uploads = new Set<string>();
          let onRequest = () => {};
          west.proxy = async ({ url }, forward) => {
            const response = await forward();
            if (url.endsWith("/restore")) {
              uploads.add((await response.clone().json()).upload);
            }
            onRequest();
            return response;
          };
          for (let { cancels, pauseMs, requests } of kills) {
            const controller = new AbortController();
            onRequest = () => --requests === 0 && controller.abort();
            await move(east, west, { signal: controller.signal }).catch(
              () => {},
            );
            await sleep(pauseMs);
            if (cancels) {
              await move(east, west, { cancel: true }).catch(() => {});
            }
          }
          assertEquals(await move(east, west), "west");
          await assertHome(west, east);
          // One of the two hosts knows an upload until it times out.
          for (const id of uploads) {
            const init = { method: "PUT", headers: west.headers, body: "" };
            const url = `${west.url}/uploads/${id}?offset=0`;
            const isKnown = async () =>
              !(await (await fetch(url, init)).text()).includes("noSuchUpload");
            assert(await isKnown() || await isKnown());
          }
        }),
    );
    await fc.assert(property, { numRuns: 20, seed: 1 });
  });

  for (const step of ["begin", "decide", "finish", "cancel"]) {
    it(`has an unknown outcome if the step "${step}" times out`, () =>
      withClusters(async (east, west, hosts) => {
        const cluster = step === "decide" ? west : east;
        if (step === "cancel") await interrupt(east, west);
        const controller = new AbortController();
        let error: unknown;
        intercept(cluster, new RegExp(`/${step}$`), async (forward) => {
          // Reads still work, but nothing commits.
          const resume = holdWrites(hosts, cluster === east ? [1, 2] : [3, 4]);
          const response = await forward().finally(resume);
          ({ error } = await response.clone().json());
          controller.abort();
          return response;
        });
        const { signal } = controller;
        await move(east, west, { cancel: step === "cancel", signal })
          .catch(() => {});
        const { code, outcome } = Object(error);
        assertEquals([code, outcome], ["timeout", "unknown"]);
      }));
  }

  for (const [partMs, uploadCount] of [[300, 1], [3_000, 2]] as const) {
    it(`is finished by two movers that send a part every ${partMs} ms`, () =>
      withClusters(async (east, west) => {
        const tenant = await east.open();
        for (let key = 0; key < 7; key++) await tenant.commands.upload(key);
        let uploads = 0;
        west.proxy = async ({ method, url }, forward) => {
          if (url.endsWith("/restore")) uploads++;
          const response = await forward();
          if (method === "PUT" && response.ok) await sleep(partMs);
          return response;
        };
        const first = move(east, west);
        await until(() => uploads > 0);
        await sleep(200);
        const homes = await Promise.all([first, move(east, west)]);
        assertEquals(homes, ["west", "west"]);
        assertEquals(uploads, uploadCount);
        await assertHome(west, east);
      }));
  }

  it("cannot be canceled or deleted once the tenant has arrived", () =>
    withClusters(async (east, west) => {
      await interrupt(east, west, "finish");
      for (const force of [false, true]) {
        const canceling = move(east, west, { cancel: true, force });
        const { message } = await failure(canceling, "groupMoving");
        assertMentions(message, "without --cancel");
        await failure(east.catalog.delete(NAME, { force }), "groupMoving");
      }
      await assertFenced(east);
      assertEquals(await (await west.open()).commands.add(0), TOTAL);
    }));

  it("is pointed out by a rerun of the earlier move in the other direction", () =>
    withClusters(async (east, west) => {
      await move(east, west);
      await interrupt(west, east);
      for (const cancel of [false, true]) {
        const error = await failure(move(east, west, { cancel }), "groupMoved");
        assertMentions(error.message, '"west" has an unfinished move');
      }
    }));

  it("cannot arrive once it is canceled", () =>
    withClusters(async (east, west) => {
      intercept(west, /\/restore$/, async (forward) => {
        assertEquals(await move(east, west, { cancel: true }), "east");
        return await forward();
      });
      const { message } = await assertRejects(
        () => move(east, west),
        RaftError,
      );
      assertMentions(message, "canceled", '"east" serves');
      await assertHome(east, west);
    }));

  it("is canceled while the destination is down only if that is declared lost", () =>
    withClusters(async (east, west) => {
      await interrupt(east, west);
      takeDown(west);
      for (
        const flags of [
          "--force",
          "--lost=west",
          "--cancel --force",
          "--cancel",
        ]
      ) {
        const { err } = await moveByCli(east, west, ...flags.split(" "));
        assertMentions(err, "502 Bad Gateway", west.url, "unfinished");
        await assertFenced(east);
      }
      const mistyped = await moveByCli(east, west, "--cancel", "--lost=wset");
      assertMentions(mistyped.err, '"wset"', '"west"', "unfinished");
      const { err } = await moveByCli(east, west, "--cancel");
      // A wrong port would get the same message.
      assertMentions(err, "host and port", "docs/runbooks/tenants.md");
      assert(!err.includes("--lost"), err);
      const { code, out } = await moveByCli(
        east,
        west,
        "--cancel",
        "--lost=west",
      );
      assertEquals(code, 0);
      assertMentions(out, '"east" serves', '"west"');
      await assertHome(east, west);
    }));

  it("is not canceled at a mistaken URL, or at one dead host", () =>
    withClusters(async (east, west) => {
      await interrupt(east, west, "finish");
      const dead = `${west.url}/dead`;
      west.proxy = async ({ url }, forward) =>
        url.startsWith(dead)
          ? new Response(BAD_GATEWAY, { status: 502 })
          // The live host is not ready, so the command prefers the dead one.
          : url.endsWith("/readyz")
          ? new Response(null, { status: 503 })
          : await forward();
      const tls = west.url.replace("http:", "https:");
      for (
        const [url, flag] of [
          [tls, "--force"],
          [tls, "--lost=west"],
          [dead, "--force"],
          [`${dead},${west.url}`, "--lost=west"],
          [west.url, "--lost=west"],
        ] as const
      ) {
        const { code, err } = await moveByCli(
          east,
          { ...west, url },
          "--cancel",
          flag,
        );
        assertEquals(code, 1, `${url} ${flag}`);
        if (url !== dead) {
          assert(!err.includes("--lost"), err);
          const advised = await followAdvice(err);
          assertMentions(advised.err, "already serves");
        }
        await assertFenced(east);
      }
    }));

  it("is not canceled if only the last attempts reach a dead host", () =>
    withClusters(async (east, west) => {
      await interrupt(east, west, "finish");
      takeDown(west);
      const error = { code: "noLeader", message: "There is no leader" };
      const response = Response.json({ error }, { status: 503 });
      intercept(west, /\/decide$/, () => Promise.resolve(response));
      const canceling = move(east, west, { cancel: true, lost: ["west"] });
      await failure(canceling, "groupMoving");
      await assertFenced(east);
    }));

  it("is logged as canceled once by each host, however long that takes", () =>
    withClusters(async (east, west) => {
      await interrupt(east, west);
      let repeats = 0;
      east.proxy = async ({ url }, forward) => {
        for (; url.endsWith("/cancel") && repeats < 5; repeats++) {
          await forward();
        }
        return await forward();
      };
      await move(east, west, { cancel: true });
      const lines = east.warnings.filter((line) =>
        /asked to cancel/.test(line)
      );
      assertEquals(lines.length, 2, lines.join("\n"));
    }));

  it("directs the destination's advice at the destination", () =>
    withClusters(async (east, west) => {
      const parts = [suggest("groups").parts];
      const error = { code: "groupExists", message: "", parts };
      const response = Response.json({ error }, { status: 409 });
      intercept(west, /\/admit$/, () => Promise.resolve(response));
      const { err } = await moveByCli(east, west);
      assertMentions(
        err,
        `balsa groups --endpoint=${west.url} --token-file=${west.tokenFile}`,
      );
    }));

  it("is canceled even if the source loses the first cancellation", () =>
    withClusters(async (east, west) => {
      await interrupt(east, west);
      intercept(east, /\/cancel$/, () => Promise.resolve(Response.json(null)));
      await move(east, west, { cancel: true });
      await assertHome(east, west);
    }));

  it("does not report the source's own group as a copy", () =>
    withClusters(async (east, west) => {
      await move(east, west);
      await interrupt(west, east);
      const step = async (name: string, input: unknown) => {
        const url = `${west.url}/groups/${NAME}/move/${name}`;
        const headers = { ...west.headers, "content-type": "application/json" };
        const body = JSON.stringify({ input });
        return await (await fetch(url, { method: "POST", headers, body }))
          .json();
      };
      const { plan } = await step("describe", null);
      assertEquals((await step("inspect", plan)).hasCopy, false);
    }));

  it("is not canceled by force while the destination is moving its copy on", () =>
    withClusters(async (east, west, hosts) => {
      await interrupt(east, west, "finish");
      const bytes = await readAll(await (await west.open()).backup());
      await west.catalog.delete(NAME);
      const backup = (async function* () {
        yield bytes;
      })();
      await west.catalog.create(NAME, { backup, timers: "keep" });
      const north = await startCluster(hosts, "north", [5, 6]);
      await withFetch([north], () => interrupt(west, north));
      const canceling = move(east, west, { cancel: true, force: true });
      const { message } = await failure(canceling, "groupMoving");
      assertMentions(message, 'delete the group in "west"', '"north"');
      await assertFenced(east);

      // The destination no longer serves the group, but knows who does.
      await withFetch([north], () => move(west, north));
      const { code, err } = await moveByCli(east, west, "--cancel", "--force");
      assertEquals(code, 1);
      await assertFenced(east);
      await north.catalog.delete(NAME);
      assertMentions(err, "--lost=north");
      assertEquals((await followAdvice(err)).err, "");
      await assertHome(east, north);
    }));

  it("is not reported once the retry on another host has canceled it", () =>
    withClusters(async (east, west) => {
      const dying = `${west.url}/dying`;
      let isDead = false;
      west.proxy = async (request, forward) => {
        const { url } = request;
        const isDying = url.startsWith(dying);
        if (isDying ? isDead : url.includes("/restore")) {
          return new Response(BAD_GATEWAY, { status: 502 });
        }
        if (!isDying) return await forward();
        isDead = url.endsWith("/admit");
        return await west.fetch(
          new Request(url.replace("/dying", ""), request),
        );
      };
      const { err } = await east.groups(
        "move",
        NAME,
        `--to=${dying},${west.url}`,
        `--to-token-file=${west.tokenFile}`,
      );
      assertMentions(err, "the move is canceled");
      await assertHome(east, west);
    }));

  it("is not canceled while the destination serves a copy from another way", () =>
    withClusters(async (east, west) => {
      await interrupt(east, west);
      const backup = await (await east.open()).backup();
      await west.catalog.create(NAME, { backup, timers: "keep" });
      for (const cancel of [false, true]) {
        const error = await failure(
          move(east, west, { cancel }),
          "groupMoving",
        );
        assertMentions(error.message, "in another way", "--force");
        await assertFenced(east);
      }
      await move(east, west, { force: true });
      await assertHome(west, east);
    }));

  for (const step of ["begin", "fence", "decide", "finish"]) {
    it(`does not result from one lost response to ${step}`, () =>
      withClusters(async (east, west) => {
        const cluster = step === "decide" ? west : east;
        intercept(cluster, new RegExp(`/${step}$`), async (forward) => {
          await forward();
          return new Response("Bad Gateway", { status: 502 });
        });
        await move(east, west);
        await assertHome(west, east);
      }));
  }

  it("is neither finished nor canceled by a rerun with the wrong destination", () =>
    withClusters(async (east, west, hosts) => {
      const north = await startCluster(hosts, "north", [5]);
      await interrupt(east, west, "finish");
      await withFetch([north], async () => {
        for (const wrong of [north, east]) {
          for (
            const options of [{}, { cancel: true }].flatMap((
              one,
            ) => [one, { ...one, force: true }])
          ) {
            const rerun = move(east, wrong, options);
            const { message } = await failure(rerun, "groupMoving");
            assertMentions(message, "destination's URL");
          }
        }
      });
      await assertFenced(east);
      await move(east, west);
      await assertHome(west, north);
    }));

  it("is ended at a recovered cluster only if the destination is declared lost", () =>
    withClusters(async (east, west, hosts) => {
      const file = await backUp(east);
      const north = await recover(hosts, west, "north", 5);
      await interrupt(east, west, "finish");
      await withFetch([north], async () => {
        await failure(
          move(east, north, { cancel: true, force: true }),
          "groupMoving",
        );
        await north.groups("restore", NAME, file, "--timers=keep");
        for (
          const options of [{ force: true }, { cancel: true, lost: ["west"] }]
        ) {
          await failure(move(east, north, options), "groupMoving");
        }
        await assertFenced(east);
        await move(east, north, { force: true, lost: ["west"] });
      });
      await assertHome(north, east);
    }, { realIo: true }));

  it("keeps the only copy if a recovery of the source has lost the group's return", () =>
    withClusters(async (east, west, hosts) => {
      await interrupt(east, west);
      const revived = await recover(hosts, east, "east-2", 5);
      await move(east, west);
      await move(west, east);
      await withFetch([revived], async () => {
        const { code, err } = await moveByCli(revived, west);
        assertEquals(code, 1);
        assertMentions(err, "only copy", "--lost=east");
        assertEquals((await followAdvice(err)).err, "");
      });
      await assertHome(revived, west);
    }, { realIo: true }));
});

describe("A client of a moving tenant", () => {
  const RPC = /\/tenants\//;

  it("can repeat each command that the move has stopped, without a key", () =>
    withClusters(async (east, west) => {
      let total = TOTAL;
      const writers = [1, 2, 3].map(async (amount) => {
        const { commands } = east.connect();
        const write = async () => {
          for (;; total += amount) await commands.add(amount);
        };
        await assertMoved(write(), "notAppended");
      });
      await until(() => total > TOTAL + 20);
      await Promise.all([move(east, west), ...writers]);
      await assertHome(west, east, total);
    }));

  it("learns that a command sent during or after the move has not run", () =>
    withClusters(async (east, west) => {
      const { commands, queries } = east.connect();
      await commands.add(0);
      await interrupt(east, west);
      const timeOut = () =>
        failure(commands.add(1, { timeoutMs: 500 }), "groupMoving");
      await timeOut();
      assertEquals((await timeOut()).outcome, "notAppended");
      await Promise.all([
        assertMoved(commands.add(1), "notAppended"),
        assertMoved(east.connect().commands.add(1), "notAppended"),
        assertMoved(commands.add(1, { idempotencyKey: "key" }), "unknown"),
        assertMoved(queries.total()),
        sleep(500).then(() => move(east, west)),
      ]);
      await assertMoved(commands.add(1), "notAppended");
      await assertMoved(east.connect().commands.add(1), "notAppended");
      await assertHome(west, east);
    }));

  const faults = {
    "loses its response": () => Promise.reject(new TypeError("It is lost")),
    "silently resends it": (forward: Forward) => forward(),
  };
  for (const [fault, respond] of Object.entries(faults)) {
    for (const when of ["during", "after"]) {
      it(`is not told that a command has not run if a proxy ${fault} ${when} the move`, () =>
        withClusters(async (east, west) => {
          const { commands } = east.connect();
          await commands.add(0);
          let moving: Promise<unknown> | undefined;
          intercept(east, RPC, async (forward) => {
            await (await forward()).text();
            await (when === "during" ? interrupt : move)(east, west);
            moving = sleep(500).then(() => move(east, west));
            return await respond(forward);
          });
          await assertMoved(commands.add(1), "unknown");
          await present(moving);
          await assertHome(west, east, TOTAL + 1);
        }));
    }
  }

  it("rides through a canceled move, and runs each command once", () =>
    withClusters(async (east, west) => {
      const { commands } = east.connect();
      await commands.add(0);
      let during: Promise<unknown> | undefined;
      intercept(east, RPC, async (forward) => {
        await (await forward()).text();
        await interrupt(east, west);
        during = Promise.all([
          east.connect().commands.add(10),
          sleep(500).then(() => move(east, west, { cancel: true })),
        ]);
        throw new TypeError("The response is lost");
      });
      assertEquals(await commands.add(1), TOTAL + 1);
      await present(during);
      await assertHome(east, west, TOTAL + 11);
    }));

  it("sees its live queries and feeds end with the destination", () =>
    withClusters(async (east, west) => {
      const seen: unknown[] = [];
      const follow = async (items: AsyncIterable<unknown>) => {
        for await (const item of items) seen.push(item);
      };
      const open = () => {
        const client = east.connect();
        return [client.live.total(), client.watch()]
          .map((items) => assertMoved(follow(items)));
      };
      const before = open();
      await sleep(500);
      await east.connect().commands.add(1);
      await until(() => seen.length === 3);
      await interrupt(east, west);
      await Promise.all([...before, ...open(), move(east, west)]);
      await Promise.all(open());
    }));

  it("does not learn the destination unless it is authorized", () =>
    withClusters(async (east, west) => {
      await move(east, west);
      const ask = async (headers: Record<string, string>) => {
        const response = await fetch(`${east.origin}/tenants/${NAME}/v1`, {
          method: "POST",
          headers: { ...headers, "content-type": "application/json" },
          body: JSON.stringify({ name: "total" }),
        });
        return [response.status, (await response.text()).includes("west")];
      };
      assertEquals(await ask({}), [410, true]);
      assertEquals(await ask({ "x-stranger": "yes" }), [403, false]);
      await failure(
        move({ ...east, headers: west.headers }, west),
        "forbidden",
      );
    }));
});
