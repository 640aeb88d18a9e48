import process from "node:process";
import { describe, it } from "node:test";
import { run } from "../../../tools/programs.ts";
import { assertSurvivesCrash } from "./smoke.ts";

describe("deno task build:bun", () => {
  it("builds a server that replicates a write and keeps it across kill -9", () => {
    run(process.execPath, ["task", "build:bun"]);
    return assertSurvivesCrash("dist/kv", []);
  });
});
