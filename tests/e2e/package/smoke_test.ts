import process from "node:process";
import { describe, it } from "node:test";
import { bundleOf } from "../../../tools/programs.ts";
import { assertSurvivesCrash } from "./smoke.ts";

describe("Three key-value server processes", () => {
  it("replicate a write and keep it across kill -9", () => {
    const flags = "Deno" in globalThis ? ["run", "-A"] : [];
    const server = bundleOf("examples/kv/main.ts");
    return assertSurvivesCrash(process.execPath, [...flags, server]);
  });
});
