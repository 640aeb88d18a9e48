import { describe, it } from "node:test";
import { buildProgram } from "../support/e2e/examples/kv/program.ts";
import { assertSurvivesCrash } from "../support/e2e/smoke.ts";

describe("Three key-value server processes", () => {
  it("replicate a write and keep it across kill -9", () => {
    const [command = "", ...args] = buildProgram();
    return assertSurvivesCrash(command, args);
  });
});
