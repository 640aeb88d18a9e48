/** Runs contrib/etcd as real processes. */
import {
  assert,
  assertEquals,
  assertMatch,
  assertRejects,
  assertStringIncludes,
} from "@std/assert";
import { existsSync, mkdirSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { afterEach, before, describe, it } from "node:test";
import { RaftHost } from "@balsa/raft";
import { KvMachine } from "@balsa/raft/machines/kv";
import { WalStorage } from "@balsa/raft/storage/wal";
import { MemoryNetwork } from "@balsa/raft/testing";
import { freePorts, occupy } from "../../../../../tests/support/ports.ts";
import {
  IN_CONTAINER,
  requires,
} from "../../../../../tests/support/requires.ts";
import { until } from "../../../../../tests/support/waiting.ts";
import { temporaryDirectory } from "../../../../../tests/support/temporary_directory.ts";
import type { TestProcess } from "../../../../../tests/support/e2e/process.ts";
import { balsa } from "../../../../../tests/support/cli/run.ts";
import { EtcdCluster } from "../../support/e2e/cluster.ts";
import { call, etcdUrl, get, put } from "../../support/e2e/gateway.ts";
import { startProgram } from "../../support/e2e/program.ts";

/** The running processes of the current test. They are killed after it. */
let running: TestProcess[] = [];
let directory = "";

function start(
  args: readonly string[],
  env?: Record<string, string>,
  script?: string,
): TestProcess {
  const server = startProgram(args, { env, script });
  running.push(server);
  return server;
}

/** Returns the arguments that start a cluster with a single member. */
function alone(http: number, raft: number, data = "alone"): string[] {
  return [
    "serve",
    ...["--id", "1", "--members", `1=127.0.0.1:${raft}`],
    ...["--http", `127.0.0.1:${http}`, "--data", join(directory, data)],
  ];
}

/** Runs a member of a later release, which raises the command version. */
async function raiseVersion(data: string): Promise<void> {
  const host = await RaftHost.start({
    log: false,
    deployment: "etcd",
    storage: new WalStorage({ directory: data }),
    transport: new MemoryNetwork().transport(),
  });
  try {
    const machine = Object.assign(new KvMachine(), { commandVersion: 2 });
    const group = await host.startGroup({ group: 1, id: 1, machine });
    while (group.status().versions?.stored !== 2) {
      await group.propose({ type: "delete", key: "none" });
    }
  } finally {
    await host.stop();
  }
}

/**
 * Runs the only member with a machine whose state changes at a restart. Returns
 * the index at which the divergence was detected.
 */
async function diverge(data: string): Promise<number | undefined> {
  const host = await RaftHost.start({
    log: false,
    deployment: "etcd",
    storage: new WalStorage({ directory: data }),
    transport: new MemoryNetwork().transport(),
  });
  const start = (sum: number) => {
    const machine = Object.assign(new KvMachine(), { checksum: () => sum });
    return host.startGroup({
      group: 1,
      id: 1,
      machine,
      tuning: { stateCheckMs: 1 },
    });
  };
  const group = await start(1);
  const { index } = await group.propose({ type: "delete", key: "none" });
  // The check and the checksum follow the command.
  await until(() => group.status().appliedIndex >= index + 2);
  await group.stop();
  const reason = await (await start(2)).closed;
  await host.stop();
  return reason.index;
}

function hooks(): void {
  before(() => {
    directory = temporaryDirectory();
  });
  afterEach(async () => {
    await Promise.all(running.map((server) => server.signal("SIGKILL")));
    running = [];
  });
}

describe("the command line", () => {
  hooks();

  it("prints the help to standard output with code 0", async () => {
    const { code, out, err } = await start(["serve", "-h"]).end();
    assertEquals(code, 0, err);
    for (
      const flag of ["--members", "--etcd", "--http", "--timeout", "--config"]
    ) {
      assertStringIncludes(out, flag);
    }
  });

  const wrong: readonly [readonly string[], string][] = [
    [["--bogus"], "unknown option '--bogus'"],
    [
      ["sevre"],
      "unknown command 'sevre' (did you mean serve?); see balsa-etcd help",
    ],
    [["serve", "7"], "too many arguments"],
  ];
  for (const [args, message] of wrong) {
    it(`exits with code 2 and an error message for the arguments: ${args.join(" ")}`, async () => {
      const { code, out, err } = await start(args).end();
      assertEquals(code, 2);
      assertEquals(out, "");
      assertStringIncludes(err, message);
    });
  }
});

describe("serve", () => {
  hooks();

  it("prints its ready line, serves, and exits with 0 on SIGTERM and SIGINT", async () => {
    const [http = 0, raft = 0, etcd = 0] = await freePorts(3);
    for (const [i, signal] of (["SIGTERM", "SIGINT"] as const).entries()) {
      const server = start([...alone(http, raft), `--etcd=127.0.0.1:${etcd}`]);
      const { input: line } = await server.line(/^ready/);
      assertEquals(
        line,
        `ready id=1 http=127.0.0.1:${http} raft=127.0.0.1:${raft} etcd=http://127.0.0.1:${etcd}`,
      );
      await put(server, `key-${i}`, signal);
      const { code, err } = await server.signal(signal);
      assertEquals(code, 0, err);
    }
    // The data of both runs must exist after the next start.
    const again = start(alone(http, raft));
    assertEquals(await get(again, "key-0"), "SIGTERM");
    assertEquals(await get(again, "key-1"), "SIGINT");
  });

  it("keeps acknowledged writes after SIGKILL", async () => {
    const [http = 0, raft = 0] = await freePorts(2);
    const first = start(alone(http, raft, "killed"));
    await put(first, "kept", "kept");
    assertEquals((await first.signal("SIGKILL")).signal, "SIGKILL");
    assertEquals(await get(start(alone(http, raft, "killed")), "kept"), "kept");
  });

  it("refuses writes when the store is full, and shows this in its metrics", async () => {
    const [http = 0, raft = 0] = await freePorts(2);
    const flags = ["--max-store-bytes=1MiB"];
    const server = start([...alone(http, raft, "quota"), ...flags]);
    const value = btoa("x".repeat(600_000));
    const write = (key: string) =>
      call(server, "kv/put", { key: btoa(key), value });
    let count = 0;
    const { text } = await until(async () => {
      const reply = await write(`${++count}`);
      return reply.status !== 200 && reply;
    });
    assertStringIncludes(text, "database space exceeded");
    for (const url of [`http://127.0.0.1:${http}`, await etcdUrl(server)]) {
      const metrics = await (await fetch(`${url}/metrics`)).text();
      const read = (name: string) =>
        Number(
          new RegExp(`^balsa_${name}(?:{.*})? (\\d+)$`, "m").exec(metrics)?.[1],
        );
      assertEquals(read("raft_state_quota_bytes"), 1 << 20);
      assert(read("raft_state_bytes") >= 1 << 20, metrics);
      assert(read("kv_http_connections") >= 1, metrics);
      assertMatch(metrics, /^balsa_kv_etcd_calls_total\{method="Put"/m);
    }
  });

  it("exits with 3 when it is removed from the cluster", async (t) => {
    const cluster = await EtcdCluster.create({ flags: ["--drain=0"] });
    t.after(() => cluster.close());
    await cluster.startAll();
    await cluster.caughtUp();
    const leader = await cluster.leader();
    const id = 1 + leader % 3;
    const { code, err } = await cluster.end(id, async () => {
      const endpoint = `--endpoint=${cluster.url(leader)}`;
      const removed = await balsa("remove", `${id}`, endpoint);
      assertEquals(removed.code, 0, removed.err);
    });
    assertEquals(code, 3, err);
    assertStringIncludes(err, "removed; a restart does not help");
  });

  it("reports only the first of several failed snapshots in a row", async () => {
    const [http = 0, raft = 0] = await freePorts(2);
    const flags = ["--snapshot-entries", "5"];
    const server = start([...alone(http, raft, "unsaved"), ...flags]);
    await server.line(/^ready/);
    const shelf = join(directory, "unsaved", "snapshots");
    mkdirSync(shelf, { recursive: true });
    // This file has the path of the group's snapshot directory, so the member
    // cannot create the directory.
    const obstacle = join(shelf, "1");
    writeFileSync(obstacle, "");
    for (let i = 0; i < 10; i++) await put(server, `${i}`, "x");
    await server.line(
      /^member 1: snapshotFailed: cannot take a snapshot, /,
      "err",
    );
    rmSync(obstacle);
    const deadline = performance.now() + 30_000;
    while (!existsSync(obstacle) && performance.now() < deadline) {
      await put(server, "b", "x");
    }
    assert(existsSync(obstacle), "no snapshot was taken");
    const { code, err } = await server.signal("SIGTERM");
    assertEquals(code, 0, err);
    assertEquals(err.split("cannot take a snapshot").length, 2, err);
  });

  it("reads settings from a file and the environment, and selects a free port", async () => {
    const [raft = 0] = await freePorts(1);
    const config = join(directory, "kv.json");
    writeFileSync(
      config,
      JSON.stringify({
        id: 1,
        members: { 1: `127.0.0.1:${raft}` },
        http: "127.0.0.1:0",
      }),
    );
    const server = start(["serve", "--config", config], {
      BALSA_DATA: join(directory, "by-env"),
      BALSA_ENDPOINT: "127.0.0.1:8001",
      BALSA_PORT_8001_TCP: "tcp://10.0.0.1:8001",
      BALSA_TOKENFILE: "token",
    });
    const [, ignored] = await server.line(/ignores (\w+)/, "err");
    assertEquals(ignored, "BALSA_TOKENFILE");
    await server.line(/^ready id=1 http=127\.0\.0\.1:[1-9]/);
    await put(server, "a", "x");
  });

  it("stops at the end of standard input with --exit-with-stdin", async () => {
    const [http = 0, raft = 0] = await freePorts(2);
    const args = alone(http, raft, "stdin");
    const server = start([...args, "--exit-with-stdin"]);
    await server.line(/^ready/);
    server.closeStdin();
    assertEquals((await server.end()).code, 0);
  });

  for (
    const [where, script, options] of [
      ["", undefined, {}],
      [" in another container", IN_CONTAINER, requires("user namespaces")],
    ] as const
  ) {
    it(
      `exits with 3 if the data directory is in use${where}`,
      options,
      async () => {
        const [http = 0, raft = 0, other = 0, otherRaft = 0] = await freePorts(
          4,
        );
        const data = `shared${where.replaceAll(" ", "-")}`;
        const first = start(alone(http, raft, data), {}, script);
        await first.line(/^ready/);
        const args = alone(other, otherRaft, data);
        const { code, err } = await start(args, {}, script).end();
        assertEquals(code, 3, err);
        assertMatch(err, /Cannot use the data directory .* is using it/);
        // The first member keeps running.
        await put(first, "a", "x");
        // After the first member is killed, another one can use the directory.
        await first.signal("SIGKILL");
        const second = start(alone(http, raft, data), {}, script);
        assertEquals(await get(second, "a"), "x");
      },
    );
  }

  it("reports in one line that it cannot write its log", async () => {
    const [http = 0, raft = 0] = await freePorts(2);
    const flags = ["--segment-bytes", "4096"];
    const server = start([...alone(http, raft, "refused"), ...flags]);
    await server.line(/^ready/);
    // The member cannot create this segment, because a directory has its name.
    mkdirSync(join(directory, "refused", "0000000000000004.wal"));
    // The writes fail once the server has ended.
    await assertRejects(async () => {
      for (;;) await put(server, "a", "x".repeat(2_000));
    });
    const { code, err } = await server.end();
    assertEquals(code, 1, err);
    assertMatch(err, /^member 1 failed: storageFailed: Cannot write .*$/m);
    assert(!/^\s+at /m.test(err), err);
  });

  it("exits with 1 if a write fails at startup, so that systemd retries", async () => {
    const [http = 0, raft = 0] = await freePorts(2);
    // A limit for the size of files has the same effect as a full disk.
    const script = `trap "" XFSZ; ulimit -f 8; exec "$@"`;
    const server = start(alone(http, raft, "full"), {}, script);
    const { code, err } = await server.end();
    assertEquals(code, 1, err);
    assertStringIncludes(err, "Cannot use the data directory");
  });

  it("exits with 3 after its state has diverged, until restarted with --recheck", async () => {
    const [http = 0, raft = 0] = await freePorts(2);
    const args = alone(http, raft, "wrong");
    const server = start(args);
    await server.line(/^ready/);
    assertEquals((await server.signal("SIGTERM")).code, 0);
    const index = await diverge(join(directory, "wrong"));
    const { code, err } = await start(args).end();
    assertEquals(code, 3, err);
    assertStringIncludes(err, `\`recovery.recheck\` set to ${index}`);
    await start([...args, "--recheck", `${index}`]).line(/^ready/);
  });

  it("exits with 3 if a later release has written its log", async () => {
    const [http = 0, raft = 0] = await freePorts(2);
    const args = alone(http, raft, "later");
    const server = start(args);
    await server.line(/^ready/);
    assertEquals((await server.signal("SIGTERM")).code, 0);
    await raiseVersion(join(directory, "later"));
    const { code, err } = await start(args).end();
    assertEquals(code, 3, err);
    assertStringIncludes(err, "member 1 failed: unsupportedFormat: ");
  });

  const foreign: readonly [string, readonly string[]][] = [
    ["another member", ["--id", "2"]],
    ["another deployment", ["--id", "1", "--deployment", "other"]],
  ];
  for (const [whose, flags] of foreign) {
    it(`exits with 3 if the data belong to ${whose}`, async () => {
      const [http = 0, raft = 0, other = 0] = await freePorts(3);
      const data = join(directory, `of-${flags.join("")}`);
      const shared = [
        "serve",
        ...["--members", `1=127.0.0.1:${raft},2=127.0.0.1:${other}`],
        ...["--http", `127.0.0.1:${http}`, "--data", data],
      ];
      const first = start([...shared, "--id", "1"]);
      await first.line(/^ready/);
      assertEquals((await first.signal("SIGTERM")).code, 0);
      const { code, err } = await start([...shared, ...flags]).end();
      assertEquals(code, 3, err);
      assertStringIncludes(err, "Cannot use the data directory");
      // The directory is unchanged, so its owner can start again.
      await start([...shared, "--id", "1"]).line(/^ready/);
    });
  }

  it("exits with 2 if it has no address and its data directory is empty", async () => {
    const data = temporaryDirectory();
    const [http] = await freePorts(1);
    const { code, err } = await start([
      ...["serve", "--id", "1", "--data", data],
      ...["--http", `127.0.0.1:${http}`],
    ]).end();
    assertEquals(code, 2, err);
    assertStringIncludes(err, "--members (or BALSA_MEMBERS) is missing");
  });

  it("exits with 3 if the data belongs to another member, even if the address of that member is in use", async () => {
    const [http = 0, raft = 0, other = 0] = await freePorts(3);
    const owner = start(alone(http, raft, "former"));
    await owner.line(/^ready/);
    assertEquals((await owner.signal("SIGTERM")).code, 0);
    const free = await occupy(raft);
    try {
      const { code, err } = await start([
        ...["serve", "--id", "5", "--members", `5=127.0.0.1:${other}`],
        ...["--http", `127.0.0.1:${http}`, "--data", join(directory, "former")],
      ]).end();
      assertEquals(code, 3, err);
      assertStringIncludes(err, "the data belongs to member 1");
    } finally {
      await free();
    }
  });

  it("exits with 4 if an address is in use", async () => {
    const [http = 0, raft = 0, etcd = 0] = await freePorts(3);
    const args = [...alone(http, raft, "busy"), `--etcd=127.0.0.1:${etcd}`];
    const cases = [
      [http, "HTTP"],
      [raft, "--raft-listen"],
      [etcd, "etcd clients"],
    ] as const;
    for (const [port, what] of cases) {
      const free = await occupy(port);
      try {
        const { code, err } = await start(args).end();
        assertEquals(code, 4, err);
        assertStringIncludes(err, `Cannot listen on 127.0.0.1:${port}`);
        assertStringIncludes(err, what);
      } finally {
        await free();
      }
    }
  });
});
