// @ts-check
/** Provokes every problem code, and compares the log, the CLI and the dashboard. */
import { chmodSync } from "node:fs";
import process from "node:process";
import { describe, it } from "node:test";
import { assert, assertEquals, assertStringIncludes } from "@std/assert";
import {
  defineMachine,
  type GroupOf,
  type Problem,
  RaftHost,
  type RaftHostOptions,
  Table,
} from "@balsa/raft";
import { adminApp, type BackupStore, scheduleBackups } from "@balsa/raft/admin";
import { startCatalog } from "@balsa/raft/catalog";
import { MemoryNetwork, MemoryStorage } from "@balsa/raft/testing";
import * as z from "zod";
import type { OpenedStorage, Storage } from "../../../src/contracts/storage.ts";
import type { AnyGroup } from "../../../src/host/raft_group.ts";
import { noop } from "../../../src/util/tasks.ts";
import { WalStorage } from "../../../storage/wal/wal.ts";
import {
  TcpTransport,
  type TcpTransportOptions,
} from "../../../transports/tcp/mod.ts";
import { holdMove } from "../../support/catalog/moves.ts";
import { HOSTS } from "../../support/certificates.ts";
import { behind } from "../../support/host/behind.ts";
import { Journal } from "../../support/host/machines.ts";
import { withVirtualTime } from "../../support/host/virtual_time.ts";
import {
  lines,
  type TestOptions,
  withLoggedWorld,
  withWorld,
  type World,
  write,
} from "../../support/host/world.ts";
import { RecordingLogger } from "../../support/logger.ts";
import { withNow } from "../../support/machines/define/support.ts";
import { freeAddress } from "../../support/ports.ts";
import { present } from "../../support/present.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";
import { trickyTexts } from "../../support/tricky_text.ts";
import { until } from "../../support/waiting.ts";
import { readDashboard, runCli } from "./operator_view.ts";

type Code = Problem["code"];
type Scenario = (code: Code) => Promise<void>;

