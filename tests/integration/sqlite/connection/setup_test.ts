/** Tests that a faulty `setup` fails at the start instead of the first query. */
import { assertEquals, assertRejects } from "@std/assert";
import { readdirSync } from "node:fs";
import { describe, it } from "node:test";
import { openDatabase } from "@balsa/raft/sqlite";
import { assertMentions } from "../../../support/messages.ts";
import { moduleWith } from "../../../support/sqlite_setup.ts";
import { alone } from "../members.ts";

const SOURCE = `export default (it) => it.function("answer", () => 42)`;
const FAULTS: Record<string, [create: () => unknown, reason: string]> = {
  "a function": [() => () => {}, "the URL of a module"],
  "a string": [() => moduleWith(SOURCE).href, "the URL of a module"],
  "a missing file": [() => new URL("gone.mjs", moduleWith("")), "gone.mjs"],
  "a module without a default export": [
    () => moduleWith("export const setup = () => {}"),
    "default export",
  ],
  "a module that throws": [
    () => moduleWith("throw new Error('no license')"),
    "no license",
  ],
  "a module whose function throws": [
    () => moduleWith("export default () => { throw new Error('no key') }"),
    "no key",
  ],
};

describe("The option setup", () => {
  for (const [what, [create, reason]] of Object.entries(FAULTS)) {
    it(`is refused if it is ${what}`, async () => {
      const options = alone({ setup: create() as URL });
      const error = await assertRejects(() => openDatabase(options), TypeError);
      assertMentions(
        error.message,
        "Cannot open the database",
        "setup",
        reason,
      );
      assertEquals(readdirSync(options.directory), []);
    });
  }

  it("can be a data: URL", async () => {
    const setup = new URL(`data:text/javascript;base64,${btoa(SOURCE)}`);
    await using db = await openDatabase(alone({ setup }));
    assertEquals(await db.get("SELECT answer() AS a"), { a: 42 });
  });
});
