/** Tests `kv lock` with clocks that the test moves forward. */
import { assertEquals, assertRejects } from "@std/assert";
import { existsSync, rmSync } from "node:fs";
import { join } from "node:path";
import process from "node:process";
import { afterEach, beforeEach, describe, it, mock } from "node:test";
import { sleep } from "../../../support/waiting.ts";
import { ExitError } from "@balsa/raft/internal/cli";
import { runLocked } from "../../../../examples/kv/cli/lock_command.ts";
import { processIo } from "../../../../examples/kv/util/process_io.ts";
import { type CallInit, Servers } from "../../../../src/admin/cli/servers.ts";
import { temporaryDirectory } from "../../../support/temporary_directory.ts";

const TTL_MS = 60_000;

/** The signals for which `runLocked` adds listeners. */
const SIGNALS = [
  ...["SIGHUP", "SIGINT", "SIGQUIT", "SIGTERM", "SIGUSR1", "SIGUSR2"] as const,
];

/** Grants every lock. Calls `onRenewed` when it has renewed a lock. */
class GrantingServers extends Servers {
  readonly #onRenewed: () => void;

  constructor(onRenewed: () => void) {
    super({ endpoints: "member:1" });
    this.#onRenewed = onRenewed;
  }

  override call(path: string): Promise<Response> {
    if (path.endsWith("/keepalive")) this.#onRenewed();
    return Promise.resolve(Response.json({ token: 1 }));
  }

  override isReady(): Promise<boolean> {
    return Promise.resolve(true);
  }
}

/** Grants every lock, but cannot renew it. Counts the released locks. */
class StoppingServers extends GrantingServers {
  released = 0;

  constructor() {
    super(() => {});
  }

  override call(path: string, init?: CallInit): Promise<Response> {
    if (init?.method === "DELETE") this.released++;
    if (!path.endsWith("/keepalive")) return super.call(path);
    const error = { code: "stopping", message: "The member is stopping" };
    return Promise.resolve(Response.json({ error }, { status: 503 }));
  }
}

/**
 * Grants every lock, but the first response is lost. Like a member, refuses a
 * retried request that no longer waits.
 */
class ForgetfulServers extends GrantingServers {
  readonly #onLost: () => void;
  #key = "";

  /** `onLost` runs before the client retries its request. */
  constructor(onLost: () => void) {
    super(() => {});
    this.#onLost = onLost;
  }

  override call(path: string, init?: CallInit): Promise<Response> {
    const key = new Headers(init?.headers).get("idempotency-key");
    if (key === null) return super.call(path);
    if (this.#key === "") {
      this.#key = key;
      setTimeout(this.#onLost);
      return Promise.reject(new Error("The connection was closed"));
    }
    if (key === this.#key && !`${init?.body}`.includes('"waitMs":0')) {
      return super.call(path);
    }
    const error = { code: "sequenceReused", message: "The key was reused" };
    return Promise.resolve(Response.json({ error }, { status: 422 }));
  }
}

/** Refuses some requests with the same error, and grants all others. */
class RefusingServers extends GrantingServers {
  refused = 0;
  readonly #refuse: (method?: string) => Response | undefined;

  constructor(refuse: (method?: string) => Response | undefined) {
    super(() => {});
    this.#refuse = refuse;
  }

