/**
 * Calls a handler that pauses while it fills a module's `Map`, and prints the
 * result. With the argument `breakpoint`, it pauses in the debugger. With
 * `signal`, it stops its own process. Another thread computes meanwhile, which the
 * watchdog and the time limit must not blame on the handler.
 *
 * @module
 */
import { once } from "node:events";
import process from "node:process";
import { Worker } from "node:worker_threads";
import { defineMachine } from "../../../mod.ts";
import { shutDownOnSignal, startMember } from "../../../src/member/mod.ts";
import {
  MemoryNetwork,
  MemoryStorage,
  startTestCluster,
} from "../../../src/testing/mod.ts";

const isDebugged = process.argv[2] === "breakpoint";
const prices = new Map<number, number>();
let startCount = 0;
/**
 * The watchdog would forgive a single pause. The time limit of a call forgives only
 * one gap between uses of the state if it cannot tell the threads' CPU time apart.
 */
const PAUSES = isDebugged || "threadCpuUsage" in process ? [30, 60] : [30, 30];

const newShop = defineMachine({
  state: { total: 0 },
  commands: {
    sum: {
      run(state) {
        startCount++;
        if (prices.size > 0) return prices.size;
        // The debugger reads this variable, so the bundler must not have to rename it.
        for (let priceId = 0; priceId < 100; priceId++) {
          prices.set(priceId, state.total++);
          for (const at of PAUSES) {
            if (at !== priceId) continue;
            // deno-lint-ignore no-debugger
            if (isDebugged) debugger;
            else process.kill(process.pid, "SIGSTOP");
          }
        }
        return prices.size;
      },
    },
  },
});

const options = { limits: { timeoutMs: 60_000 } };
const sole = await startMember({
  ...options,
  id: 1,
  members: ["a:1"],
  machine: newShop(),
  storage: new MemoryStorage(),
  transport: new MemoryNetwork().transport(),
});
shutDownOnSignal(sole);
await sole.ready;
const members = [sole];
if (isDebugged) {
  // On a busy computer, an election would run the handler again.
  const tuning = { tickMs: 100 };
  members.push(
    await (await startTestCluster(newShop, { ...options, tuning })).leader(),
  );
  console.log("ready");
  await once(process.stdin, "data");
}
const busy = new Worker("for (;;);", { eval: true, execArgv: [] });
const results = [];
for (const member of members) {
  prices.clear();
  startCount = 0;
  const size = await member.commands.sum();
  results.push({ size, startCount, problems: member.problems() });
  void busy.terminate();
}
console.log(JSON.stringify(results));
