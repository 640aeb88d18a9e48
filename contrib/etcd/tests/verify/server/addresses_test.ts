/** Tests members with translated, wrong or changed addresses. */
import { assertEquals, assertMatch, assertStringIncludes } from "@std/assert";
import { writeFileSync } from "node:fs";
import { connect, createServer, type Server, type Socket } from "node:net";
import { join } from "node:path";
import { afterEach, beforeEach, describe, it } from "node:test";
import { balsa } from "../../../../../tests/support/cli/run.ts";
import { freePorts, occupy } from "../../../../../tests/support/ports.ts";
import { present } from "../../../../../tests/support/present.ts";
import { sleep, until } from "../../../../../tests/support/waiting.ts";
import { temporaryDirectory } from "../../../../../tests/support/temporary_directory.ts";
import type {
  Ended,
  TestProcess,
} from "../../../../../tests/support/e2e/process.ts";
import { get, put } from "../../support/e2e/gateway.ts";
import { startProgram } from "../../support/e2e/program.ts";

const IDS = [1, 2, 3];

let directory = "";
let running: TestProcess[] = [];
let forwarders: Forwarder[] = [];

beforeEach(() => {
  directory = temporaryDirectory();
});

afterEach(async () => {
  await stopAll("SIGKILL");
  await Promise.all(forwarders.map((forwarder) => forwarder.close()));
  forwarders = [];
});

function start(...args: string[]): TestProcess {
  const server = startProgram(args);
  running.push(server);
  return server;
}

/** Starts a member with its own data directory and waits until it is ready. */
async function serve(id: number, ...args: string[]): Promise<TestProcess> {
  const data = join(directory, `member-${id}`);
  const server = start("serve", "--id", `${id}`, "--data", data, ...args);
  await server.line(/^ready/);
  return server;
}

/** Bootstraps a member alone, and restarts it with --join so that it may grow. */
async function serveFirst(id: number, ...args: string[]): Promise<TestProcess> {
  const alone = await serve(id, ...args);
  await put(alone, "a", "first");
  await alone.signal("SIGTERM");
  return await serve(id, ...args, "--join");
}

async function stopAll(signal: "SIGKILL" | "SIGTERM"): Promise<Ended[]> {
  const stopping = running;
  running = [];
  return await Promise.all(stopping.map((server) => server.signal(signal)));
}

/** Runs a command of `balsa`, which must succeed, and returns its output. */
async function operate(port: number, ...args: string[]): Promise<string> {
  const endpoint = `--endpoint=127.0.0.1:${port}`;
  const { code, out, err } = await balsa(...args, endpoint);
  assertEquals(code, 0, err);
  return out;
}

function members(ids: readonly number[], ports: readonly number[]): string {
  return ids.map((id, at) => `${id}=127.0.0.1:${ports[at]}`).join(",");
}

/** Forwards one port to another, like the published ports of containers. */
class Forwarder {
  readonly #server: Server;
  readonly #sockets = new Set<Socket>();

