/** Tests the shutdown and the default log with processes of all runtimes. */
import { closeSync } from "node:fs";
import { join } from "node:path";
import { afterEach, describe, it } from "node:test";
import { assertEquals, assertMatch } from "@std/assert";
import { bundleOf } from "../../../tools/programs.ts";
import { TestProcess } from "../../support/e2e/process.ts";
import {
  commandFor,
  type Runtime,
  RUNTIMES,
} from "../../support/e2e/runtimes.ts";
import { causeLine, openFullPipe, readUntil } from "../../support/pipes.ts";
import { freePorts } from "../../support/ports.ts";
import { present } from "../../support/present.ts";
import { IN_CONTAINER, requires } from "../../support/requires.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";
import { until } from "../../support/waiting.ts";

const entry = bundleOf("tests/support/e2e/member/program.ts");
/** Longer than any test waits, so a test fails if this time has to pass. */
const FOREVER_MS = 600_000;

const running: TestProcess[] = [];

async function killAll(): Promise<void> {
  for (const service of running.splice(0)) await service.signal("SIGKILL");
}

function start(
  runtime: Runtime,
  options: object,
  script?: string,
): TestProcess {
  const command = commandFor(runtime, entry, JSON.stringify(options));
  const service = new TestProcess(command, { script });
  running.push(service);
  return service;
}

async function ask(port: number, path: string, body?: string): Promise<string> {
  const init = body === undefined ? {} : { method: "POST", body };
  const response = await fetch(`http://127.0.0.1:${port}${path}`, init);
  return `${response.status} ${await response.text()}`;
}

/** Starts a group of one member. */
async function startAlone(runtime: Runtime, shutdown: object, log?: string) {
  const [port = 0, raft = 0] = await freePorts(2);
  const options = {
    id: 1,
    members: [`127.0.0.1:${raft}`],
    port,
    directory: temporaryDirectory(),
    shutdown: { drainMs: 0, ...shutdown },
  };
  const service = start(runtime, options, log && `exec "$@" 2>"${log}"`);
  await service.line(/^ready/);
  await until(() => ask(port, "/readyz").then(() => true, () => false));
  return { options, port, raft, service };
}

