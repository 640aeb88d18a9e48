/** Tests servers that bootstrap, join and rejoin a cluster without ids. */
import { assert, assertEquals, assertStringIncludes } from "@std/assert";
import { rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { afterEach, beforeEach, describe, it } from "node:test";
import { freePorts } from "../../../support/ports.ts";
import { sleep } from "../../../support/waiting.ts";
import { temporaryDirectory } from "../../../support/temporary_directory.ts";
import type { TestProcess } from "../../../support/e2e/process.ts";
import { startKv } from "../../../support/e2e/examples/kv/program.ts";

const TOKEN = "token-of-operators";
const HEADERS = { authorization: `Bearer ${TOKEN}` };

let directory = "";
let running: TestProcess[] = [];
/** HTTP addresses of the machines. */
let http: string[] = [];
/** Raft addresses of the machines. */
let raft: string[] = [];

beforeEach(async () => {
  directory = temporaryDirectory();
  writeFileSync(join(directory, "token"), TOKEN);
  const ports = (await freePorts(8)).map((port) => `127.0.0.1:${port}`);
  http = ports.slice(0, 4);
  raft = ports.slice(4);
});

afterEach(async () => {
  await Promise.all(running.map((server) => server.signal("SIGKILL")));
  running = [];
});

/** Starts a machine. Its number selects its ports and its data directory. */
function start(machine: number, ...args: string[]): TestProcess {
  const server = startKv([
    "serve",
    ...["--http", `${http[machine]}`],
    ...["--data", join(directory, `machine-${machine}`)],
    ...args,
  ]);
  running.push(server);
  return server;
}

function withToken(): string[] {
  return ["--admin-token-file", join(directory, "token")];
}

/** Starts a machine without an id. `listed` are the machines in `--members`. */
function serve(
  machine: number,
  listed: readonly number[],
  ...args: string[]
): TestProcess {
  const members = ["--members", listed.map((at) => raft[at]).join()];
  if (!listed.includes(machine)) members.push("--join");
  const own = ["--raft", `${raft[machine]}`, ...withToken()];
  return start(machine, ...members, ...own, ...args);
}

/** Bootstraps machine 0 alone, and restarts it with --join so that it may grow. */
async function serveFirst(...args: string[]): Promise<TestProcess> {
  const alone = serve(0, [0], ...args);
  await alone.line(/^ready/);
  await alone.signal("SIGTERM");
  return serve(0, [0], "--join", ...args);
}

/** Kills a server, and deletes the data of its machine. */
async function wipe(
  server: TestProcess | undefined,
  machine: number,
): Promise<void> {
  await server?.signal("SIGKILL");
  rmSync(join(directory, `machine-${machine}`), { recursive: true });
}

/** Sends a request until it succeeds, and returns the body of the response. */
async function call(
  machine: number,
  path: string,
  init: RequestInit = {},
): Promise<string> {
  for (;;) {
    const url = `http://${http[machine]}${path}`;
    const headers = { ...HEADERS, ...init.headers };
    const response = await fetch(url, { ...init, headers });
    const text = await response.text();
    if (response.ok) return text;
    // The leader refuses a change while it does not hear from a quorum.
    assert(response.status >= 500 || text.includes("quorumAtRisk"), text);
    await sleep(20);
  }
}

function changeMembers(change: object): Promise<string> {
  return call(0, "/members", { method: "POST", body: JSON.stringify(change) });
}

/** Waits until a machine reports these members with their roles. */
async function untilMembers(machine: number, expected: string): Promise<void> {
  for (;;) {
    const response = await fetch(`http://${http[machine]}/members`, {
      headers: HEADERS,
    });
    const { members = [] } = await response.json();
    const found = members.map(({ id, role }: Record<string, unknown>) =>
      `${id} ${role}`
    );
    if (found.join() === expected) return;
    await sleep(20);
  }
}

describe("serve without --id", () => {
  it("rejoins all groups and recovers their data after losing its disk", async () => {
    const all = [0, 1, 2];
    const servers = all.map((machine) => serve(machine, all));
    await Promise.all(servers.map((server) => server.line(/^ready/)));
    const groups = [1, 7, 8];
    for (const group of groups) {
      const body = JSON.stringify({ group });
      const headers = { "idempotency-key": `operator/${group}` };
      await call(0, "/groups", { method: "POST", body, headers });
    }
    for (const group of groups) {
      await call(0, `/cluster/${group}?key=a&value=in-${group}`, {
        method: "PUT",
      });
    }
    // By the end, every disk that received the original writes is gone.
    for (const machine of all) {
      await wipe(servers[machine], machine);
      const id = 4 + machine;
      await serve(machine, all).line(new RegExp(`^ready id=${id} `));
      for (;;) {
        const listed: { voters: number[] }[] =
          JSON.parse(await call(machine, "/groups")).groups;
        const done = listed.filter(({ voters }) =>
          voters.length === 3 && voters.includes(id)
        );
        // The list includes the catalog.
        if (done.length === groups.length + 1) break;
        await sleep(20);
      }
      for (const group of groups) {
        const value = await call(machine, `/cluster/${group}?key=a`);
        assertEquals(value, `completed:in-${group}`);
      }
    }
  });

  it("joins through any member, and later continues without that member", async () => {
    const second = serve(1, [0]);
    await serveFirst();
    await second.line(/^ready id=2 /);
    await untilMembers(0, "1 voter,2 voter");
    const third = serve(2, [1]);
    await untilMembers(0, "1 voter,2 voter,3 voter");
    await third.line(/^ready id=3 /);
    await call(2, "/kv/a", { method: "PUT", body: "kept" });
    await Promise.all([second.signal("SIGKILL"), third.signal("SIGKILL")]);
    await serve(2, [1]).line(/^ready id=3 /);
    assertEquals(await call(2, "/kv/a"), "kept");
  });

  it("also joins through a witness", async () => {
    const witness = ["--id", "3", "--raft", `${raft[2]}`, "--join"];
    const servers = [await serveFirst(), serve(1, [0]), start(2, ...witness)];
    await Promise.all(servers.map((server) => server.line(/^started/)));
    await untilMembers(0, "1 voter,2 voter");
    await changeMembers({
      add: [{ id: 3, address: raft[2], role: "witness" }],
    });
    await serve(3, [2]).line(/^ready id=4 /);
    await untilMembers(0, "1 voter,2 voter,3 witness,4 voter");
  });

  it("finds the members by a DNS name", async () => {
    const name = `${raft[0]}`.replace("127.0.0.1", "localhost");
    const args = ["--raft", `${raft[0]}`, "--members", name, "--expect", "1"];
    await start(0, ...args).line(/^ready id=1 /);
  });

  it("can join with the right --deployment after it has tried a wrong one", async () => {
    const right = ["--deployment", "kv-2"];
    await (await serveFirst(...right)).line(/^ready/);
    const wrong = serve(1, [0]);
    await wrong.line(/"kv-2"/, "err");
    await wrong.signal("SIGTERM");
    await serve(1, [0], ...right).line(/^ready id=2 /);
  });

  it("exits with 3 when removed, and cannot rejoin until its address is admitted", async () => {
    await serveFirst();
    const second = serve(1, [0]);
    await second.line(/^ready/);
    await untilMembers(0, "1 voter,2 voter");
    await changeMembers({ remove: [2] });
    const { code, err } = await second.end();
    assertEquals(code, 3, err);
    assertStringIncludes(err, "It was removed from the first group");
    await wipe(second, 1);
    const empty = serve(1, [0]);
    await empty.line(/was removed from the group/, "err");
    await changeMembers({ admit: raft[1] });
    await empty.line(/^ready id=3 /);
    await untilMembers(0, "1 voter,3 voter");
  });

  it("answers health checks and stops on a signal while --join keeps it from bootstrapping", async () => {
    const server = serve(0, [0], "--join");
    const reason = "has a group that this host could join";
    await server.line(new RegExp(reason), "err");
    assertEquals((await fetch(`http://${http[0]}/healthz`)).status, 200);
    const ready = await fetch(`http://${http[0]}/readyz`);
    assertEquals(ready.status, 503);
    const { code, err } = await server.signal("SIGTERM");
    assertEquals(code, 0, err);
  });
});
