import process from "node:process";
import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import type { Storage } from "@balsa/raft";
import { KvMachine } from "@balsa/raft/machines/kv";
import { startMember } from "@balsa/raft/member";
import { KvStorage } from "@balsa/raft/storage/kv";
import { WalStorage } from "@balsa/raft/storage/wal";
import { MemoryNetwork } from "@balsa/raft/testing";
import { isFlushDurable } from "../../../storage/common/durability.ts";
import { RecordingLogger } from "../../support/logger.ts";
import { MemoryKv } from "../../support/storage/kv/memory_kv.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";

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
  const counts = { win32: 1, darwin: "Bun" in globalThis ? 1 : 0 };
  for (const [platform, count] of Object.entries(counts)) {
    it(`is ${count ? "" : "not "}reported at startup on ${platform}`, () => {
      const storage = new WalStorage({
        directory: temporaryDirectory(),
        segmentBytes: 4096,
      });
      return runOnPlatform(platform, () => assertWarnings(storage, count));
    });
  }

  it("is reported for an engine without F_FULLFSYNC only on macOS", async () => {
    for (const [platform, count] of Object.entries({ darwin: 1, linux: 0 })) {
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