for (const runtime of RUNTIMES) {
  describe(`A service on ${runtime}`, () => {
    afterEach(killAll);

    it(
      "exits on SIGTERM while it waits for other servers, even as PID 1",
      requires("user namespaces"),
      async () => {
        const members = (await freePorts(2)).map((port) => `127.0.0.1:${port}`);
        const { code, err } = await start(runtime, {
          ...{ address: members[0], members, stopsAtWarning: true },
          directory: temporaryDirectory(),
        }, IN_CONTAINER).end();
        assertEquals(code, 0, err);
      },
    );

    it("finishes a running request after SIGTERM, closes its connection, and exits with 0", async () => {
      const { port, service } = await startAlone(runtime, {
        graceMs: FOREVER_MS,
      });
      const response = ask(port, "/late", "a");
      await service.line(/^received/);
      const ended = service.signal("SIGTERM");
      assertMatch(await response, /^200 /);
      const { code, err } = await ended;
      assertEquals(code, 0);
      assertMatch(
        err,
        /^.* starts a new log in .*\n\S+ balsa info: member 1 is stopping: SIGTERM$/,
      );
    });

    it("ends a change feed stream cleanly", async () => {
      const { port, service } = await startAlone(runtime, { graceMs: 100 });
      const stream = await fetch(`http://127.0.0.1:${port}/watch`);
      await ask(port, "/", "a");
      const ended = service.signal("SIGINT");
      assertEquals(await stream.text(), "watching\na\n");
      assertEquals((await ended).code, 0);
    });

    it("keeps serving but reports not ready while draining, and exits on a second signal", async () => {
      const { port, service } = await startAlone(runtime, {
        drainMs: FOREVER_MS,
      });
      const ended = service.signal("SIGTERM");
      await service.line(/is stopping/, "err");
      assertEquals(await ask(port, "/readyz"), "503 leader");
      assertMatch(await ask(port, "/", "a"), /^200 /);
      const repeat = setInterval(() => service.send("SIGTERM"), 200);
      const { code } = await ended.finally(() => clearInterval(repeat));
      assertEquals(code, 143);
    });

    it("reports why its member crashed or failed to start, and whether a restart can help", async () => {
      const { options, port, service } = await startAlone(runtime, {});
      assertMatch(await ask(port, "/", "throw"), /^500 /);
      const failed = await service.end();
      assertEquals(failed.code, 1);
      assertMatch(failed.err, /balsa error: member 1 failed: machineFailed/);
      const wrong = await start(runtime, { ...options, id: "1" }).end();
      assertEquals(wrong.code, 2);
      assertMatch(wrong.err, /balsa error: Cannot start a member: id is "1"/);
      const foreign = start(runtime, { ...options, deployment: "other" });
      assertEquals((await foreign.end()).code, 3);
    });

    it("logs every line as text if a supervisor has replaced stderr.write", async () => {
      const [raft, port = 0] = await freePorts(2);
      const service = start(runtime, {
        ...{ id: 1, members: [`127.0.0.1:${raft}`], port },
        directory: temporaryDirectory(),
      }, `WRAPS_STDERR=1 exec "$@"`);
      await service.line(/^ready/);
      await ask(port, "/", "throw");
      const { err } = await service.end();
      assertMatch(err, /starts a new log[^]*member 1 failed: machineFailed/);
    });

    it("refuses a second worker of node:cluster each address of the first", async () => {
      const [a, b, c] = (await freePorts(3)).map((port) => `127.0.0.1:${port}`);
      const member = (address = a, options = {}) => ({
        ...{ address, members: [address], port: 0, ...options },
        directory: temporaryDirectory(),
      });
      const admin = { listen: b };
      const workers = [member(a, { admin }), member(a), member(c, { admin })];
      const { err, out } = await start(runtime, { workers }).end();
      assertEquals(out, "ready\nexit 1\nexit 1", err);
      assertMatch(err, /listenFailed: Cannot listen on .* under node:cluster/);
      assertMatch(
        err,
        /listenFailed: Cannot serve the admin app .* (in use|EADDRINUSE)/,
      );
    });

    it("serves and exits while its standard error is a full or closed pipe", async () => {
      for (const ending of ["read", "close", "ignore"]) {
        const log = join(temporaryDirectory(), "log");
        const pipe = openFullPipe(log);
        const { port, raft, service } = await startAlone(runtime, {}, log);
        await causeLine(raft, "GET / HTTP/1.1\r\n\r\n");
        for (const text of "abc") {
          assertMatch(await ask(port, "/", text), /^200 /);
        }
        if (ending === "read") await readUntil(pipe, /warn: host \S+ refused/);
        if (ending === "close") closeSync(pipe);
        assertEquals((await service.signal("SIGTERM")).code, 0, ending);
        if (ending !== "close") closeSync(pipe);
      }
    });
  });
}

describe("A service on three runtimes", () => {
  afterEach(killAll);

  it("fails no request on the other members during a rolling restart", async () => {
    const ports = await freePorts(6);
    const directory = temporaryDirectory();
    const portOf = (at: number) => present(ports[at]);
    const startAt = (at: number) =>
      start(present(RUNTIMES[at]), {
        id: at + 1,
        members: ports.slice(3).map((port) => `127.0.0.1:${port}`),
        port: portOf(at),
        directory: join(directory, `${at}`),
        // A stall of the test machine must not fail a leadership transfer.
        tuning: { electionTicks: 60 },
        shutdown: { drainMs: 0 },
      });
    const roleOf = (at: number) => ask(portOf(at), "/readyz").catch(() => "");
    const services = [0, 1, 2].map(startAt);
    // Each round restarts the leader, which is the harder case.
    for (let round = 0; round < 3; round++) {
      let roles: string[] = [];
      await until(async () => {
        roles = await Promise.all([0, 1, 2].map(roleOf));
        return roles.every((role) => role.startsWith("200")) &&
          roles.includes("200 leader");
      }, { limitMs: 60_000 });
      const leader = roles.indexOf("200 leader");
      let [isOver, count] = [false, 0];
      const write = async (at: number) => {
        for (; !isOver; count++) {
          assertMatch(await ask(portOf(at), "/", "a"), /^200 /);
        }
      };
      const restart = async () => {
        await until(() => count > 20);
        const { code, err } = await present(services[leader]).signal("SIGTERM");
        assertEquals(code, 0, err);
        const enough = count + 20;
        await until(() => count > enough);
      };
      const others = [0, 1, 2, 0, 1, 2, 0, 1, 2].filter((at) => at !== leader);
      await Promise.all([
        restart().finally(() => isOver = true),
        ...others.map(write),
      ]);
      services[leader] = startAt(leader);
    }
  });
});
