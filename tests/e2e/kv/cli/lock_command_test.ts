/** Tests `kv lock` with real processes. */
import { assertEquals, assertMatch, assertStringIncludes } from "@std/assert";
import { spawnSync } from "node:child_process";
import { closeSync, constants, openSync, readSync } from "node:fs";
import { connect, createServer, type Server, type Socket } from "node:net";
import { join } from "node:path";
import process from "node:process";
import { after, afterEach, before, beforeEach, describe, it } from "node:test";
import { freePorts } from "../../../support/ports.ts";
import { IN_CONTAINER, requires } from "../../../support/requires.ts";
import { until } from "../../../support/waiting.ts";
import { temporaryDirectory } from "../../../support/temporary_directory.ts";
import type { TestProcess } from "../../support/process.ts";
import { KvCluster } from "../cluster.ts";
import { startKv } from "../program.ts";

const POLL_MS = 25;

let directory = "";
let port = 0;
let member: TestProcess;
/** The processes of the current test. They are killed after it. */
let running: TestProcess[] = [];
let count = 0;
/** Name of the lock of the current test. */
let name = "";

interface LockSettings {
  readonly endpoint?: string;
  readonly flags?: readonly string[];
  /** Script that starts the program, see {@linkcode TestProcess}. */
  readonly shell?: string;
}

/** Starts `kv lock NAME -- sh -c SCRIPT`. */
function lock(script: string, settings: LockSettings = {}): TestProcess {
  const { endpoint = `127.0.0.1:${port}`, flags = [], shell } = settings;
  const args = ["lock", name, "--endpoint", endpoint, ...flags];
  const command = ["--", "sh", "-c", script];
  const started = startKv([...args, ...command], { script: shell });
  running.push(started);
  return started;
}

/** Starts `kv lock`, and returns when it waits for the lock. */
async function waitingLock(
  script: string,
  settings: LockSettings = {},
): Promise<TestProcess> {
  const host = settings.endpoint?.split(",")[0];
  const before = await newestLease(host);
  const started = lock(script, settings);
  // Each client in the queue of a lock has a lease.
  await until(async () => await newestLease(host) !== before, {
    everyMs: POLL_MS,
  });
  return started;
}

async function newestLease(host?: string): Promise<number> {
  const { leases } = JSON.parse((await read("/leases", host)).text);
  return Math.max(0, ...leases);
}

async function read(
  path: string,
  host = `127.0.0.1:${port}`,
): Promise<{ status: number; text: string }> {
  const response = await fetch(`http://${host}${path}`);
  return { status: response.status, text: await response.text() };
}

/**
 * Shows when all processes of a command have ended. The script of the command
 * must begin with `open`.
 */
class Tracker {
  readonly open: string;
  readonly #pipe: number;
  #hasEnded = false;

  constructor() {
    const path = join(directory, `pipe-${count++}`);
    assertEquals(spawnSync("mkfifo", [path]).status, 0);
    this.open = `exec 9> ${path}`;
    this.#pipe = openSync(path, constants.O_RDONLY | constants.O_NONBLOCK);
  }

  /**
   * True if all processes of the command have ended. Read this property only
   * after the command has started.
   */
  get hasEnded(): boolean {
    if (this.#hasEnded) return true;
    // All processes of the command inherit the pipe, so it reports EOF as soon
    // as the last one exits.
    try {
      this.#hasEnded = readSync(this.#pipe, new Uint8Array(1)) === 0;
    } catch {
      // EAGAIN: a process can still write.
    }
    if (this.#hasEnded) closeSync(this.#pipe);
    return this.#hasEnded;
  }
}

/** A proxy for the member. The test can interrupt its connections. */
class Cable {
  readonly #server: Server;
  readonly #sockets = new Set<Socket>();
  #isCut = false;

  constructor() {
    this.#server = createServer((inbound) => {
      const outbound = connect(port, "127.0.0.1");
      this.#join(inbound, outbound);
      this.#join(outbound, inbound);
    });
  }

