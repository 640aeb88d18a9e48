import { join } from "node:path";
import process from "node:process";
import { describe, it } from "node:test";
import { assertEquals, assertMatch } from "@std/assert";
import { chooseConfig } from "../../../tools/choose_config.ts";
import { bundle, findBun, run } from "../../../tools/programs.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";

describe("A seed", () => {
  it("gives the same run on Deno, Bun and Node (H137)", () => {
    const program = join(temporaryDirectory(), "print_hashes.mjs");
    bundle(
      `--config=${chooseConfig()}`,
      `--output=${program}`,
      "tests/e2e/simulator/print_hashes.ts",
    );
    const onDeno = run(process.execPath, ["run", "-A", program]);
    assertMatch(onDeno, /^(?:[0-9a-f]{16}\n)+$/);
    assertEquals(run(findBun(), [program]), onDeno, "Bun");
    assertEquals(run("node", [program]), onDeno, "Node");
  });
});
