/**
 * A member whose timers block or end its process. Its argument is the
 * `StartOptions` as JSON.
 *
 * @module
 */
import process from "node:process";
import { defineMachine } from "../../../mod.ts";
import { startMember } from "../../../src/member/mod.ts";
import type { StartOptions } from "../../support/e2e/machines/protocol.ts";
import { serveCalls } from "../../support/e2e/rpc.ts";

const machine = defineMachine({
  state: { isStarted: false, isFinished: false },
  commands: {
    poll: {
      run(state, _, ctx) {
        if (state.isStarted) return state.isFinished;
        state.isStarted = true;
        ctx.after(0, "block");
        ctx.after(0, "exit");
        ctx.after(0, "finish");
        return false;
      },
    },
    block: {
      run: () =>
        Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 1_500),
    },
    exit: { run: (): void => process.exit(7) },
    finish: { run: (state) => state.isFinished = true },
  },
})();

const options: StartOptions = JSON.parse(process.argv[2] ?? "");
const member = await startMember({
  ...options,
  machine,
  tuning: { tickMs: 40, electionTicks: 10 },
});
await serveCalls(() => member.commands.poll());
await member.stop();
