/** Runs contrib/etcd as real processes. */
import {
  assert,
  assertEquals,
  assertMatch,
  assertStringIncludes,
} from "@std/assert";
import {
  existsSync,
  mkdirSync,
  readFileSync,
  rmSync,
  writeFileSync,
} from "node:fs";
import { join } from "node:path";
import process from "node:process";
import { after, afterEach, before, describe, it } from "node:test";
import { RaftHost } from "@balsa/raft";
import { KvMachine } from "@balsa/raft/machines/kv";
import { WalStorage } from "@balsa/raft/storage/wal";
import { MemoryNetwork } from "@balsa/raft/testing";
import {
  freePorts,
  freeRange,
  isPortFree,
  occupy,
} from "../../../../../tests/support/ports.ts";
import {
  IN_CONTAINER,
  requires,
} from "../../../../../tests/support/requires.ts";
import { sleep, until } from "../../../../../tests/support/waiting.ts";
import { temporaryDirectory } from "../../../../../tests/support/temporary_directory.ts";
import { assertMentions } from "../../../../../tests/support/messages.ts";
import type { TestProcess } from "../../../../../tests/e2e/support/process.ts";
import { startKv } from "../../../../../tests/e2e/kv/program.ts";

/** The running processes of the current test. They are killed after it. */
let running: TestProcess[] = [];
let directory = "";