  override call(path: string, init?: CallInit): Promise<Response> {
    const refusal = this.#refuse(init?.method);
    // After ten refusals, a command that never gives up fails its test.
    if (refusal === undefined || this.refused === 10) return super.call(path);
    this.refused++;
    return Promise.resolve(refusal);
  }
}

function refusal(status: number, code: string): Response {
  return Response.json({ error: { code, message: `Is ${code}` } }, { status });
}

describe("the command of kv lock (runLocked)", () => {
  const now = performance.now;
  const wallNow = Date.now;
  let directory = "";
  let skippedMs = 0;
  /** How long the computer has slept. Only `Date.now()` includes this time. */
  let sleptMs = 0;

  beforeEach(() => {
    directory = temporaryDirectory();
    skippedMs = 0;
    sleptMs = 0;
    performance.now = () => now.call(performance) + skippedMs;
    Date.now = () => wallNow() + sleptMs;
    mock.timers.enable({ apis: ["setInterval"] });
  });
  afterEach(() => {
    performance.now = now;
    Date.now = wallNow;
    mock.timers.reset();
    for (const signal of SIGNALS) {
      const listener = process.listeners(signal).at(-1);
      if (listener !== undefined) process.off(signal, listener);
    }
  });

  /** Runs a command that creates a file and then runs `next`. */
  function run(
    servers: Servers,
    file: string,
    { next = "", waitMs = 0, io = processIo } = {},
  ): Promise<number> {
    const command = ["sh", "-c", `touch "$0"; ${next}`, file];
    const options = { name: "job", command, ttlMs: TTL_MS, waitMs };
    return runLocked(servers, options, io);
  }

  it("starts the command while the lock is valid", async () => {
    const file = join(directory, "file");
    assertEquals(await run(new GrantingServers(() => {}), file), 0);
    assertEquals(existsSync(file), true);
  });

  it("does not start the command if the lock expired while the process was suspended", async () => {
    const file = join(directory, "file");
    const servers = new GrantingServers(() => skippedMs += TTL_MS);
    await assertRejects(() => run(servers, file), ExitError, "has expired");
    assertEquals(existsSync(file), false);
  });

  it("does not start the command if the lock expired while the computer slept", async () => {
    const file = join(directory, "file");
    const servers = new GrantingServers(() => sleptMs += TTL_MS);
    await assertRejects(() => run(servers, file), ExitError, "has expired");
    assertEquals(existsSync(file), false);
  });

  it("stops the command if the lock expired while the computer slept", async () => {
    const file = join(directory, "file");
    const ended = run(new GrantingServers(() => {}), file, {
      next: "exec sleep 20",
    });
    while (!existsSync(file)) await sleep(5);
    sleptMs = TTL_MS;
    mock.timers.tick(1_000);
    assertEquals(await ended, 143);
  });

  it("renews the lock soon after the computer slept for a part of its duration", async () => {
    const file = join(directory, "file");
    const next = 'while [ -e "$0" ]; do sleep 0.01; done';
    let renewals = 0;
    const ended = run(new GrantingServers(() => renewals++), file, { next });
    while (!existsSync(file)) await sleep(5);
    for (const expected of [2, 3]) {
      sleptMs += 0.6 * TTL_MS;
      mock.timers.tick(1_000);
      assertEquals(renewals, expected);
      // Let the process handle the response before the next sleep.
      await sleep(0);
    }
    rmSync(file);
    assertEquals(await ended, 0);
  });

  it("exits with 1 if the command ends right after the computer slept for too long", async () => {
    const file = join(directory, "file");
    const next = 'while [ -e "$0" ]; do sleep 0.01; done';
    const ended = run(new GrantingServers(() => {}), file, { next });
    while (!existsSync(file)) await sleep(5);
    sleptMs = TTL_MS;
    rmSync(file);
    assertEquals(await ended, 1);
  });

  it("gets the lock by a retried request if the first response was lost", async () => {
    const file = join(directory, "file");
    const waitMs = 60_000;
    const servers = new ForgetfulServers(() => skippedMs += waitMs);
    assertEquals(await run(servers, file, { waitMs }), 0);
    assertEquals(existsSync(file), true);
  });

  it("releases the lock if the first renewal fails", async () => {
    const file = join(directory, "file");
    const servers = new StoppingServers();
    await assertRejects(() => run(servers, file), ExitError, "is stopping");
    assertEquals([existsSync(file), servers.released], [false, 1]);
  });

  it("ends with the code of the server if the store is full", async () => {
    const servers = new RefusingServers((method) =>
      method === "POST" ? refusal(507, "storeFull") : undefined
    );
    const error = await assertRejects(
      () => run(servers, join(directory, "file"), { waitMs: Infinity }),
      ExitError,
      "Is storeFull (storeFull)",
    );
    assertEquals([error.exitCode, servers.refused], [1, 1]);
  });

  it("says once why it tries again, and gives up if no member can serve for a long time", async () => {
    const servers = new RefusingServers((method) => {
      if (method !== "POST") return undefined;
      skippedMs += 25_000;
      return refusal(503, "noLeader");
    });
    const lines: string[] = [];
    const io = { ...processIo, err: (line: string) => void lines.push(line) };
    await assertRejects(
      () => run(servers, join(directory, "file"), { waitMs: Infinity, io }),
      ExitError,
      "Is noLeader",
    );
    assertEquals(lines, ["Is noLeader. Trying again"]);
  });

  it("waits without a limit while another client holds the lock", async () => {
    const servers: RefusingServers = new RefusingServers((method) => {
      if (method !== "POST" || servers.refused === 3) return undefined;
      skippedMs += 100_000;
      return refusal(409, "locked");
    });
    const file = join(directory, "file");
    assertEquals(await run(servers, file, { waitMs: Infinity }), 0);
  });

  it("does not retry a release that the server refuses permanently", async () => {
    const servers = new RefusingServers((method) =>
      method === "DELETE" ? refusal(401, "unauthorized") : undefined
    );
    assertEquals(await run(servers, join(directory, "file")), 0);
    assertEquals(servers.refused, 1);
  });
});
