import process from "node:process";
import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import type { Storage } from "@balsa/raft";
import { KvMachine } from "@balsa/raft/machines/kv";
import { startMember } from "@balsa/raft/member";
import { KvStorage } from "@balsa/raft/storage/kv";
import { MemoryNetwork } from "@balsa/raft/testing";
import { isFlushDurable } from "../../../storage/common/durability.ts";
import { RecordingLogger } from "../../support/logger.ts";
import { MemoryKv } from "../../support/storage/kv/memory_kv.ts";
import { FakeFileSystem } from "../../support/storage/wal/fake_file_system.ts";
import { walOn } from "../../support/storage/wal/fixtures.ts";

async function runOnPlatform<T>(
  value: string,
  run: () => T | Promise<T>,
): Promise<T> {
  const { platform } = process;
  Object.defineProperty(process, "platform", { value });
  try {
    return await run();
  } finally {
    Object.defineProperty(process, "platform", { value: platform });
  }
}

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
  it("is reported at startup for a log on macOS only with Bun", () => {
    const storage = walOn(new FakeFileSystem());
    const count = "Bun" in globalThis ? 1 : 0;
    return runOnPlatform("darwin", () => assertWarnings(storage, count));
  });

  it("is reported for an engine without F_FULLFSYNC only on macOS", async () => {
    const counts = { darwin: 1, linux: 0, win32: 0 };
    for (const [platform, count] of Object.entries(counts)) {
      const isDurable = await runOnPlatform(
        platform,
        () => isFlushDurable({ usesFullSync: false }),
      );
      const kv = Object.assign(await new MemoryKv().open(), { isDurable });
      await assertWarnings(
        new KvStorage({ open: () => Promise.resolve(kv) }),
        count,
      );
    }
  });
});
