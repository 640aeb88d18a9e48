import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import type { Storage } from "@balsa/raft";
import { KvMachine } from "@balsa/raft/machines/kv";
import { startMember } from "@balsa/raft/member";
import { KvStorage } from "@balsa/raft/storage/kv";
import { MemoryNetwork } from "@balsa/raft/testing";
import { RecordingLogger } from "../../support/logger.ts";
import { MemoryKv } from "../../support/storage/kv/memory_kv.ts";

async function assertWarnings(storage: Storage, count: number): Promise<void> {
  const log = new RecordingLogger();
  const member = await startMember({
    id: 1,
    members: ["a:1"],
    machine: new KvMachine(),
    transport: new MemoryNetwork().transport(),
    storage,
    log,
  });
  // This comes first, because `problems()` also logs what it finds.
  const logged = log.problems.filter((line) => line.includes("power failure"));
  const listed = member.problems().filter(({ code }) =>
    code === "flushNotDurable"
  );
  await member.stop();
  assertEquals([logged.length, listed.length], [count, count]);
}

describe("a flush that is not durable (H129)", () => {
  it("is reported at startup only if the engine says so", async () => {
    for (const isDurable of [false, true, undefined]) {
      const kv = Object.assign(await new MemoryKv().open(), { isDurable });
      await assertWarnings(
        new KvStorage({ open: () => Promise.resolve(kv) }),
        isDurable === false ? 1 : 0,
      );
    }
  });
});