function start(
  args: readonly string[],
  env?: Record<string, string>,
  script?: string,
): TestProcess {
  const server = startKv(args, { env, script });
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

/** Writes exactly once, even if the leader dies meanwhile. */
async function put(url: string, body: string): Promise<number> {
  const headers = { "idempotency-key": `process-test/${++lastSequence}` };
  const response = await fetch(url, { method: "PUT", body, headers });
  await response.arrayBuffer();
  return response.status;
}

let lastSequence = 0;

async function get(url: string): Promise<string> {
  return await (await fetch(url)).text();
}

/** Runs a member of a later release, which raises the command version. */
async function raiseVersion(data: string): Promise<void> {
  const host = await RaftHost.start({
    log: false,
    deployment: "kv",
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
async function diverge(data: string, id = 1): Promise<number | undefined> {
  const host = await RaftHost.start({
    log: false,
    deployment: "kv",
    storage: new WalStorage({ directory: data }),
    transport: new MemoryNetwork().transport(),
  });
  const start = (sum: number) => {
    const machine = Object.assign(new KvMachine(), { checksum: () => sum });
    return host.startGroup({
      group: id,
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
    for (const flag of ["--members", "--http", "--timeout", "--config"]) {
      assertStringIncludes(out, flag);
    }
  });

  const wrong: readonly [readonly string[], string][] = [
    [["--bogus"], "unknown option '--bogus'"],
    [["sevre"], "unknown command 'sevre' (did you mean serve?); see kv help"],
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

describe("the output of a command", () => {
  hooks();

  it(
    "makes the command exit with 1 if it cannot be written",
    requires("linux"),
    async () => {
      const script = `exec "$@" >/dev/full`;
      const { code, err } = await start(["help"], {}, script).end();
      assertEquals(code, 1);
      assertStringIncludes(err, "Cannot write to standard output");
    },
  );

  it("may be lost if the reader has closed the pipe", async () => {
    const script = `{ "$@"; echo "code $?" >&2; } | true`;
    const { err } = await start(["help"], {}, script).end();
    assertEquals(err, "code 0");
  });
});

describe("serve", () => {
  hooks();

  it("prints its ready line, serves, and exits with 0 on SIGTERM and SIGINT", async () => {
    const [http = 0, raft = 0] = await freePorts(2);
    for (const [i, signal] of (["SIGTERM", "SIGINT"] as const).entries()) {
      const server = start(alone(http, raft));
      const { input: line } = await server.line(/^ready/);
      assertEquals(
        line,
        `ready id=1 http=127.0.0.1:${http} raft=127.0.0.1:${raft}`,
      );
      const url = `http://127.0.0.1:${http}/kv/key-${i}`;
      assertEquals(await put(url, signal), 200);
      const { code, err } = await server.signal(signal);
      assertEquals(code, 0, err);
    }
    // The data of both runs must exist after the next start.
    const again = start(alone(http, raft));
    await again.line(/^ready/);
    const base = `http://127.0.0.1:${http}/kv`;
    assertEquals(await get(`${base}/key-0`), "SIGTERM");
    assertEquals(await get(`${base}/key-1`), "SIGINT");
  });

  it("keeps acknowledged writes after SIGKILL", async () => {
    const [http = 0, raft = 0] = await freePorts(2);
    const first = start(alone(http, raft, "killed"));
    await first.line(/^ready/);
    const url = `http://127.0.0.1:${http}/kv/kept`;
    assertEquals(await put(url, "kept"), 200);
    assertEquals((await first.signal("SIGKILL")).signal, "SIGKILL");
    await start(alone(http, raft, "killed")).line(/^ready/);
    assertEquals(await get(url), "kept");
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
    const url = `http://127.0.0.1:${http}`;
    for (let i = 0; i < 10; i++) {
      assertEquals(await put(`${url}/kv/${i}`, "x"), 200);
    }
    await server.line(
      /^member 1: cannot take a snapshot, /,
      "err",
    );
    rmSync(obstacle);
    const deadline = performance.now() + 30_000;
    while (!existsSync(obstacle) && performance.now() < deadline) {
      assertEquals(await put(`${url}/kv/b`, "x"), 200);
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
    const [, http = ""] = await server.line(/^ready id=1 http=(\S+) raft=/);
    assertEquals(await put(`http://${http}/kv/a`, "x"), 200);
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
        assertEquals(await put(`http://127.0.0.1:${http}/kv/a`, "x"), 200);
        // After the first member is killed, another one can use the directory.
        await first.signal("SIGKILL");
        await start(alone(http, raft, data), {}, script).line(/^ready/);
        assertEquals(await get(`http://127.0.0.1:${http}/kv/a`), "x");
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
    const url = `http://127.0.0.1:${http}/kv/a`;
    const write = () => put(url, "x".repeat(2_000)).catch(() => 503);
    while (await write() === 200);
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
    assertStringIncludes(err, `\`recheck\` set to ${index}`);
    await start([...args, "--recheck", `${index}`]).line(/^ready/);
  });

  it("takes an index for each group in --recheck", async () => {
    const [http = 0, raft = 0] = await freePorts(2);
    const [args, data] = [alone(http, raft, "two"), join(directory, "two")];
    const url = `http://127.0.0.1:${http}/groups`;
    const server = start(args);
    await server.line(/^ready/);
    await (await fetch(url, { method: "POST", body: '{"group":7}' })).text();
    for (const value of ["a", "b", "c"]) await put(`${url}/7/kv/key`, value);
    const { group } = JSON.parse(await get(`${url}/7/status`));
    assertEquals((await server.signal("SIGTERM")).code, 0);
    const [first, other] = [await diverge(data), await diverge(data, group)];
    const { code, err } = await start([...args, "--recheck", `${first}`]).end();
    assertEquals(code, 3, err);
    assertStringIncludes(err, `add 7=${other} to --recheck`);
    await start([...args, "--recheck", `1=${first},7=${other}`]).line(/^ready/);
    await until(async () => await get(`${url}/7/kv/key`) === "c", {
      everyMs: 20,
    });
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
    const { code, err } = await start(["serve", "--id", "1", "--data", data])
      .end();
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
    const [http = 0, raft = 0] = await freePorts(2);
    const cases = [[http, "HTTP"], [raft, "--raft-listen"]] as const;
    for (const [port, what] of cases) {
      const free = await occupy(port);
      try {
        const { code, err } = await start(alone(http, raft, "busy")).end();
        assertEquals(code, 4, err);
        assertStringIncludes(err, `Cannot listen on 127.0.0.1:${port}`);
        assertStringIncludes(err, what);
      } finally {
        await free();
      }
    }
  });
});

describe("the cluster of `deno task kv`", () => {
  hooks();

  async function startCluster(data: string, ports?: number) {
    const base = ports ?? await freeRange(9);
    const cluster = start([
      ...["--data", join(directory, data)],
      ...["--http-port", `${base}`, "--raft-port", `${base + 3}`],
      ...["--etcd-port", `${base + 6}`],
    ]);
    const pids: number[] = [];
    for (const id of [1, 2, 3]) {
      const [, http, pid] = await cluster.line(
        new RegExp(`^member ${id}: http://(\\S+) \\(pid (\\d+)\\)$`),
      );
      assertEquals(http, `127.0.0.1:${base + id - 1}`);
      pids.push(Number(pid));
    }
    const url = (id: number, path: string) =>
      `http://127.0.0.1:${base + id - 1}${path}`;
    return { cluster, base, pids, url };
  }

  it("serves through every member, survives the loss of one, and stops completely", async () => {
    const { cluster, pids, url, base } = await startCluster("whole");
    assertEquals(await put(url(2, "/kv/a"), "hello"), 200);
    assertEquals(await get(url(3, "/kv/a")), "hello");
    process.kill(pids[1] ?? 0, "SIGKILL");
    const { input: line } = await cluster.line(/^member 2 ended/, "err");
    assertMatch(line, /signal SIGKILL; the other members keep running$/);
    const { input: command } = await cluster.line(/^to restart it: /, "err");
    assertStringIncludes(command, "serve --id 2");
    assertEquals(await put(url(1, "/kv/a"), "again"), 200);
    assertEquals(await get(url(3, "/kv/a")), "again");
    const { code, err } = await cluster.signal("SIGINT");
    assertStringIncludes(err, "stopping the cluster: SIGINT");
    assertEquals(code, 0, err);
    await assertGone(base);
  });

  it("exits with 1 when all members have ended", async () => {
    const { cluster, pids } = await startCluster("gone");
    for (const pid of pids) process.kill(pid, "SIGKILL");
    const { code, err } = await cluster.end();
    assertStringIncludes(err, "Cannot continue: all members have ended");
    assertEquals(code, 1);
  });

  it("exits with 0 after a normal stop, and restarts with its data", async () => {
    const first = await startCluster("twice");
    assertEquals(await put(first.url(1, "/kv/a"), "kept"), 200);
    const { code, err } = await first.cluster.signal("SIGTERM");
    assertEquals(code, 0, err);
    await assertGone(first.base);
    const second = await startCluster("twice", first.base);
    assertEquals(await get(second.url(2, "/kv/a")), "kept");
  });

  it("does not leave any member running when it is killed", async () => {
    const { cluster, pids } = await startCluster("killed");
    await cluster.signal("SIGKILL");
    const deadline = performance.now() + 20_000;
    while (pids.some(isAlive) && performance.now() < deadline) {
      await sleep(50);
    }
    assertEquals(pids.filter(isAlive), []);
  });

  it("does not pass its BALSA_ variables to the members", async () => {
    const base = await freeRange(9);
    const config = join(directory, "cluster.json");
    writeFileSync(
      config,
      JSON.stringify({
        "data": join(directory, "environment"),
        "http-port": base,
        "raft-port": base + 3,
        "etcd-port": base + 6,
      }),
    );
    const advertise = { BALSA_ADVERTISE: "127.0.0.1:2", BALSA_ID: "9" };
    const cluster = start([], { BALSA_CONFIG: config, ...advertise });
    await cluster.line(/^member 3/);
    const url = (id: number) => `http://127.0.0.1:${base + id - 1}/kv/a`;
    assertEquals(await put(url(1), "x"), 200);
    const init: RequestInit = { method: "PUT", body: "y", redirect: "follow" };
    for (const id of [1, 2, 3]) {
      // A follower responds with 503 until it knows the address of the leader.
      const write = () => fetch(`${url(id)}?forward=no`, init);
      let response = await write();
      while (response.status === 503) {
        await response.body?.cancel();
        response = await write();
      }
      assertEquals(response.status, 200, await response.text());
    }
  });

  it("exits with 4 and names the address if a port is in use", async () => {
    const base = await freeRange(9);
    const free = await occupy(base + 1);
    try {
      const { code, err } = await start([
        ...["--data", join(directory, "busy")],
        ...["--http-port", `${base}`, "--raft-port", `${base + 3}`],
        ...["--etcd-port", `${base + 6}`],
      ]).end();
      assertEquals(code, 4, err);
      assertStringIncludes(err, `Cannot listen on 127.0.0.1:${base + 1}`);
      assertStringIncludes(err, "Cannot start the cluster: member 2");
    } finally {
      await free();
    }
    await assertGone(base);
  });
});

describe("the client commands", () => {
  hooks();
  let http = 0;
  let member: TestProcess;
  before(async () => {
    const [own = 0, raft = 0] = await freePorts(2);
    http = own;
    member = startKv(alone(http, raft, "client"));
    await member.line(/^ready/);
  });
  after(() => member.signal("SIGKILL"));

  it("work on a member (put, get, list, delete and status)", async () => {
    const at = ["--endpoint", `127.0.0.1:${http}`];
    const run = (...args: string[]) => start([...args, ...at]).end();
    assertEquals((await run("put", "a/b c", "hello")).code, 0);
    assertEquals((await run("get", "a/b c")).out, "hello");
    assertEquals((await run("list", "a/")).out, "1\ta/b c\thello");
    assertMatch((await run("status")).out, /^role +leader$/m);
    assertEquals((await run("delete", "a/b c")).out, "deleted at revision 2");
    const gone = await run("get", "a/b c");
    assertEquals(gone.code, 1);
    assertMentions(gone.err, '"a/b c"', "not exist");
  });

  it("print a long value completely (get)", async () => {
    const value = "x".repeat(1 << 20);
    assertEquals(await put(`http://127.0.0.1:${http}/kv/a`, value), 200);
    const args = ["get", "a", "--endpoint", `127.0.0.1:${http}`];
    const { code, out } = await start(args).end();
    assertEquals(code, 0);
    assertEquals(out.length, value.length);
  });

  it("keep every byte of a value (put and get)", async () => {
    const [sent, got] = [join(directory, "sent"), join(directory, "got")];
    // Larger than the buffer of a pipe, so that the client has to wait.
    writeFileSync(sent, new Uint8Array(1 << 20).map((_, i) => i ^ (i >> 8)));
    const at = ["--endpoint", `127.0.0.1:${http}`];
    const putting = start(["put", "a", "-", ...at], {}, `cat ${sent} | "$@"`);
    const { code, err } = await putting.end();
    assertEquals(code, 0, err);
    await start(["get", "a", ...at], {}, `"$@" > ${got}`).end();
    assertEquals(readFileSync(got).compare(readFileSync(sent)), 0);
  });

  it("print values as readable text instead of base64 (list)", async () => {
    await put(`http://127.0.0.1:${http}/kv/text`, "naïve");
    const args = ["list", "text", "--endpoint", `127.0.0.1:${http}`];
    assertMatch((await start(args).end()).out, /^\d+\ttext\tnaïve$/);
  });

  it("connect to localhost directly when http_proxy is set", async () => {
    const [nobody = 0] = await freePorts(1);
    const args = ["put", "a", "x", "--endpoint", `127.0.0.1:${http}`];
    const proxy = `http://127.0.0.1:${nobody}`;
    const { code, err } = await start(args, { http_proxy: proxy }).end();
    assertEquals(code, 0, err);
  });

  it("exit with code 1 and a message if no server responds", async () => {
    const [port = 0] = await freePorts(1);
    const args = ["get", "a", "--endpoint", `127.0.0.1:${port}`];
    const { code, err } = await start(args).end();
    assertEquals(code, 1);
    assertStringIncludes(err, `Cannot reach 127.0.0.1:${port}: `);
    assertMatch(err, /refused/i);
  });
});

async function assertGone(base: number): Promise<void> {
  for (let port = base; port < base + 6; port += 1) {
    assert(await isPortFree(port), `port ${port} is still taken`);
  }
}

function isAlive(pid: number): boolean {
  try {
    process.kill(pid, 0);
    // In a container without an init process, an orphan remains as a zombie.
    return process.platform !== "linux" ||
      !readFileSync(`/proc/${pid}/stat`, "utf8").includes(") Z ");
  } catch {
    return false;
  }
}
