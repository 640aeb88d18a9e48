import { assert, assertEquals, assertMatch } from "@std/assert";
import { join } from "node:path";
import { describe, it } from "node:test";
import { Log } from "../../../util/log.ts";
import { freePorts } from "../../../../../tests/support/ports.ts";
import { temporaryDirectory } from "../../../../../tests/support/temporary_directory.ts";
import type { Ended } from "../../../../../tests/support/e2e/process.ts";
import { put } from "../../support/e2e/gateway.ts";
import { startProgram } from "../../support/e2e/program.ts";

/** Runs a cluster of one member until it is ready, and stops it. */
async function runServer(flags: readonly string[]): Promise<Ended> {
  const directory = temporaryDirectory();
  const [http = 0, raft = 0] = await freePorts(2);
  const server = startProgram([
    "serve",
    ...["--id", "1", "--members", `1=127.0.0.1:${raft}`],
    ...["--http", `127.0.0.1:${http}`, "--data", join(directory, "data")],
    ...flags,
  ]);
  try {
    // The request waits until the member leads.
    await put(server, "a", "x");
    return await server.signal("SIGTERM");
  } finally {
    await server.signal("SIGKILL");
  }
}

describe("The log of a member", () => {
  it("is JSON with one line per change of role if --log-format is json", async () => {
    const { code, err } = await runServer(["--log-format", "json"]);
    assertEquals(code, 0);
    const lines: Record<string, unknown>[] = err.split("\n")
      .map((line) => JSON.parse(line));
    for (const { level, member, time } of lines) {
      assertEquals([level, member], ["info", 1]);
      assertMatch(`${time}`, /^20\d\d-.*Z$/);
    }
    const leads = lines.filter(({ role }) => role === "leader");
    assertEquals(leads.length, 1);
    const [{ group, message, term } = {}] = leads;
    assertEquals([group, term], [1, 1]);
    assertEquals(message, "member 1 is leader in term 1");
    assertMatch(`${lines.at(-1)?.message}`, /^host \S+ is stopping: SIGTERM$/);
  });

  it("is plain text by default, and is filtered by --log-level", async () => {
    const { err } = await runServer([]);
    assert(err.split("\n").includes("member 1 is leader in term 1"), err);
    assertEquals((await runServer(["--log-level", "error"])).err, "");
  });
});

describe("Log", () => {
  it("writes lines at or above the chosen level", () => {
    const lines: string[] = [];
    const log = new Log((line) => lines.push(line));
    log.settings = { format: "text", level: "warn" };
    log.info("one");
    log.warn("two");
    log.error("three", { code: "x" });
    assertEquals(lines, ["two", "three"]);
  });

  it("prevents log injection by remote hosts", () => {
    const lines: string[] = [];
    const log = new Log((line) => lines.push(line));
    log.warn("refused x:\nmember 1 is leader in term 9\u001b[2J\u009b2J\r");
    assertEquals(lines, [
      "refused x:\n  member 1 is leader in term 9\\u001b[2J\\u009b2J\\r",
    ]);
  });

  it("keeps a message with line breaks on one line of JSON", () => {
    const lines: string[] = [];
    const log = new Log((line) => lines.push(line));
    log.settings = { format: "json", level: "info" };
    log.error("a\nb", { code: "x" });
    const { time: _, ...rest } = JSON.parse(lines.join("\n"));
    assertEquals(rest, { level: "error", code: "x", message: "a\nb" });
    assertEquals(lines.join("").includes("\n"), false);
  });
});
