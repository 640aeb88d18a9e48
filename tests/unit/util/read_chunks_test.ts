import { getEventListeners } from "node:events";
import { describe, it } from "node:test";
import { assert, assertEquals, assertRejects } from "@std/assert";
import { readChunks } from "../../../src/util/read_chunks.ts";

/** Opens a body that has one chunk, and then stays silent. */
function open() {
  const state = { isCancelled: false };
  const body = new ReadableStream<Uint8Array>({
    start: (stream) => stream.enqueue(Uint8Array.of(1)),
    cancel: () => void (state.isCancelled = true),
  });
  const ending = new AbortController();
  return { chunks: readChunks(body, ending.signal), ending, state };
}

describe("readChunks()", () => {
  it("never takes an abort for the end of the body", async () => {
    for (const moment of ["before", "between reads", "during a read"]) {
      const { chunks, ending, state } = open();
      if (moment !== "before") await chunks.next();
      const pending = moment === "during a read" ? chunks.next() : undefined;
      ending.abort(new Error("Enough"));
      assertEquals(state.isCancelled, moment !== "before", moment);
      await assertRejects(() => pending ?? chunks.next(), Error, "Enough");
      assert(state.isCancelled, moment);
    }
  });

  it("cancels the body and stops listening if its consumer leaves", async () => {
    const { chunks, ending, state } = open();
    assertEquals((await chunks.next()).value, Uint8Array.of(1));
    await chunks.return();
    assert(state.isCancelled);
    assertEquals(getEventListeners(ending.signal, "abort"), []);
  });
});
