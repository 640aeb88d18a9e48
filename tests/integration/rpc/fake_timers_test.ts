/** Calls keep working when a test installs fake timers. */
import process from "node:process";
import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import { TestProcess } from "../../support/e2e/process.ts";
import { withCounter } from "../../support/rpc/served.ts";

const CLIENT = import.meta.resolve("../../../src/rpc/client/mod.ts");
const IMPORT = `const { connect } = await import("${CLIENT}");`;
/** The fakes never call back, and have the mark that test runners give them. */
const FAKE = `
  const { queueMicrotask, setImmediate, setTimeout } = globalThis;
  const real = { queueMicrotask, setImmediate, setTimeout };
  for (const name in real) globalThis[name] = Object.assign(() => {}, { clock: {} });
`;
const FAIL_THRICE = `
  const { fetch } = globalThis;
  let count = 0;
  globalThis.fetch = (...args) => count++ < 3 ? Promise.reject(new TypeError()) : fetch(...args);
`;

/** Returns the totals that a client sees with fake timers, and then without. */
function callAfter(setup: string): Promise<string> {
  return withCounter(async (url) => {
    const script = `${setup}
      const { commands, queries } = connect("${url}", { headers: { user: "ada" } });
      await Promise.all([commands.add(1), commands.add(2)]);
      const first = await queries.total();
      Object.assign(globalThis, real);
      await commands.add(3);
      console.log("totals " + [first, await queries.total()]);
    `;
    await using child = new TestProcess([process.execPath, "eval", script]);
    return (await child.line(/^totals .*/))[0];
  });
}

describe("A client under fake timers", () => {
  it("sends and retries calls", async () => {
    assertEquals(await callAfter(IMPORT + FAKE + FAIL_THRICE), "totals 3,6");
  });

  it("sends calls even if the fakes were installed before the import", async () => {
    assertEquals(await callAfter(FAKE + IMPORT), "totals 3,6");
  });
});
