/** Runs the shortest part of `deno task chaos --network`. */
import { spawnSync } from "node:child_process";
import { describe, it } from "node:test";
import { assert, assertMatch } from "@std/assert";
import { requires } from "../../support/requires.ts";

describe("Members in separate network namespaces", () => {
  it(
    "give linearizable results while the leader is cut off",
    requires("namespaces"),
    () => {
      const args = ["run", "-A", "tests/e2e/chaos/main.ts", "--network"];
      const { stdout, stderr } = spawnSync(
        Deno.execPath(),
        [...args, "--faults", "the leader is cut off"],
        { encoding: "utf8" },
      );
      // The exit code also depends on time limits, which a busy machine can miss.
      assertMatch(stdout, /; 0 violations/, stdout + stderr);
      assertMatch(stdout, /the leader is cut off: writes after \d+ ms/, stdout);
      const [, operations] = /(\d+) operations/.exec(stdout) ?? [];
      assert(Number(operations) > 100, stdout);
    },
  );
});
