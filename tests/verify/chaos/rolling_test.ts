import { assert, assertEquals } from "@std/assert";
import { it } from "node:test";
import { buildProgram } from "../../support/e2e/examples/kv/program.ts";
import { runRolling } from "./rolling.ts";

it("no request of 40 clients fails while balsa restart-plan guides a rolling restart", async () => {
  const { failures, times } = await runRolling({
    program: buildProgram(),
    transport: "tcp",
    // A stall of the test machine must neither trigger an election nor fail a
    // leadership transfer.
    flags: ["--election-timeout", "3s"],
    clients: 40,
    pauseMs: 50,
    requestsBetween: 400,
  });
  assertEquals(failures, []);
  assert(times.length >= 4 * 400);
});
