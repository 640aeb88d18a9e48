/** Tests machines that join a running cluster by the address of a member. */
import {
  assert,
  assertEquals,
  assertMatch,
  assertStringIncludes,
} from "@std/assert";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { afterEach, beforeEach, describe, it } from "node:test";
import { ServerProcess } from "./server_process.ts";
import { freePorts } from "../../support/ports.ts";
import { sleep } from "../../support/waiting.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";

const TOKEN = "token-of-operators";
const HEADERS = { authorization: `Bearer ${TOKEN}` };

let directory = "";
let running: ServerProcess[] = [];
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
function start(machine: number, ...args: string[]): ServerProcess {
  const server = new ServerProcess([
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

function startFirst(): ServerProcess {
  return start(0, "--id", "1", "--members", `1=${raft[0]}`, ...withToken());
}

/** Starts a machine that joins at the HTTP address of another one. */
function joinAt(other: number, machine: number): ServerProcess {
  return start(
    machine,
    ...["--join-at", `${http[other]}`, "--raft", `${raft[machine]}`],
    ...withToken(),
  );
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

describe("serve --join-at", () => {
  it("adds the server through any member, and later continues without the cluster's help", async () => {
    const second = joinAt(0, 1);
    await second.errorLine(/^cannot join yet, trying again: Cannot reach/);
    startFirst();
    assertMatch((await second.line(/^ready/)).input, /^ready id=2 /);
    await untilMembers(0, "1 voter,2 voter");

    // An earlier process of machine 2 was killed after its request. It has left
    // a member that does not exist, which must not vote.
    const response = await fetch(`http://${http[0]}/join`, {
      method: "POST",
      headers: HEADERS,
      body: JSON.stringify({ address: raft[2] }),
    });
    assertEquals([response.status, (await response.json()).id], [200, 3]);
    await untilMembers(1, "1 voter,2 voter,3 staging");

    const third = joinAt(1, 2);
    await third.line(/^ready id=3 /);
    await untilMembers(0, "1 voter,2 voter,3 voter");
    const url = `http://${http[2]}/kv/a`;
    const put = await fetch(url, {
      method: "PUT",
      body: "kept",
      // With this key, the members retry the write if the leader changes.
      headers: { "idempotency-key": "writer/1" },
    });
    assertEquals(put.status, 200, await put.text());

    // The address in its --join-at does not respond any more.
    await Promise.all([second.signal("SIGKILL"), third.signal("SIGKILL")]);
    await joinAt(1, 2).line(/^ready id=3 /);
    assertEquals(await (await fetch(url)).text(), "kept");
  });

  it("also works with the address of a witness", async () => {
    const witness = ["--id", "3", "--members", `3=${raft[2]}`, "--join"];
    const servers = [
      startFirst(),
      joinAt(0, 1),
      start(2, ...witness, ...withToken()),
    ];
    await Promise.all(servers.map((server) => server.line(/^ready/)));
    await untilMembers(0, "1 voter,2 voter");
    const add = [{ id: 3, address: raft[2], role: "witness" }];
    let status: number;
    let text: string;
    do {
      const response = await fetch(`http://${http[0]}/members`, {
        method: "POST",
        headers: HEADERS,
        body: JSON.stringify({ add }),
      });
      status = response.status;
      text = await response.text();
      // The leader refuses a change while it does not hear from a quorum.
    } while (text.includes("quorumAtRisk"));
    assertEquals(status, 200, text);
    await joinAt(2, 3).line(/^ready id=4 /);
    await untilMembers(0, "1 voter,2 voter,3 witness,4 voter");
  });

  it("exits with the reason if the cluster refuses the server", async () => {
    await startFirst().line(/^ready/);
    const args = ["--join-at", `${http[0]}`, "--raft", `${raft[0]}`];
    const [listen] = raft.slice(1);
    const anonymous = await start(1, ...args, "--raft-listen", `${listen}`)
      .end();
    assertEquals(anonymous.code, 1);
    assertStringIncludes(anonymous.err, "the administrator's token");
    const twin = await start(
      1,
      ...[...args, "--raft-listen", `${listen}`, ...withToken()],
    ).end();
    assertEquals(twin.code, 1);
    assertStringIncludes(twin.err, "this is the address of member 1");
  });

  it("can join with the right --deployment after the cluster refused the wrong one", async () => {
    const right = ["--deployment", "kv-2"];
    const bootstrap = ["--id", "1", "--members", `1=${raft[0]}`];
    await start(0, ...bootstrap, ...right).line(/^ready/);
    const args = ["--join-at", `${http[0]}`, "--raft", `${raft[1]}`];
    const { code, err } = await start(1, ...args).end();
    assertEquals(code, 1);
    assertStringIncludes(err, "use --deployment kv-2");
    await start(1, ...args, ...right).line(/^ready id=2 /);
  });

  it("ends with code 3 when the server is removed, so that no supervisor starts it again", async () => {
    await startFirst().line(/^ready/);
    const second = joinAt(0, 1);
    await untilMembers(0, "1 voter,2 voter");
    const response = await fetch(`http://${http[0]}/members`, {
      method: "POST",
      headers: HEADERS,
      body: JSON.stringify({ remove: [2] }),
    });
    assertEquals(response.status, 200, await response.text());
    const { code, err } = await second.end();
    assertEquals(code, 3, err);
    assertStringIncludes(err, "It was removed from group 1");
    assert(!err.includes("recording"), err);
  });

  it("asks again after a restart if it has received no data, and gets a new id if its member was removed", async () => {
    await startFirst().line(/^ready/);
    const join = ["--join-at", `${http[0]}`, ...withToken()];
    // The cluster cannot reach the machine, because nobody listens there.
    const wrong = ["--raft", `${raft[2]}`, "--raft-listen", `${raft[1]}`];
    for (let run = 0; run < 2; run++) {
      const second = start(1, ...join, ...wrong);
      await second.line(/^ready id=2 /);
      await second.signal("SIGKILL");
    }
    // At another address, the machine joins as a new member.
    const other = ["--raft", `${raft[3]}`, "--raft-listen", `${raft[1]}`];
    for (const [address, id] of [[other, 3], [wrong, 2]] as const) {
      const machine = start(1, ...join, ...address);
      await machine.line(new RegExp(`^ready id=${id} `));
      await machine.signal("SIGKILL");
    }
    const response = await fetch(`http://${http[0]}/members`, {
      method: "POST",
      headers: HEADERS,
      body: JSON.stringify({ remove: [2, 3] }),
    });
    assertEquals(response.status, 200, await response.text());
    const last = joinAt(0, 1);
    await last.errorLine(/^member 4 replaces member 2, .* kv remove 2$/);
    await last.line(/^ready id=4 /);
    await untilMembers(0, "1 voter,4 voter");
  });

  it("uses the new token if it changes while the server waits for the cluster", async () => {
    const file = join(directory, "changing-token");
    writeFileSync(file, "old-token");
    const second = start(
      1,
      ...["--join-at", `${http[0]}`, "--raft", `${raft[1]}`],
      ...["--admin-token-file", file],
    );
    await second.errorLine(/^cannot join yet/);
    writeFileSync(file, TOKEN);
    await second.errorLine(/uses the new content of .*changing-token$/);
    startFirst();
    await second.line(/^ready id=2 /);
  });

  it("stops on a signal while it waits for the cluster", async () => {
    const server = joinAt(0, 1);
    await server.errorLine(/^cannot join yet/);
    const { code, err } = await server.signal("SIGTERM");
    assertEquals(code, 0);
    assertStringIncludes(err, "Stopped before the member has joined");
  });
});

describe("serve --autopilot", () => {
  it("makes a learner a voter if there are too few voters, and logs this as JSON", async () => {
    const args = ["--members", `1=${raft[0]}`, ...withToken()];
    const autopilot = ["--autopilot", "3", "--autopilot-after", "10s"];
    const json = ["--log-format", "json"];
    const first = start(0, "--id", "1", ...args, ...autopilot, ...json);
    const second = start(1, "--id", "2", "--members", `2=${raft[1]}`, "--join");
    await Promise.all([first.line(/^ready/), second.line(/^ready/)]);
    const add = [{ id: 2, address: raft[1], role: "learner" }];
    const body = JSON.stringify({ add });
    const init = { method: "POST", headers: HEADERS, body };
    assertEquals((await fetch(`http://${http[0]}/members`, init)).status, 200);
    await first.errorLine(
      /^\{"time".*"member 1: autopilot changed: promote member 2: the group has 1 of 3/,
    );
    await untilMembers(0, "1 voter,2 voter");
  });
});