  constructor(from: number, to: number) {
    this.#server = createServer((outer) => {
      const inner = connect({ host: "127.0.0.1", port: to });
      for (const [socket, other] of [[outer, inner], [inner, outer]] as const) {
        this.#sockets.add(socket);
        socket.on("error", () => other.destroy());
        socket.on("close", () => {
          this.#sockets.delete(socket);
          other.destroy();
        });
        socket.pipe(other);
      }
    });
    this.#server.listen(from, "127.0.0.1");
  }

  close(): Promise<void> {
    for (const socket of this.#sockets) socket.destroy();
    return new Promise((resolve) => this.#server.close(() => resolve()));
  }
}

describe("a cluster behind port forwarding", () => {
  for (const transport of ["tcp", "http"]) {
    it(`replicates over ${transport} and announces the forwarded ports`, async () => {
      const [raft, raftListen, http, httpListen] = [
        await freePorts(2),
        await freePorts(2),
        await freePorts(2),
        await freePorts(2),
      ];
      for (const at of [0, 1]) {
        for (const [from, to] of [[raft, raftListen], [http, httpListen]]) {
          forwarders.push(new Forwarder(from?.[at] ?? 0, to?.[at] ?? 0));
        }
      }
      const secret = join(directory, "secret");
      writeFileSync(secret, "s".repeat(32));
      const servers = await Promise.all([1, 2].map((id, at) =>
        serve(
          id,
          ...["--secret-file", secret],
          ...["--transport", transport, "--members", members([1, 2], raft)],
          ...["--raft-listen", `0.0.0.0:${raftListen[at]}`],
          ...["--http", `0.0.0.0:${httpListen[at]}`],
          ...["--advertise", `127.0.0.1:${http[at]}`],
        )
      ));
      await put(present(servers[0]), "a", "1");
      assertEquals(await get(present(servers[1]), "a"), "1");
      await until(async () => {
        const listed = await operate(present(http[0]), "members");
        return http.every((port) => listed.includes(`127.0.0.1:${port}`));
      });
    });
  }
});

describe("a member that other hosts can reach", () => {
  it("starts without TLS and without a secret only with --insecure", async () => {
    const [raft = 0, http = 0] = await freePorts(2);
    const first = [
      ...["--members", `1=127.0.0.1:${raft}`],
      ...["--raft-listen", `0.0.0.0:${raft}`, "--http", `127.0.0.1:${http}`],
    ];
    const data = join(directory, "member-1");
    const refused = await start(...[
      "serve",
      "--id",
      "1",
      "--data",
      data,
      "--insecure=false",
    ], ...first).end();
    assertEquals(refused.code, 2);
    for (const flag of ["--secret-file", "--tls-cert", "--insecure"]) {
      assertStringIncludes(refused.err, flag);
    }
    await put(await serve(1, ...first, "--insecure"), "a", "1");
  });

  it("warns if clients need no token", async () => {
    const [raft = 0, http = 0] = await freePorts(2);
    const token = join(directory, "token");
    writeFileSync(token, "token-of-clients");
    const warningOf = async (...args: string[]) => {
      const member = ["--members", `1=127.0.0.1:${raft}`, ...args];
      const server = await serve(1, ...member);
      // A killed process may not print its last log lines.
      const { err } = await server.signal("SIGTERM");
      return /reach (.*) can change all data/.exec(err)?.[1];
    };
    const open = ["--http", `0.0.0.0:${http}`, "--advertise", "127.0.0.1:1"];
    const local = ["--http", `127.0.0.1:${http}`];
    assertEquals(await warningOf(...open), `0.0.0.0:${http}`);
    assertEquals(await warningOf(...open, "--token-file", token), undefined);
    const etcd = await warningOf(...local, "--etcd", "0.0.0.0:0");
    assertMatch(etcd ?? "", /^0\.0\.0\.0:[1-9]/);
    assertEquals(await warningOf(...local, "--etcd", "127.0.0.1:0"), undefined);
  });
});

describe("a member with --etcd-advertise", () => {
  it("announces the given address to etcd clients", async () => {
    const [raft = 0, http = 0, etcd = 0] = await freePorts(3);
    // The URL must contain the port, although it is the default of HTTP.
    const address = "kv.example:80";
    const server = await serve(
      1,
      ...["--members", `1=127.0.0.1:${raft}`, "--http", `127.0.0.1:${http}`],
      ...["--etcd", `127.0.0.1:${etcd}`, "--etcd-advertise", address],
    );
    await server.line(/ etcd=http:\/\/kv\.example:80$/);
    const url = `http://127.0.0.1:${etcd}/v3/cluster/member/list`;
    // The port refuses clients until the member has joined its group.
    await operate(http, "ready", "--wait=1m");
    const response = await fetch(url, { method: "POST", body: "{}" });
    const { members } = await response.json();
    assertEquals(members[0].clientURLs, [`http://${address}`]);
  });
});

describe("a stopped cluster", () => {
  it("needs --moved only for the first start at new addresses", async () => {
    const [before, now] = [await freePorts(6), await freePorts(6)];
    const http = (
      ports: readonly number[],
      at: number,
    ) => ["--http", `127.0.0.1:${ports[at + 3]}`];
    const first = ["--members", members(IDS, before)];
    const [old] = await Promise.all(
      IDS.map((id, at) => serve(id, ...first, ...http(before, at))),
    );
    await put(present(old), "kept", "yes");
    await stopAll("SIGTERM");

    // Without --moved, the member tries to listen at its old address, which is
    // in use now. The error message suggests the option for a new address.
    const free = await occupy(before[0] ?? 0);
    const lost = await start(
      ...["serve", "--id", "1", "--data", join(directory, "member-1")],
      ...["--members", members(IDS, now), ...http(now, 0)],
    ).end();
    await free();
    assertEquals(lost.code, 4, lost.err);
    assertStringIncludes(
      lost.err,
      `If the host is at "127.0.0.1:${
        now[0]
      }" now, start it with the option \`recovery.moved\``,
    );

    const moved = ["--moved", "--members", members(IDS, now)];
    const [one, two] = await Promise.all(
      IDS.map((id, at) => serve(id, ...moved, ...http(now, at))),
    );
    assertEquals(await get(present(one), "kept"), "yes");
    await put(present(two), "kept", "still");
    await untilListed(now.slice(3), now.slice(0, 3));
    await stopAll("SIGTERM");

    // Later starts need no --moved. Member 1 starts without --members. The
    // other members still have the old addresses in --members.
    const servers = await Promise.all(
      IDS.map((id, at) =>
        serve(id, ...(id === 1 ? [] : first), ...http(now, at))
      ),
    );
    assertEquals(await get(present(servers[2]), "kept"), "still");
    await servers[1]?.line(
      new RegExp(
        `host 127.0.0.1:${now[1]} ignores the option \`address\``,
      ),
      "err",
    );
  });

  it("refuses to start with --moved if the --data directory is empty", async () => {
    const [raft = 0] = await freePorts(1);
    const { code, err } = await start(
      ...["serve", "--id", "1", "--members", `1=127.0.0.1:${raft}`, "--moved"],
      ...["--http", "127.0.0.1:0", "--data", join(directory, "empty")],
    ).end();
    assertEquals(code, 3, err);
    assertStringIncludes(
      err,
      "Cannot start a host with the option `recovery.moved`",
    );
  });
});

describe("a member of another cluster", () => {
  it("cannot be added by mistake, and keeps its own data", async () => {
    const [raft, http] = [await freePorts(4), await freePorts(4)];
    const place = (id: number) => ["--http", `127.0.0.1:${http[id - 1]}`];
    const trio = ["--members", members(IDS, raft)];
    const servers = await Promise.all([
      ...IDS.map((id) => serve(id, ...trio, ...place(id))),
      serveFirst(4, "--members", members([4], raft.slice(3)), ...place(4)),
    ]);
    await put(present(servers[0]), "a", "of the trio");
    for (let count = 0; count < 5; count++) {
      await put(present(servers[3]), "a", "of member 4");
    }
    for (const [from, added] of [[4, 2], [1, 4]] as const) {
      const endpoint = `127.0.0.1:${http[from - 1]}`;
      const target = `${added}=127.0.0.1:${raft[added - 1]}`;
      const { code, err } = await balsa("add", target, "--endpoint", endpoint);
      assertEquals(code, 1);
      assertStringIncludes(err, "belongs to another group");
    }
    for (const [at, server] of servers.entries()) {
      await put(server, "b", "after it");
      const value = at < 3 ? "of the trio" : "of member 4";
      assertEquals(await get(server, "a"), value);
    }
  });
});

describe("a member whose host name resolves to a loopback address", () => {
  it("warns that other hosts cannot reach it", async () => {
    const [raft = 0] = await freePorts(1);
    const all = `1=localhost:${raft},2=192.0.2.1:9001,3=192.0.2.2:9001`;
    const server = await serve(1, "--members", all, "--http", "127.0.0.1:0");
    // A killed process may not print its last log lines.
    const { err } = await server.signal("SIGTERM");
    assertStringIncludes(err, "that other hosts cannot reach");
  });
});

describe("a joining member", () => {
  it("joins after its wrong address was corrected, and can then move and restart", async () => {
    const [http = 0, raft = 0, wrong = 0, right = 0, later = 0, own = 0] =
      await freePorts(6);
    const leader = await serveFirst(
      1,
      ...["--members", `1=127.0.0.1:${raft}`, "--http", `127.0.0.1:${http}`],
    );
    const join = ["--join", "--http", `127.0.0.1:${own}`];
    const first = [...join, "--members", `4=127.0.0.1:${right}`];
    const joined = await serve(4, ...first);
    // Wait for the election: without a leader, POST /members responds with 503.
    await put(leader, "a", "alone");

    const change = JSON.stringify({
      add: [{ id: 4, address: `127.0.0.1:${wrong}` }],
    });
    const url = `http://127.0.0.1:${http}/members`;
    const adding = fetch(url, { method: "POST", body: change });
    await untilListed([http], [wrong]);
    const added = await operate(http, "add", `4=127.0.0.1:${right}`);
    assertMatch(added, /^voters +1, 4$/m);
    const refused = await adding;
    assertEquals(refused.status, 409, await refused.text());

    await operate(http, "move", `4=127.0.0.1:${later}`);
    await joined.signal("SIGTERM");
    const moved = ["--moved", "--raft", `127.0.0.1:${later}`];
    const again = await serve(4, ...join, ...moved);
    await untilListed([own], [later]);
    await again.signal("SIGTERM");
    await put(await serve(4, ...first), "a", "both");
  });
});

/** Waits until the configuration of every member contains the Raft ports. */
async function untilListed(
  members: readonly number[],
  ports: readonly number[],
): Promise<void> {
  for (const member of members) {
    let text = "";
    let tries = 0;
    do {
      if (++tries > 3_000) throw new Error(`${ports} not listed in ${text}`);
      await sleep(20);
      const response = await fetch(`http://127.0.0.1:${member}/status`);
      text = await response.text();
    } while (!ports.every((port) => text.includes(`"127.0.0.1:${port}"`)));
  }
}