  async listen(): Promise<string> {
    const [own = 0] = await freePorts(1);
    await new Promise<void>((resolve) => {
      this.#server.listen(own, "127.0.0.1", () => resolve());
    });
    return `127.0.0.1:${own}`;
  }

  /** Drops all data from now on, as a broken network does. */
  cut(): void {
    this.#isCut = true;
  }

  async close(): Promise<void> {
    for (const socket of this.#sockets) socket.destroy();
    await new Promise<void>((resolve) => this.#server.close(() => resolve()));
  }

  #join(from: Socket, to: Socket): void {
    this.#sockets.add(from);
    from.on("error", () => {});
    from.on("close", () => to.destroy());
    from.on("data", (bytes) => {
      if (!this.#isCut) to.write(bytes);
    });
  }
}

describe("kv lock", () => {
  before(async () => {
    directory = temporaryDirectory();
    const [http = 0, raft = 0] = await freePorts(2);
    port = http;
    member = startKv([
      "serve",
      ...["--id", "1", "--members", `1=127.0.0.1:${raft}`],
      ...["--http", `127.0.0.1:${http}`, "--data", join(directory, "data")],
    ]);
    await member.line(/^ready/);
  });
  beforeEach(() => {
    name = `job ${count++}/a`;
  });
  afterEach(async () => {
    for (const each of running) each.send("SIGCONT");
    await Promise.all(running.map((each) => each.signal("SIGKILL")));
    running = [];
  });
  after(async () => {
    await member.signal("SIGKILL");
  });

  it("sets BALSA_LOCK_TOKEN, and releases the lock when the command ends", async () => {
    const holder = lock('echo "token $BALSA_LOCK_TOKEN"; sleep 600');
    const [, token] = await holder.line(/^token (\d+)$/);
    const path = `/locks/${encodeURIComponent(name)}`;
    assertStringIncludes((await read(path)).text, `"token":${token},`);
    assertEquals((await holder.signal("SIGTERM")).code, 143);
    assertEquals((await read(path)).status, 404);
  });

  it("gives the command its standard streams and returns its exit code", async () => {
    const shell = 'printf hello | "$@"';
    const holder = lock("cat; echo problem >&2; exit 9", { shell });
    const { code, err, out } = await holder.end();
    assertEquals([code, err, out], [9, "problem", "hello"]);
  });

  it("does not change the environment of the command", async () => {
    const { out } = await lock('echo "no_proxy=$no_proxy"').end();
    assertEquals(out, `no_proxy=${process.env["no_proxy"] ?? ""}`);
  });

  it("exits with 127 if the command does not exist", async () => {
    const args = ["lock", name, "--endpoint", `127.0.0.1:${port}`];
    const started = startKv([...args, "--", "/no/such/program"]);
    running.push(started);
    const { code, err } = await started.end();
    assertEquals(code, 127);
    assertStringIncludes(err, "/no/such/program");
  });

  for (const signal of ["SIGINT", "SIGTERM"] as const) {
    it(`passes ${signal} on to the command`, async () => {
      const trap = `trap "echo caught; exit 7" ${signal.slice(3)}`;
      // Use short sleeps. A `sleep` that is just starting can lose the signal,
      // and the shell runs the trap only after the `sleep` has ended.
      const holder = lock(`${trap}; echo running; while :; do sleep 0.1; done`);
      await holder.line(/^running$/);
      const { code, out } = await holder.signal(signal);
      assertEquals([code, out], [7, "running\ncaught"]);
    });
  }

  it("returns the exit code of the command if its own parent ignores SIGCHLD", async () => {
    // Unlike dash, bash passes this setting on.
    const shell = `exec bash -c 'trap "" CHLD; exec "$@"' bash "$@"`;
    const { code, err } = await lock("exit 7", { shell }).end();
    assertEquals([code, err], [7, ""]);
  });

  it("forwards SIGHUP under nohup, unless the runtime keeps ignoring the signal", async () => {
    const traps = `trap "exit 1" HUP; trap "exit 15" TERM`;
    const holder = lock(`${traps}; echo running; while :; do sleep 0.1; done`, {
      shell: `trap "" HUP; exec "$@"`,
    });
    await holder.line(/^running$/);
    holder.send("SIGHUP");
    // Node discards the setting when it starts. Other systems do not report it.
    const ignores = process.platform === "linux" &&
      ("Deno" in globalThis || "Bun" in globalThis);
    const ended = ignores ? holder.signal("SIGTERM") : holder.end();
    assertEquals((await ended).code, ignores ? 15 : 1);
  });

  it(
    "leaves no zombies as PID 1",
    requires("user namespaces"),
    async () => {
      // Each renewal replaces a timer, whose `sleep` ends within the 2 s.
      const zombies = "grep -sl '(sleep) Z 1 ' /proc/[0-9]*/stat";
      const holder = lock(`sleep 4; echo $PPID; ${zombies}`, {
        flags: ["--ttl", "2s"],
        shell: IN_CONTAINER,
      });
      assertEquals((await holder.end()).out, "1");
    },
  );

  it("kills the command's leftover processes", async () => {
    const tracker = new Tracker();
    const holder = lock(`${tracker.open}; sleep 600 & exit 3`);
    assertEquals((await holder.end()).code, 3);
    await until(() => tracker.hasEnded, { everyMs: POLL_MS });
  });

  /** Prefixes that take a job out of the process group of the command. */
  const escapes = {
    "process group": "env -i timeout 60",
    "session and environment": "env -i setsid",
    "session and no parent": "setsid --fork",
  };
  for (const [own, prefix] of Object.entries(escapes)) {
    for (const signal of ["SIGTERM", "SIGKILL"] as const) {
      it(
        `on ${signal}, kills a job that has its own ${own} before another client gets the lock`,
        requires("linux"),
        async () => {
          const tracker = new Tracker();
          const job = `${prefix} sh -c 'trap "" TERM; echo running; sleep 60'`;
          // A job with a new session and environment can be found only through
          // its parent, which therefore has to outlast SIGTERM.
          const parent = prefix === "env -i setsid"
            ? `env -i timeout 60 sh -c 'trap "" TERM; "$@" & wait' sh`
            : "";
          const script = `${tracker.open}; ${parent} ${job}; sleep 60`;
          const first = lock(script, { flags: ["--ttl", "5s"] });
          await first.line(/^running$/);
          const second = await waitingLock("echo running");
          first.send(signal);
          await second.line(/^running$/);
          assertEquals(tracker.hasEnded, true);
        },
      );
    }
  }

  it(
    "passes a signal on to a job with its own process group",
    requires("linux"),
    async () => {
      const job =
        'trap "echo caught; exit" USR1; echo running; for _ in $(seq 300); do sleep 0.1; done';
      // With job control, bash creates a process group for each job.
      const script = `trap : USR1; set -m; sh -c "$0" & wait; wait`;
      const holder = lock(`exec bash -c '${script}' '${job}'`);
      await holder.line(/^running$/);
      assertEquals((await holder.signal("SIGUSR1")).out, "running\ncaught");
    },
  );

  it("starts a waiting command once the lock holder's command exits", async () => {
    const tracker = new Tracker();
    const first = lock(`${tracker.open}; echo running; read -r _`);
    await first.line(/^running$/);
    const second = await waitingLock("echo running");
    assertEquals(tracker.hasEnded, false);
    first.closeStdin();
    await second.line(/^running$/);
    assertEquals(tracker.hasEnded, true);
  });

  const stubborn = 'trap "" TERM; echo running; while :; do sleep 0.1; done';
  // If the lock expired sooner, a busy machine could end the command too late.
  const flags = ["--ttl", "5s"];

  for (const signal of ["SIGKILL", "SIGSTOP"] as const) {
    it(`ends the command before another client gets the lock, even after ${signal}`, async () => {
      const tracker = new Tracker();
      const first = lock(`${tracker.open}; ${stubborn}`, { flags });
      await first.line(/^running$/);
      const second = await waitingLock("echo running");
      first.send(signal);
      await second.line(/^running$/);
      assertEquals(tracker.hasEnded, true);
    });
  }

  it("ends the command before another client gets the lock, even if the network breaks", async () => {
    const tracker = new Tracker();
    const cable = new Cable();
    try {
      const endpoint = await cable.listen();
      const script = `${tracker.open}; ${stubborn}`;
      const first = lock(script, { endpoint, flags });
      await first.line(/^running$/);
      const second = await waitingLock("echo running");
      cable.cut();
      await second.line(/^running$/);
      assertEquals(tracker.hasEnded, true);
      const { code, err } = await first.end();
      assertEquals(code, 137);
      assertStringIncludes(err, "The command was stopped");
    } finally {
      await cable.close();
    }
  });

  for (const [own, expected] of [[7, 7], [0, 1]]) {
    it(`sends SIGTERM to the command when the lock is revoked, and maps exit code ${own} to ${expected}`, async () => {
      const trap = `trap "echo caught; exit ${own}" TERM`;
      const holder = lock(`${trap}; echo "$BALSA_LOCK_TOKEN"; sleep 600`);
      const [token] = await holder.line(/^\d+$/);
      const path = `/locks/${encodeURIComponent(name)}?token=${token}`;
      const url = `http://127.0.0.1:${port}${path}`;
      assertEquals((await fetch(url, { method: "DELETE" })).status, 200);
      const { code, err, out } = await holder.end();
      assertEquals([code, out], [expected, `${token}\ncaught`]);
      assertStringIncludes(err, "The command was stopped");
    });
  }

  it("exits with 1 and names the holder if it does not get the lock within --wait", async () => {
    const first = lock("echo running; sleep 600");
    await first.line(/^running$/);
    const second = lock("echo running", { flags: ["--wait", "0"] });
    const { code, err, out } = await second.end();
    assertEquals([code, out], [1, ""]);
    assertMatch(err, /^Cannot take the lock .*:\d+:.* holds it$/);
  });

  it("gets a free lock with --wait 0", async () => {
    const { code, err } = await lock("exit 7", { flags: ["--wait", "0"] })
      .end();
    assertEquals([code, err], [7, ""]);
  });

  it("leaves the queue if a signal arrives while it waits", async () => {
    const first = lock("echo running; read -r _");
    await first.line(/^running$/);
    const second = await waitingLock("echo running");
    const third = await waitingLock("echo running");
    const { code, out } = await second.signal("SIGINT");
    assertEquals([code, out], [130, ""]);
    first.closeStdin();
    await third.line(/^running$/);
  });

  it("keeps the lock or its queue position if the connected member gets SIGKILL or SIGSTOP", async () => {
    const loseLeader = async (signal: "SIGKILL" | "SIGSTOP") => {
      const cluster = await KvCluster.create();
      try {
        await cluster.startAll();
        await cluster.caughtUp();
        const leader = await cluster.leader();
        const ids = [leader, ...cluster.ids.filter((id) => id !== leader)];
        const endpoint = ids.map((id) => new URL(cluster.url(id)).host).join();
        // The command outlives the lock's TTL.
        const script = "echo running; read -r _; sleep 11; echo done";
        const first = lock(script, { endpoint });
        await first.line(/^running$/);
        const second = await waitingLock("echo running", { endpoint });
        if (signal === "SIGSTOP") cluster.process(leader).send(signal);
        else await cluster.kill([leader]);
        first.closeStdin();
        const { code, err, out } = await first.end();
        assertEquals([code, err, out], [0, "", "running\ndone"], signal);
        await second.line(/^running$/);
      } finally {
        await cluster.close();
      }
    };
    // Both clusters run at the same time, because the test mostly waits.
    await Promise.all([loseLeader("SIGKILL"), loseLeader("SIGSTOP")]);
  });
});
