/** The leader's rule for the numbered batches of a remote session. */
import { it } from "node:test";
import { assertEquals } from "@std/assert";
import { defineMachine } from "../../../mod.ts";
import { encodeNumbered, NUMBERED_NONCE } from "../../../src/codec/batch.ts";
import { internalsOf } from "../../../src/contracts/machine_internals.ts";
import { CommandCodec } from "../../../src/rsm/command_codec.ts";
import { parseLimits } from "../../../src/rsm/limits.ts";
import { Sessions } from "../../../src/rsm/sessions.ts";
import { Speculation } from "../../../src/rsm/speculation.ts";
import { present } from "../../support/present.ts";

/** Executes batches of one call each, and returns the numbers that have run. */
function execute(...batches: { number: number; after: number }[]): number[] {
  let runCount = 0;
  const machine = defineMachine({
    state: {},
    commands: { save: { run: () => void runCount++ } },
  })();
  const { countWrites, effects } = internalsOf(machine);
  const codec = new CommandCodec(machine);
  const sessions = new Sessions(parseLimits({}));
  const leader = new Speculation(
    1,
    present(effects),
    countWrites,
    sessions,
    codec,
  );
  const first = { index: 1, term: 1 };
  const chunk = { first, maxEntryBytes: 1 << 20, entries: [], bytes: 0 };
  return batches.filter(({ after, number }) => {
    const before = runCount;
    const data = codec.encodeBatch(
      encodeNumbered({ after, owner: 0 }, [codec.encode({ name: "save" })]),
      { afterIndex: 0, client: "a", nonce: NUMBERED_NONCE, sequence: number },
    );
    leader.execute(data, chunk);
    return runCount > before;
  }).map(({ number }) => number);
}

it("a numbered batch runs only after its predecessor (H147)", () => {
  const [first, second] = [{ number: 1, after: 0 }, { number: 2, after: 1 }];
  assertEquals(execute(second, first, second), [1, 2]);
});

it("a numbered batch runs at most once, and never after a later one (H147)", () => {
  const [first, second] = [{ number: 1, after: 0 }, { number: 2, after: 0 }];
  assertEquals(execute(second, first, second), [2]);
});
