import { assertEquals } from "@std/assert";
import { closeSync } from "node:fs";
import { join } from "node:path";
import { describe, it } from "node:test";
import {
  causeLine,
  openFullPipe,
  readUntil,
} from "../../../../../tests/support/pipes.ts";
import { freePorts } from "../../../../../tests/support/ports.ts";
import { until } from "../../../../../tests/support/waiting.ts";
import { temporaryDirectory } from "../../../../../tests/support/temporary_directory.ts";
import { put } from "../../support/e2e/gateway.ts";
import { startProgram } from "../../support/e2e/program.ts";

describe("a member whose standard error is a full pipe", () => {
  it("keeps serving, writes the log lines later and counts dropped ones", async () => {
    const directory = temporaryDirectory();
    const log = join(directory, "log");
    const pipe = openFullPipe(log);
    const [http = 0, raft = 0] = await freePorts(2);
    const server = startProgram([
      "serve",
      ...["--id", "1", "--members", `1=127.0.0.1:${raft}`],
      ...["--http", `127.0.0.1:${http}`, "--data", join(directory, "data")],
    ], { env: { LOG: log }, script: `exec "$@" 2>"$LOG"` });
    let isOpen = true;
    try {
      await server.line(/^ready/);
      const call = async (path: string) => {
        const signal = AbortSignal.timeout(20_000);
        const url = `http://127.0.0.1:${http}${path}`;
        return await (await fetch(url, { signal })).text();
      };
      await causeLine(raft, "GET / HTTP/1.1\r\n\r\n");
      assertEquals(await call("/livez"), `{"alive":true}`);
      await put(server, "a", "x");
      await readUntil(pipe, /host \S+: refused 127\.0\.0\.1/);
      closeSync(pipe);
      isOpen = false;
      // A frame without content.
      await causeLine(raft, "\0\0\0\x01\x01");
      const lost = /^balsa_kv_log_lines_dropped_total ([1-9]\d*)$/m;
      await until(async () => lost.test(await call("/metrics")));
      assertEquals((await server.signal("SIGTERM")).code, 0);
    } finally {
      await server.signal("SIGKILL");
      if (isOpen) closeSync(pipe);
    }
  });
});
