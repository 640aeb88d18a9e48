/** A correct handler runs once and in full, however long its process pauses. */
import { once } from "node:events";
import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import { bundleOf } from "../../../tools/programs.ts";
import { TestProcess } from "../../support/e2e/process.ts";
import { commandFor, RUNTIMES } from "../../support/e2e/runtimes.ts";
import { freeAddress } from "../../support/ports.ts";
import { sleep } from "../../support/waiting.ts";

const PROGRAM = "tests/e2e/machines/paused_handler.ts";
/** Two pauses exceed the watchdog's limit. */
const PAUSE_MS = 3_500;
const INTACT = { size: 100, startCount: 1, problems: [] };

async function readResults(child: TestProcess): Promise<unknown> {
  return JSON.parse((await child.line(/^\[.*/))[0]);
}

/** Waits at each breakpoint, and then adds the value of `priceId` to `seen`. */
async function attachDebugger(url: string, seen: unknown[]): Promise<void> {
  const socket = new WebSocket(url);
  const pending: ((result: unknown) => void)[] = [];
  const send = (method: string, params = {}) =>
    new Promise((resolve) => {
      socket.send(
        JSON.stringify({ id: pending.push(resolve), method, params }),
      );
    });
  socket.onmessage = async ({ data }) => {
    const { id, method, params, result } = JSON.parse(data);
    if (method !== "Debugger.paused") {
      return pending[id - 1]?.(result?.result?.value);
    }
    await sleep(PAUSE_MS);
    const [{ callFrameId }] = params.callFrames;
    // Evaluating an expression uses CPU time, which the watchdog would blame.
    const expression =
      "for (const start = process.cpuUsage(); process.cpuUsage(start).user < 5e5;); priceId";
    seen.push(
      await send("Debugger.evaluateOnCallFrame", { callFrameId, expression }),
    );
    void send("Debugger.resume");
  };
  await once(socket, "open");
  await send("Debugger.enable");
  // Only Bun needs these.
  await send("Debugger.setBreakpointsActive", { active: true });
  await send("Debugger.setPauseOnDebuggerStatements", { enabled: true });
}

for (const runtime of RUNTIMES) {
  describe(`a handler on ${runtime}`, () => {
    it("is not interrupted while its process is stopped", async () => {
      await using child = new TestProcess(
        commandFor(runtime, bundleOf(PROGRAM), "signal"),
      );
      const timer = setInterval(() => child.send("SIGCONT"), PAUSE_MS);
      const results = await readResults(child).finally(() =>
        clearInterval(timer)
      );
      assertEquals(results, [INTACT]);
    });

    it("is not interrupted at a breakpoint, on a member or in a test cluster", async () => {
      const flag = `--inspect=${await freeAddress()}`;
      await using child = new TestProcess(
        commandFor(runtime, flag, bundleOf(PROGRAM), "breakpoint"),
      );
      const [url] = await child.line(/ws:\/\/\S+/, "err");
      await child.line(/^ready/);
      const seen: unknown[] = [];
      await attachDebugger(url, seen);
      child.write("go\n");
      assertEquals(await readResults(child), [INTACT, INTACT]);
      assertEquals(seen, [30, 60, 30, 60]);
    });
  });
}
