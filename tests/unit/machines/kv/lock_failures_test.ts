/** Tests that `withLock` and leases give up when retrying cannot succeed. */
import { assert, assertEquals, assertRejects } from "@std/assert";
import { afterEach, beforeEach, describe, it } from "node:test";
import { RaftError } from "../../../../mod.ts";
import {
  type KvCommand,
  KvMachine,
  withLock,
} from "../../../../src/machines/kv/mod.ts";
import type { LockGroup } from "../../../../src/machines/kv/with_lock.ts";

const LOCK = { name: "job", owner: "a", ttlMs: 1_000 };
/** Guards against endless retries. */
const MAX_PROPOSALS = 1_000;

const { now } = performance;
let skippedMs = 0;
let machine: KvMachine;

function apply(command: KvCommand) {
  const [result] = machine.apply([{ index: 1, term: 1, command }]);
  assert(result !== undefined);
  return result;
}

/** Returns a group that calls `before` and then applies the command. */
function groupWith(before: (command: KvCommand) => void = () => {}): LockGroup {
  let count = 0;
  return {
    propose: async (command) => {
      await Promise.resolve();
      assert(++count < MAX_PROPOSALS, "the call does not give up");
      before(command);
      return { result: apply(command) };
    },
  };
}

function catchFailure(group: LockGroup): Promise<RaftError> {
  const work = () => assert(false, "the work has begun");
  return assertRejects(() => withLock(group, machine, LOCK, work), RaftError);
}

describe("withLock()", () => {
  beforeEach(() => {
    machine = new KvMachine();
    performance.now = () => now.call(performance) + skippedMs;
  });
  afterEach(() => {
    performance.now = now;
  });

  it("gives up if every leader fails", async () => {
    const error = await catchFailure(groupWith(() => {
      skippedMs += 1_000;
      throw new RaftError("leadershipLost", "?", { outcome: "unknown" });
    }));
    assertEquals(error.code, "leadershipLost");
  });

  it("gives up and releases the lock if every renewal takes longer than the TTL", async () => {
    const error = await catchFailure(groupWith(() => skippedMs += LOCK.ttlMs));
    assertEquals(error.code, "leadershipLost");
    const answer = machine.query({ type: "lock", name: LOCK.name });
    assertEquals(answer, { type: "lock", holder: null });
  });

  it("gives up if every lease ends before its first renewal arrives", async () => {
    const error = await catchFailure(groupWith((command) => {
      if (command.type === "renew") apply({ ...command, type: "revoke" });
    }));
    assertEquals(error.code, "leadershipLost");
  });
});
