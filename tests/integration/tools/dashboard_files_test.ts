import { assert } from "@std/assert";
import { readFileSync } from "node:fs";
import { describe, it } from "node:test";
import { MODULE, renderModule } from "../../../tools/dashboard_files.ts";

describe("The generated module of the dashboard", () => {
  it("contains the current files of the page", () => {
    const isCurrent = readFileSync(MODULE, "utf8") === renderModule();
    assert(isCurrent, "Run `deno task fix`");
  });
});
