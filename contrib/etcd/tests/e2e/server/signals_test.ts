/** Tests signals that behave differently in containers and under wrappers. */
import { assertEquals } from "@std/assert";
import { spawnSync } from "node:child_process";
import { once } from "node:events";
import { createServer } from "node:net";
import process from "node:process";
import { describe, it, mock } from "node:test";
import { onSignal } from "../../../util/signals.ts";
import { freePorts } from "../../../../../tests/support/ports.ts";
import {
  IN_CONTAINER,
  requires,
} from "../../../../../tests/support/requires.ts";
import { startKv } from "../../../../../tests/e2e/kv/program.ts";

describe("a client command running as PID 1", () => {
  for (const [signal, code] of [["INT", 130], ["TERM", 143]] as const) {
    it(`exits on SIG${signal}`, requires("user namespaces"), async () => {
      const [port = 0] = await freePorts(1);
      const silent = createServer((socket) =>
        socket.on("error", () => {}).resume()
      );
      silent.listen(port, "127.0.0.1");
      const client = startKv(
        ["watch", "--endpoint", `127.0.0.1:${port}`],
        { script: IN_CONTAINER },
      );
      await once(silent, "connection");
      // `unshare` does not pass signals on to its child.
      const kill =
        `kill -s ${signal} $(cat /proc/${client.pid}/task/*/children)`;
      spawnSync("sh", ["-c", kill]);
      try {
        assertEquals((await client.end()).code, code);
      } finally {
        client.send("SIGKILL");
        silent.close();
      }
    });
  }
});

describe("onSignal()", () => {
  it("counts a signal once if a wrapper such as `deno task` repeats it", () => {
    let now = 0;
    const on = mock.method(process, "on", () => process);
    const calls: number[] = [];
    onSignal("SIGTERM", () => calls.push(now));
    const [, deliver] = on.mock.calls[0]?.arguments ?? [];
    on.mock.restore();
    const clock = mock.method(performance, "now", () => now);
    for (now of [0, 3, 1_500]) deliver?.();
    clock.mock.restore();
    assertEquals(calls, [0, 1_500]);
  });
});
