import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import { Log, type Logger, toLogSink } from "../../../src/util/log.ts";
import { RecordingLogger } from "../../support/logger.ts";
import { sleep } from "../../support/waiting.ts";

const logTo = (logger: Logger) => new Log(toLogSink(logger), "host");

describe("Log", () => {
  it("prevents a peer's text from forging a log line", async () => {
    const logger = new RecordingLogger();
    const cause = { stack: "Error: a\nforged\r" };
    logTo(logger).write("warn", "refused", "x\nforged\u001b[2J\u009b", {
      cause: Object.assign(new Error(), cause),
    });
    await sleep(0);
    assertEquals(logger.lines, [
      "warn x\\nforged\\u001b[2J\\u009b\n  Error: a\n  forged\\r",
    ]);
  });

  it("rate-limits each event separately, across all members", async () => {
    const logger = new RecordingLogger();
    const log = logTo(logger);
    for (let group = 1; group <= 100; group++) {
      log.ofMember(group, 1).write("warn", "refused", "flood");
    }
    log.write("warn", "damaged", "important");
    await sleep(0);
    assertEquals(logger.lines.slice(19), ["warn flood", "warn important"]);
  });

  it("passes the fields to `child` or `with`, and escapes braces for LogTape", async () => {
    const calls: unknown[] = [];
    const record = (...args: unknown[]) => calls.push(args);
    const plain = { error: record, warn: record };
    const bind = (fields: unknown) => record(fields) && plain;
    const likePino = { ...plain, child: bind };
    const likeLogTape = { ...plain, with: bind, getChild: () => plain };
    for (const logger of [plain, likePino, likeLogTape]) {
      logTo(logger).ofMember(2, 3).write("warn", "role", "{a}");
    }
    await sleep(0);
    const fields = [{ event: "role", group: 2, member: 3 }];
    assertEquals(calls, [["{a}"], fields, ["{a}"], fields, ["{{a}}"]]);
  });

  it("continues after a logger has thrown or rejected", async () => {
    let count = 0;
    const error = () => {
      count++;
      throw new Error("The logger is broken");
    };
    const log = logTo({ error, warn: () => Promise.resolve().then(error) });
    for (const level of ["error", "warn", "info", "error"] as const) {
      log.write(level, "stopped", "a");
    }
    await sleep(0);
    assertEquals(count, 3);
  });
});
