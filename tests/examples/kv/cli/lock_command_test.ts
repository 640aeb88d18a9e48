/** Tests `kv lock` with clocks that the test moves forward. */
import { assertEquals, assertExists, assertRejects } from "@std/assert";
import { existsSync, rmSync } from "node:fs";
import { join } from "node:path";
import process from "node:process";
import { afterEach, beforeEach, describe, it } from "node:test";
import { ExitError } from "../../../../src/cli/exit.ts";
import { KV } from "../../../../contrib/etcd/cli/commands.ts";
import { runLocked } from "../../../../contrib/etcd/cli/lock_command.ts";
import {
  BATCH_TYPE,
  decodeCommand,
  decodeRequest,
  encodeResponse,
  type KvOutcome,
} from "../../../../contrib/etcd/client/format.ts";
import { KvClient, KvError } from "../../../../contrib/etcd/client/mod.ts";
import { Call } from "../../../../src/cli/command.ts";
import { parseCommand } from "../../../../src/cli/program.ts";
import { capture, type Ran } from "../../../cli/run.ts";
import { temporaryDirectory } from "../../../support/temporary_directory.ts";
import { until } from "../../../support/waiting.ts";

const TTL_MS = 60_000;

/** The signals for which `runLocked` adds listeners. */
const SIGNALS = [
  ...["SIGHUP", "SIGINT", "SIGQUIT", "SIGTERM", "SIGUSR1", "SIGUSR2"] as const,
];

/**
 * Returns the client of a member that grants every lock. `intercept` gets the
 * type of each command, and may replace its outcome.
 */
function connect(
  intercept: (type: string) => KvOutcome | void = () => {},
): KvClient {
  const value = new Uint8Array();
  const item = {
    key: "",
    value,
    revision: 1,
    created: 1,
    version: 1,
    lease: 7,
  };
  const execute = (operation: Uint8Array): KvOutcome => {
    const { type } = decodeCommand(operation);
    return intercept(type) ??
      (type === "lock"
        ? { type, lease: 7, token: 1 }
        : type === "revoke"
        ? { type, revision: 2, deleted: [] }
        : { type: "lease", lease: 7, ttlMs: TTL_MS });
  };
  return new KvClient({
    endpoints: ["http://member"],
    timeoutMs: 10 * TTL_MS,
    fetch(_url, { body = value }) {
      const { once, operations } = decodeRequest(body);
      const outcomes = operations.map((operation): KvOutcome =>
        once === null ? { type: "get", item } : execute(operation)
      );
      const bytes = new Uint8Array(encodeResponse({ index: 1, outcomes }));
      const headers = { "content-type": BATCH_TYPE };
      return Promise.resolve(new Response(bytes, { headers }));
    },
  });
}

describe("the command of kv lock (runLocked)", () => {
  const now = performance.now;
  const wallNow = Date.now;
  let file = "";
  let skippedMs = 0;
  /** How long the computer has slept. Only `Date.now()` includes this time. */
  let sleptMs = 0;

  beforeEach(() => {
    file = join(temporaryDirectory(), "file");
    skippedMs = 0;
    sleptMs = 0;
    performance.now = () => now.call(performance) + skippedMs;
    Date.now = () => wallNow() + sleptMs;
  });
  afterEach(() => {
    performance.now = now;
    Date.now = wallNow;
    for (const signal of SIGNALS) {
      const listener = process.listeners(signal).at(-1);
      if (listener !== undefined) process.off(signal, listener);
    }
  });

  /** Runs a command that creates `file` and then runs `next`. */
  function run(kv: KvClient, next = "", ...flags: string[]): Promise<Ran> {
    const parsed = parseCommand(KV, [
      ...["lock", "job", "--ttl", `${TTL_MS}`, ...flags],
      ...["--", "sh", "-c", `touch "$0"; ${next}`, file],
    ], () => {});
    assertExists(parsed);
    return capture((io) => runLocked(kv, new Call(parsed, io)));
  }

  /** Returns a client whose first attempts time out, each after `ms`. */
  function failing(count: number, ms: number): KvClient {
    const kv = connect();
    const withLock = kv.withLock.bind(kv);
    kv.withLock = (options, work) => {
      if (count-- === 0) return withLock(options, work);
      skippedMs += ms;
      const parts = { code: "timeout", message: "No leader", retryable: true };
      return Promise.reject(new KvError({ ...parts, outcome: undefined }));
    };
    return kv;
  }

  it("starts the command while the lock is valid", async () => {
    assertEquals(await run(connect()), { code: 0, out: "", err: "" });
    assertEquals(existsSync(file), true);
  });

  const pauses = {
    "the process was suspended": (ms: number) => void (skippedMs += ms),
    "the computer slept": (ms: number) => void (sleptMs += ms),
  };
  for (const [what, pause] of Object.entries(pauses)) {
    it(`releases the lock without starting the command if little time is left after ${what}`, async () => {
      const types: string[] = [];
      const kv = connect((type) => {
        types.push(type);
        if (type === "renew") pause(TTL_MS - 7_000);
      });
      await assertRejects(() => run(kv), ExitError, "about to expire");
      assertEquals([existsSync(file), types.at(-1)], [false, "revoke"]);
    });
  }

  it("stops the command if the lock expired while the computer slept", async () => {
    const ended = run(connect(), "exec sleep 20");
    await until(() => existsSync(file));
    sleptMs = TTL_MS;
    assertEquals((await ended).code, 143);
  });

  it("exits nonzero if the lock expired during system sleep, even if the command ends right after", async () => {
    const ended = run(connect(), 'while [ -e "$0" ]; do sleep 0.01; done');
    await until(() => existsSync(file));
    sleptMs = TTL_MS;
    rmSync(file);
    assertEquals((await ended).code === 0, false);
  });

  it("ends at once if the store is full", async () => {
    const kv = connect(() => (
      { type: "refused", code: "storeFull", message: "The store is full" }
    ));
    await assertRejects(() => run(kv), KvError, "The store is full");
  });

  it("reports the reason for retrying only once", async () => {
    assertEquals(
      await run(failing(4, 10_000)),
      { code: 0, out: "", err: "No leader. Trying again" },
    );
  });

  it("gives up after an outage of one minute", async () => {
    await assertRejects(() => run(failing(7, 10_000)), KvError, "No leader");
  });

  it("gives up during an outage when --wait has passed", async () => {
    const ended = () => run(failing(2, 10_000), "", "--wait", "15s");
    await assertRejects(ended, KvError, "No leader");
  });

  it("does not count the time in the queue as an outage", async () => {
    assertEquals((await run(failing(3, 100_000))).code, 0);
  });
});
