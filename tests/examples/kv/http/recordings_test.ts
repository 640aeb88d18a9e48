/** Tests the recordings of members: the route, the command and the files. */
import { existsSync, readdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { Readable } from "node:stream";
import { describe, it } from "node:test";
import { assert, assertEquals, assertStringIncludes } from "@std/assert";
import { replayRecording } from "@balsa/raft/simulator";
import { listen } from "../../../../examples/kv/http/listen.ts";
import {
  keepRecording,
  recordingFile,
} from "../../../../examples/kv/server/recordings.ts";
import { startKv } from "../../../e2e/kv/program.ts";
import { assertError, Trio } from "../support/trio.ts";
import { temporaryDirectory } from "../../../support/temporary_directory.ts";
import { BackupReader } from "../../../../src/codec/backup_format.ts";

const directory = temporaryDirectory();

/** Runs a test with three members. */
async function withTrio(test: (trio: Trio) => Promise<void>): Promise<void> {
  const trio = await Trio.start({ timeoutMs: 20_000, realIo: true });
  try {
    await test(trio);
  } finally {
    await trio.stop();
  }
}

describe("GET /record", () => {
  it("returns the latest inputs of any member", () =>
    withTrio(async (trio) => {
      for (const member of [1, 2, 3]) {
        await trio.call("/kv/a", { method: "PUT", body: "secret", member });
        const { bytes, status, text } = await trio.call("/record", { member });
        assertEquals([status, text.includes("secret")], [200, false]);
        const replayed = replayRecording(bytes);
        assertEquals(replayed.difference, undefined);
        assertEquals(replayed.member.id, member);
      }
      assertError(await trio.call("/record?x=1"), 400, "badRequest");
    }));

  it("does not change the length of later responses", () =>
    withTrio(async (trio) => {
      const [member] = trio.members;
      if (member === undefined) throw new Error("Cannot find a member");
      const server = await listen(
        { host: "127.0.0.1", port: 0 },
        member.app.fetch,
      );
      const get = async (path: string) => {
        const response = await fetch(
          `http://127.0.0.1:${server.address.port}${path}`,
        );
        return new Uint8Array(await response.arrayBuffer());
      };
      try {
        const first = await get("/record");
        await trio.call("/kv/a", { method: "PUT", body: "a" });
        const second = await get("/record");
        assert(second.length > first.length);
        assertEquals(replayRecording(second).difference, undefined);
        // The reader rejects a truncated backup.
        const backup = Readable.from([await get("/backup")]);
        const reader = await BackupReader.open(backup);
        for await (const _ of reader.chunks());
        assert(reader.digest !== null);
      } finally {
        await server.close(0);
      }
    }));
});

describe("kv record", () => {
  it("leaves no incomplete file if the disk is full", async () => {
    const headers = { "content-type": "application/octet-stream" };
    const server = await listen(
      { host: "127.0.0.1", port: 0 },
      () => Promise.resolve(new Response("x".repeat(100_000), { headers })),
    );
    const file = join(directory, "full");
    const endpoint = `127.0.0.1:${server.address.port}`;
    // A limit for the size of files has the same effect as a full disk.
    const script = `trap "" XFSZ; ulimit -f 8; exec "$@"`;
    const args = ["record", file, "--endpoint", endpoint];
    const { code, err } = await startKv(args, { script }).end();
    await server.close(0);
    assertEquals(code, 1, err);
    assertStringIncludes(err, "EFBIG");
    assertEquals(existsSync(file), false);
  });
});

describe("keepRecording()", () => {
  it("writes a file if the member stops because of an error", () =>
    withTrio(async (trio) => {
      const member = trio.members[trio.follower - 1];
      if (member === undefined) throw new Error("Cannot find a follower");
      const lines: string[] = [];
      const report = (line: string) => lines.push(line);
      const missing = join(directory, "missing");
      const kept = Promise.all([
        keepRecording(member.group, directory, report),
        keepRecording(member.group, missing, report),
      ]);
      member.machine.apply = () => {
        throw new Error("The machine is broken");
      };
      await trio.call("/kv/a", { method: "PUT", member: trio.leader });
      await kept;
      const file = recordingFile(directory, 1);
      const recording = new Uint8Array(readFileSync(file));
      const replayed = replayRecording(recording);
      assertEquals(replayed.difference, undefined);
      assertEquals(replayed.member.stopped?.code, "machineFailed");
      assertEquals(lines.length, 2);
      assert(lines.includes(`see ${file} for its latest inputs`));
      assertStringIncludes(lines.join(), "cannot write its latest inputs to");
      // The first recording shows the cause, so later ones do not replace it.
      writeFileSync(file, "first");
      await keepRecording(member.group, directory, report);
      assertEquals(readFileSync(file, "utf8"), "first");
      assertStringIncludes(lines.at(-1) ?? "", "is not replaced");
    }));

  it("writes nothing if the member is stopped", async () => {
    const empty = temporaryDirectory();
    const kept: Promise<void>[] = [];
    await withTrio((trio) => {
      for (const { group } of trio.members) {
        kept.push(keepRecording(group, empty, () => {}));
      }
      return Promise.resolve();
    });
    await Promise.all(kept);
    assertEquals([existsSync(empty), readdirSync(empty)], [true, []]);
  });
});
