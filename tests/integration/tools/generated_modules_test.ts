import { assert } from "@std/assert";
import { readFileSync } from "node:fs";
import { describe, it } from "node:test";
import * as dashboard from "../../../tools/dashboard_files.ts";
import * as thread from "../../../tools/sqlite_thread.ts";

describe("A generated module", () => {
  for (const { MODULE, renderModule } of [dashboard, thread]) {
    it(`matches its sources: ${MODULE}`, () => {
      const isCurrent = readFileSync(MODULE, "utf8") === renderModule();
      assert(isCurrent, "Run `deno task fix`");
    });
  }
});
