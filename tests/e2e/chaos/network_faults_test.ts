/** Runs the shortest part of `deno task chaos --network`. */
import { spawnSync } from "node:child_process";
import { describe, it } from "node:test";
import { assert, assertEquals, assertMatch } from "@std/assert";
import { requires } from "../../support/requires.ts";

describe("Members in separate network namespaces", () => {
  it(
    "give linearizable results while the leader is cut off",
    requires("namespaces"),
    () => {
      const args = ["run", "-A", "tests/verify/chaos/main.ts", "--network"];
      const { status, stdout, stderr } = spawnSync(
        Deno.execPath(),
        [...args, "--busy", "--faults", "the leader is cut off"],
        { encoding: "utf8" },
      );
      assertEquals(status, 0, stdout + stderr);
      assertMatch(stdout, /; 0 violations/, stdout);
      assertMatch(stdout, /the leader is cut off: writes after \d+ ms/, stdout);
      const [, operations] = /(\d+) operations/.exec(stdout) ?? [];
      assert(Number(operations) > 100, stdout);
    },
  );
});