/** Problems that quote a path or a foreign error, and the dashboard's text. */
const HAS_PATH: Partial<Record<Code, [RegExp, string]>> = {
  directoryWritable: [/".*"/, "the data directory"],
  snapshotBlocked: [/between \(.*/, "between ([see the log])"],
  snapshotFailed: [/cause: .*/, "cause: [see the log]"],
  certificateRefused: [/: .*/, ": [see the log]"],
  custom: [/: .*/, ": [see the log]"],
  backupOverdue: [/Oops.*/, "[see the log]"],
  catalogBlocked: [/"shop": .*/, '"shop": [see the log]'],
  diskUnmonitored: [/Oops.*/, "[see the log]"],
  retentionFailed: [/Oops.*/, "[see the log]"],
  secretUnreadable: [/Oops.*/, "[see the log]"],
};
const PATHS = await trickyTexts("/hidden", 8);

function find(member: AnyGroup, code: Code): Problem | undefined {
  return member.problems().find((problem) => problem.code === code);
}

async function assertShown(code: Code, member: AnyGroup, log: RecordingLogger) {
  // Durations and counts change after the line is logged.
  const blur = (text: string) => text.replace(/\d[\d.]*/g, "0");
  const text = blur(`${code}: ${present(find(member, code)).message}`);
  const app = adminApp(member, { insecure: true });
  // Only the command line knows the endpoint.
  const explanation = (await runCli(app, "explain")).replaceAll(
    " --endpoint=127.0.0.1:1",
    "",
  );
  assertStringIncludes(blur(explanation), `\n- ${text}`);
  // The dashboard omits what may say where the data is stored.
  const dashboard = blur(await readDashboard(app));
  const shown = HAS_PATH[code];
  assertStringIncludes(dashboard, shown ? text.replace(...shown) : text);
  const isHandler = /^(handler|migration|timer)/.test(code);
  assert(isHandler || !dashboard.includes("hidden"), dashboard);
  const line = present(
    log.problems.find((line) => line.includes(` ${code}: `)),
  );
  assertStringIncludes(blur(line), text);
  const isBug = code === "handlerBug" || code === "migrationFailed";
  assertEquals(/\n +at /.test(line), isBug, line);
}

function inWorld(
  size: number,
  provoke: (world: World) => Promise<AnyGroup>,
): Scenario {
  return (code) =>
    withLoggedWorld(
      size,
      (world, log) =>
        withNow(() => Math.floor(world.clock.wallNow()), async () => {
          const member = await provoke(world);
          for (let left = 400; left > 0 && !find(member, code); left--) {
            await world.advance(1_000);
          }
          await world.value(assertShown(code, member, log));
        }),
    );
}

type StartHost = (options?: Partial<RaftHostOptions>) => Promise<RaftHost>;

/** For problems that need sockets, files or the global timers. */
function onHosts(provoke: (start: StartHost) => Promise<AnyGroup>): Scenario {
  return (code) =>
    withVirtualTime(async () => {
      const log = new RecordingLogger();
      const hosts: RaftHost[] = [];
      try {
        const member = await provoke(async (options) => {
          const host = await RaftHost.start({
            deployment: "problems",
            address: await freeAddress(),
            storage: new MemoryStorage(),
            transport: new MemoryNetwork().transport(),
            log,
            ...options,
          });
          hosts.push(host);
          return host;
        });
        await until(() => find(member, code));
        await assertShown(code, member, log);
      } finally {
        await Promise.all(hosts.map((host) => host.stop()));
      }
    }, { realIo: true });
}

/** Returns the member on the first host. */
async function startGroup(...hosts: RaftHost[]): Promise<AnyGroup> {
  const members = hosts.map(({ address }, at) => ({ id: at + 1, address }));
  const [first] = await Promise.all(
    hosts.map((host, at) =>
      host.startGroup({ group: 1, id: at + 1, members, machine: new Journal() })
    ),
  );
  return present(first);
}

function tcp(options: TcpTransportOptions = {}) {
  const tuning = { keepaliveMs: 100, ...options.tuning };
  return {
    transport: new TcpTransport({ insecure: true, ...options, tuning }),
  };
}

function fail(): never {
  throw new Error(`Oops ${PATHS.join(" ")}`.replace(/[\n\u2028]/g, " "));
}

function defineShop(
  { row = z.string(), version = 1, convert = (row: unknown) => row } = {},
) {
  const input = z.int();
  return defineMachine({
    version,
    migrations: version === 1 ? {} : { 2: { rows: convert } },
    state: { "a/b": "", rows: new Table({ key: z.string(), row }) },
    tasks: { "mail/send": { input } },
    commands: {
      put: {
        input,
        run: ({ rows }, size) => void rows.set("a/b", "x".repeat(size)),
      },
      note: {
        input,
        run: (state, size) => void (state["a/b"] = "x".repeat(size)),
      },
      later: {
        input: z.string(),
        run: (_, name, ctx) => void ctx.after(0, name as never, 5_000 as never),
      },
      "a/bug": { input, run: fail },
      "a/scan": {
        input,
        run({ rows }, count) {
          for (let at = 0; at < count * 100; at++) rows.get("a/b");
        },
      },
    },
    idempotency: { maxBytes: 10_000 },
  });
}

type Shop = GroupOf<ReturnType<typeof defineShop>>;

async function deploy(
  world: World,
  newMachine: () => unknown,
  options?: TestOptions,
): Promise<Shop> {
  const member: unknown = await world.restart(
    1,
    newMachine() as Journal,
    options,
  );
  await world.advance(3_000);
  return member as Shop;
}

function inShop(
  act: (shop: Shop) => Promise<unknown>,
  options?: TestOptions,
): Scenario {
  return inWorld(1, async (world) => {
    const shop = await deploy(world, defineShop(), options);
    await world.outcome(act(shop));
    return shop;
  });
}

/** Deploys each release in turn. All but the last store a longer row. */
function afterReleases(...releases: (() => unknown)[]): Scenario {
  return inWorld(1, async (world) => {
    for (const [at, release] of releases.slice(0, -1).entries()) {
      await world.value((await deploy(world, release)).commands.put(at + 1));
    }
    return await deploy(world, present(releases.at(-1)));
  });
}

function withStorage(
  methods: Partial<Storage>,
  opened?: Partial<OpenedStorage>,
): Scenario {
  return inWorld(1, async (world) => {
    const storage = world.disk(1).storage();
    world.disk(1).storage = () => ({
      ...storage,
      ...methods,
      open: async (identity) => ({
        ...await storage.open(identity),
        ...opened,
      }),
    });
    return await world.restart(1);
  });
}

async function backUp(
  world: World,
  names: string[],
  faults?: Partial<BackupStore>,
) {
  const { leader } = await world.ledGroup();
  const to: BackupStore = {
    async write(name, stream) {
      for await (const _ of stream);
      names.push(name);
    },
    list: () => Promise.resolve([...names]),
    delete: () => Promise.resolve(),
    ...faults,
  };
  void scheduleBackups(leader, {
    to,
    everyMs: 10_000,
    keep: 1,
    clock: world.clock,
  });
  return leader;
}

const QUOTA = { limits: { maxStateBytes: 100_000 } };
const STRICT = defineShop({ row: z.string().max(1) });

const SCENARIOS: Record<Code, Scenario> = {
  handlerBug: inShop((shop) => shop.commands["a/bug"](0)),
  callNearLimit: inShop((shop) => shop.commands["a/scan"](1_500)),
  callOverLimit: inShop((shop) => shop.commands["a/scan"](5_000)),
  timerFailed: inShop((shop) => shop.commands.later("a/bug")),
  timerQuarantined: inShop((shop) => shop.commands.later("a/scan")),
  noTaskWorker: inShop(() => Promise.resolve()),
  taskLate: inShop((shop) => shop.commands.later("mail/send")),
  largeField: inShop((shop) => shop.commands.note(9_000)),
  stateNearQuota: inShop((shop) => shop.commands.put(85_000), QUOTA),
  storeFull: inShop((shop) => shop.commands.put(100_000), QUOTA),
  keysNearLimit: inShop(async (shop) => {
    for (const idempotencyKey of lines("key", 100)) {
      await shop.commands.put(1, { caller: "ada", idempotencyKey });
    }
  }),
  releaseRefused: afterReleases(defineShop(), defineShop(), STRICT),
  releaseOutdated: afterReleases(defineShop({ version: 2 }), defineShop()),
  invalidData: afterReleases(STRICT, defineShop(), STRICT),
  undeclaredData: afterReleases(
    defineShop(),
    defineMachine({ state: {}, commands: {} }),
  ),
  migrationFailed: (code) => {
    // Succeed once, so that the release check passes and the migration fails.
    let count = 0;
    const convert = (row: unknown) => count++ === 0 ? row : fail();
    return afterReleases(defineShop(), defineShop({ version: 2, convert }))(
      code,
    );
  },
  memoryUnknown: async (code) => {
    const { constrainedMemory } = process;
    process.constrainedMemory = fail;
    await afterReleases(defineShop())(code)
      .finally(() => process.constrainedMemory = constrainedMemory);
  },
  timeoutTooShort: inWorld(3, async (world) => {
    const tuning = { electionTicks: 60, heartbeatTicks: 20 };
    const { follower } = await world.ledGroup({ tuning });
    return await world.restart(follower.id, new Journal(), {
      tuning: { electionTicks: 5 },
    });
  }),
  machineStalled: inWorld(1, async (world) => {
    const { machine, member } = await world.busyMember();
    const stop = world.stop.bind(world);
    world.stop = () => {
      machine.pass();
      return stop();
    };
    return member;
  }),
  stateUnconfirmed: inWorld(3, async (world) => {
    const machines = [1, 2, 3].map(() =>
      Object.assign(new Journal(), { checksum: () => undefined })
    );
    const tuning = { stateCheckMs: 1_000 };
    const { leader } = await world.ledGroup({ machines, tuning });
    await write(world, leader, ["a"]);
    return leader;
  }),
  snapshotFailed: inWorld(1, async (world) => {
    const { leader } = await world.ledGroup();
    world.disk(1).isFull = true;
    await world.error(leader.snapshot());
    return leader;
  }),
  snapshotBlocked: inWorld(3, async (world) => {
    const { leader } = await behind(world);
    world.network.bulk.breaks = () => true;
    world.network.heal();
    return leader;
  }),
  diskStalled: inWorld(3, async (world) => {
    const { follower, leader } = await world.ledGroup();
    world.disk(follower.id).hold = true;
    await write(world, leader, ["a"]);
    return follower;
  }),
  backupOverdue: inWorld(1, (world) => backUp(world, [], { write: fail })),
  retentionFailed: inWorld(
    1,
    (world) =>
      backUp(world, [], { delete: () => Promise.resolve().then(fail) }),
  ),
  historyLost: inWorld(2, async (world) => {
    const names: string[] = [];
    await withWorld(2, async (lost) => {
      await write(lost, await backUp(lost, names), lines("a", 10));
      await lost.advance(10_000);
    });
    await world.advance(30_000);
    return await backUp(world, names);
  }),
  diskNearlyFull: withStorage({
    space: () => ({ freeBytes: 1e7, totalBytes: 1e9 }),
  }),
  diskUnmonitored: withStorage({ space: fail }),
  flushNotDurable: withStorage({}, { isDurable: false }),
  custom: withStorage(
    {},
    { problems: () => [{ code: "custom", message: "worn out" }] },
  ),
  directoryWritable: onHosts(async (start) => {
    const directory = temporaryDirectory();
    const storage = new WalStorage({ directory });
    chmodSync(directory, 0o777);
    return await startGroup(await start({ storage }));
  }),
  // Member 1 cannot open its second connection.
  linkStalled: onHosts(async (start) =>
    startGroup(
      await start(tcp()),
      await start(tcp({ tuning: { maxInbound: 1 } })),
    )
  ),
  certificateExpiring: onHosts(async (start) => {
    const { transport } = tcp({ tls: HOSTS.host });
    const member = await startGroup(await start({ transport }));
    // The end of virtual time restores the clock.
    Date.now = () => present(transport.credentials).expiresAt - 1_000;
    return member;
  }),
  certificateRefused: onHosts(async (start) => {
    let tls = HOSTS.host;
    const member = await startGroup(await start(tcp({ tls: () => tls })));
    tls = HOSTS.expired;
    return member;
  }),
  secretUnreadable: onHosts(async (start) => {
    let read = () => "a secret that is long enough for it";
    const member = await startGroup(
      await start(tcp({ secret: () => read() })),
      await start(tcp({ secret: read() })),
    );
    await until(() => member.status().ready);
    read = fail;
    return member;
  }),
  groupMoving: onHosts(async (start) => {
    const host = await start();
    const catalog = await startCatalog(host, {
      members: [host.address],
      newMachine: () => new Journal(),
    });
    const member = await catalog.create("shop");
    await holdMove(host, "shop");
    return member;
  }),
  catalogBlocked: onHosts(async (start) => {
    const host = await start();
    const catalog = await startCatalog(host, {
      members: [host.address],
      newMachine: (): Journal => fail(),
    });
    catalog.create("shop").catch(noop);
    return catalog.member;
  }),
};

describe("the log, balsa explain and the dashboard", () => {
  for (const [code, scenario] of Object.entries(SCENARIOS)) {
    it(`say the same about ${code}`, () => scenario(code as Code));
  }
});
